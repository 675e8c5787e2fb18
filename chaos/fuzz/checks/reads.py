"""Check that lists, filters, previews and logs agree with the client's requests and with the jobs' histories."""

import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from math import inf
from typing import Any
from urllib.parse import urlencode

from chaos.fuzz.definitions import SIGNING_KEY, TEAMS
from chaos.fuzz.model import FINAL, PROMPT_MS, Finding, JobModel, Model, Token
from chaos.fuzz.scenario import Json
from chaos.model.ticks import jitters_s
from executor.http.signing import SECRET_MASK
from node.base.clock import rfc3339, unix_ms
from node.interface.placeholders import masked_webhook
from statemachine.model.limits import OLDER_EDITS_KEPT_MAX

CLOCK_CHANGES = ("2027-03-28T00:00:00Z", "2027-10-31T00:00:00Z")
"""An hour before the clocks change in Europe."""
RECEIVER = "http://receiver.test/"
PREVIEW_TICKS = 10
_SHOWN_AS = {SIGNING_KEY: SECRET_MASK, "low": 2, "high": 8}

Get = Callable[[str], Any]
"""Returns the body of a GET request, with the items of all pages for a list, or None if the request failed."""


def contains(shown: Any, requested: Any) -> bool:
    """Return whether a response has the requested values. It may have defaults for the others."""
    if isinstance(requested, dict) and isinstance(shown, dict):
        return all(contains(shown.get(name), value) for name, value in requested.items())
    if isinstance(requested, list) and isinstance(shown, list):
        return sorted(shown) == sorted(requested)
    if isinstance(requested, str) and requested.startswith(RECEIVER):
        return bool(shown == masked_webhook(requested))
    return requested is None or shown == (
        _SHOWN_AS.get(requested, requested) if isinstance(requested, str) else requested
    )


def check_history(job: JobModel, listed: dict[str, Json]) -> Iterator[Finding]:
    """Check that no success has changed since the last reading of a job's history. The model judges missing runs."""
    for run_id, run in job.runs.items():
        if run["state"] == "succeeded" and (now := listed.get(run_id, run)) | {"job_name": run["job_name"]} != run:
            yield Finding("changed-run", f"job {job.name}: {run} became {now}")


def check_versions(model: Model, job: JobModel, get: Get) -> Iterator[Finding]:
    """Check that a job's history has each of its recent revisions, with its definition, state, time and author."""
    items = get(f"/v1/jobs/{job.job_id}/versions?limit=20")
    if items is None and (job.deleted or job.current["after_completion"] == "delete"):
        return
    if items and job.deleted and (last := items[0]["definition"])["target"]["type"] != "task":
        found = get(f"/v1/deleted-jobs?{urlencode({'name': last['name'], 'team': last['team']})}")
        if found is not None and job.job_id not in [one["job_id"] for one in found]:
            yield Finding("versions", f"job {job.name}: it has a history, but is not found by its name")
    shown = {item["version"]: item for item in items or ()}
    authors = {one.when.first_ms: one.token.actor for one in model.exchanges if one.verb != "GET" and one.status < 300}
    for revision in job.revisions[-OLDER_EDITS_KEPT_MAX:]:
        item, (first_ms, last_ms) = shown.get(revision.version), revision.started
        if (
            item is None
            or (item["definition"], item["paused_at"] is None) != (revision.definition, revision.paused is None)
            or not first_ms - PROMPT_MS <= unix_ms(item["updated_at"]) <= last_ms + PROMPT_MS
            or item["updated_by"] != (None if revision.is_automatic else authors.get(first_ms))
        ):
            yield Finding("versions", f"job {job.name}: the history shows {item} for {revision}")


def _compare(path: str, shown: Iterable[Any], expected: Iterable[Any]) -> Iterator[Finding]:
    if (seen := Counter(shown)) != (wanted := Counter(expected)):
        yield Finding("read", f"GET {path} lacks {list(wanted - seen)} and wrongly has {list(seen - wanted)}")


def check_job_reads(model: Model, token: Token, get: Get) -> Iterator[Finding]:
    """Check the job list's filters and order, and each job's preview. Jobs that can change themselves are left out."""
    known = {
        job.job_id: job
        for job in model.jobs.values()
        if job.deleted
        or not (job.paused_until_ms or job.current["pause_on_failure"] or job.current["after_completion"] == "delete")
    }
    jobs = {key: job.current for key, job in known.items() if not job.deleted and token.team in (None, job.team)}
    filters: dict[str, Callable[[Any], object]] = {
        "limit=2": lambda job: True,
        "sort=next_run_at": lambda job: True,
        f"team={token.team or 'other'}": lambda job: job["team"] == (token.team or "other"),
        "name=a": lambda job: job["name"] == "a",
        "prefix=N": lambda job: job["name"].startswith("n"),
        "q=E": lambda job: "e" in job["name"],
        "label=env=prod": lambda job: job["labels"].get("env") == "prod",
        "label=env&state=active": lambda job: job["labels"] and not job.paused,
        "state=paused": lambda job: job.paused,
        "target=http": lambda job: job["target"]["type"] == "http",
        "source=dkron": lambda job: job["source"] and job["source"]["name"] == "dkron",
        "calendar=off": lambda job: "off" in job["exclude_calendars"],
    }
    for query, matches in filters.items():
        shown = [item["job_id"] for item in get(f"/v1/jobs?{query}") if item["job_id"] in known]
        yield from _compare(f"/v1/jobs?{query}", shown, (key for key, job in jobs.items() if matches(job)))
    for order in ("name", "-name"):
        names = [item["name"] for item in get(f"/v1/jobs?sort={order}&limit=2")]
        yield from _compare(f"/v1/jobs?sort={order}", enumerate(names), enumerate(sorted(names, reverse="-" in order)))
    for job_id, job in jobs.items():
        for start in CLOCK_CHANGES:
            path = f"/v1/schedules:preview?job_id={job_id}&from={start}"
            first_ms, last_ms = unix_ms(start) + 1, unix_ms(start) + 4 * 3_600_000
            if 0 < len(expected := job.ticks(first_ms, last_ms)) < PREVIEW_TICKS:
                ticks = [tick for tick in map(unix_ms, get(path)["ticks"]) if tick <= last_ms]
                yield from _compare(path, ticks, _within_max_runs(get(f"/v1/jobs/{job_id}"), expected, len(ticks)))
    start_ms = model.exchanges[-1].when.last_ms + 60_000
    path = f"/v1/upcoming?from={rfc3339(int(start_ms))}&within=10"
    upcoming = [(one["job_id"], unix_ms(one["due_at"])) for one in get(path) if not one["run_id"]]
    for job_id, job in jobs.items():
        may_wrap = job["jitter_s"] and (job["ends_at"] or job["move_ticks"])
        if not (job["max_runs"] or job["exclude_calendars"] or may_wrap):
            times_ms = sorted(job.ticks(start_ms - 1000 * job["jitter_s"], start_ms + 10_000 + 1000 * job["jitter_s"]))
            jitters = jitters_s(get(f"/v1/jobs/{job_id}")["hash_seed"] or job_id, job["jitter_s"], times_ms)
            due_ms = {tick: tick + round(1000 * jitter_s) for tick, jitter_s in jitters.items()}
            on_edge = {tick for tick in times_ms if due_ms[tick] in (start_ms, start_ms + 10_000)}
            expected = {tick for tick in times_ms if start_ms < due_ms[tick] < start_ms + 10_000}
            ticks = [tick for key, tick in upcoming if key == job_id and tick not in on_edge]
            yield from _compare(path, ticks, () if job.paused else expected)


def _within_max_runs(job: Json, ticks: Iterable[int], shown: int) -> list[int]:
    """Return the ticks that a preview of `shown` ticks must have. It ends with the runs that the job has left.

    A preview that starts in the past also has room for the runs since then.
    """
    if job["max_runs"] is None:
        return list(ticks)
    left = job["max_runs"] - job["runs_used"]
    return sorted(ticks)[: min(max(shown, left), job["max_runs"])]


def check_run_reads(model: Model, token: Token, get: Get) -> Iterator[Finding]:
    """Check the searches for runs, the dead list and logs, for the jobs whose histories stand still."""
    known = {
        job.job_id: job
        for job in model.jobs.values()
        if all(run["state"] in FINAL for run in job.runs.values())
        and not any(rule.get("keep_runs") or rule.get("keep_days") for rule in _rules(model, job))
    }
    jobs = [job for job in known.values() if token.team in (None, job.team)]
    runs = [run for job in jobs for run in job.runs.values()]
    if not runs:
        return
    job_id = runs[0]["job_id"]  # A team's token does not find a deleted job that has no runs.
    middle = sorted(run["due_at"] for run in runs)[len(runs) // 2]
    labelled = [job.job_id for job in jobs if not job.deleted and job.current["labels"].get("env") == "prod"]
    dismissed = {one["run_id"] for one in get("/v1/runs?state=dead") if one.get("dismissed")}

    def is_in_dead_list(run: Json) -> bool:
        return run["state"] == "dead" and run["run_id"] not in dismissed and not run.get("nodes", {}).get("total")

    future = f"to={rfc3339(model.end_ms + 86_400_000)}"
    filters: dict[str, Callable[[Json], object]] = {
        f"runs?{future}&state=dead,cancelled&limit=7": lambda run: run["state"] in ("dead", "cancelled"),
        f"runs?{future}&team={token.team or 'other'}": lambda run: run["team"] == (token.team or "other"),
        f"runs?{future}&label=env=prod": lambda run: run["job_id"] in labelled,
        f"runs?{future}&node=n2&state=succeeded": lambda run: (
            run["state"] == "succeeded" and any(attempt["node"] == "n2" for attempt in run["attempts"])
        ),
        f"runs?{future}&from={middle}&job_id={job_id}": lambda run: run["due_at"] >= middle and run["job_id"] == job_id,
        f"runs?to={middle}&state=succeeded": lambda run: run["due_at"] < middle and run["state"] == "succeeded",
        "dead-runs?limit=7": is_in_dead_list,
    }
    for query, matches in filters.items():
        shown = [item["run_id"] for item in get(f"/v1/{query}") if item["job_id"] in known]
        yield from _compare(f"/v1/{query}", shown, (run["run_id"] for run in runs if matches(run)))
    groups = [
        one["job_id"] for one in get("/v1/dead-run-groups") if one["job_id"] in known for _ in range(one["count"])
    ]
    yield from _compare("/v1/dead-run-groups", groups, (run["job_id"] for run in runs if is_in_dead_list(run)))
    for job in jobs:
        yield from _check_runs_of_job(model, job, get)


def _rules(model: Model, job: JobModel) -> list[Json]:
    """Return every definition and team setting that may have applied to the job."""
    return [*(one.definition for one in job.revisions), *model.values(f"/v1/teams/{job.team}", -inf, inf)]


def check_stats(model: Model, job: JobModel, get: Get) -> Iterator[Finding]:
    """Check that a job's statistics count every run that it ever had, including those that retention has deleted."""
    runs = list(job.runs.values())
    is_counted = all(run["state"] in FINAL and model.end_of(run) < model.end_ms - 2 * PROMPT_MS for run in runs)
    if is_counted and (shown := get(f"/v1/jobs/{job.job_id}")):
        states = (run["state"] for run in runs if run["kind"] != "node")
        yield from _compare(f"/v1/jobs/{job.job_id} (stats)", Counter(shown["stats"]["runs"]).elements(), states)


def _check_runs_of_job(model: Model, job: JobModel, get: Get) -> Iterator[Finding]:
    runs = list(job.runs.values())
    for parent in [run for run in runs if "nodes" in run][:1]:
        path = f"/v1/runs/{parent['run_id']}/nodes"
        node_runs = (run["run_id"] for run in runs if run.get("parent_run_id") == parent["run_id"])
        yield from _compare(path, (one["run_id"] for one in get(path)), node_runs)
    calls = [call for call in model.calls if call.assignment.job_id == job.job_id and call.outcome]
    for call in calls[:1] + calls[-2:]:
        path, seen = f"/v1/runs/{call.assignment.run_id}", call.assignment
        yield from _compare(path, [json.dumps(get(path))], [json.dumps(job.runs.get(seen.run_id))])
        if call.has_output and not model.has_fault(call.at_ms, call.at_ms + call.duration_ms + 2 * PROMPT_MS):
            words = (get(f"{path}/log?attempt={seen.attempt}") or b"").decode().split()
            yield from _compare(f"{path}/log?attempt={seen.attempt}", words[:2], call.output.split()[:2])


def check_settings(model: Model, get: Get) -> Iterator[Finding]:
    """Check that teams, groups, calendars, secrets and tokens are as last written, and that changes are audited."""
    for (team, name), (*_, (_, written)) in model.groups().items():
        shown = get(f"/v1/groups/{name}?team={team}")
        if not (contains(shown, written) if written else not shown):
            yield Finding("read", f"group {name} of team {team} is {shown} after {written} was written")
    for path in ("/v1/calendars/off", *(f"/v1/teams/{team}" for team in TEAMS)):
        written, shown = model.values(path, inf, inf)[-1], get(path)
        if shown and "days" in shown:  # Two consecutive days are shown as a range.
            shown["days"] = [day for days in shown["days"] for day in days.split("/")]
        if not (contains(shown, written) if written else not (shown and shown["version"])):
            yield Finding("read", f"GET {path} returned {shown} after {written} was written")
    paths = {
        path for _, path, _ in model.writes if path.startswith("/v1/secrets/") and model.values(path, inf, inf)[-1]
    }
    yield from _compare(
        "/v1/secrets", (f"/v1/secrets/{one['team']}/{one['name']}" for one in get("/v1/secrets")), paths
    )
    tokens = [(one["token_id"], one["role"], one["team"]) for one in get("/v1/tokens") if not one["person"]]
    yield from _compare("/v1/tokens", tokens, ((one.token_id, one.role, one.team) for one in model.tokens if one.role))
    audited = {(one["actor"], one["about"]) for one in get("/v1/audit?limit=500") if one["outcome"] == "ok"}
    group_versions = set()
    for one in model.exchanges:
        if one.status == 200 and one.verb != "GET" and one.path.startswith("/v1/groups/"):
            if (version := tuple(one.response[key] for key in ("team", "name", "version"))) in group_versions:
                continue  # Nothing was changed.
            group_versions.add(version)
        if one.status < 300 and (one.verb in ("PUT", "DELETE") or one.status == 201):
            is_by_name = re.match(r"/v1/jobs/\w+\?", one.path)
            is_idempotent = is_by_name or one.path.startswith("/v1/secrets/")
            if is_idempotent and one.verb == "PUT" and unix_ms(one.response["updated_at"]) < one.when.first_ms:
                continue  # Nothing was changed.
            has_id = one.status == 201 or is_by_name
            created = one.response.get("token_id") or one.response.get("job_id") if has_id else None
            about = created or one.path.partition("?")[0].rpartition("/")[2]
            if ":" not in one.path and (one.token.actor, about) not in audited:
                yield Finding("audit", f"{one.verb} {one.path} by {one.token.name} is not in the audit log")


def check_verification(model: Model, token: Token, get: Get) -> Iterator[Finding]:
    """Check that `horae verify` accounts for every tick, and blames retention only where a job has a limit."""
    query: str | None = f"from={rfc3339(0)}"
    while query:
        page = get(f"/v1/verification?{query}")
        yield from (Finding("verify", f"unaccounted: {item}") for item in page["unaccounted_ranges"])
        counted = sum(page["results"].values()) + sum(page["unverifiable"].values())
        if counted != page["due"] and not page["unaccounted"]:
            yield Finding("verify", f"the results do not add up to the due ticks: {page}")
        for item in page["unverifiable_ranges"]:
            job = model.jobs.get(item["job_id"])
            may_expire = job is None or any(
                rule.get("keep_runs") or rule.get("keep_days") for rule in _rules(model, job)
            )
            if not may_expire or token.team not in (None, item["team"]):
                yield Finding("verify", f"wrongly listed as unverifiable: {item}")
        query = page["next_cursor"] and f"cursor={page['next_cursor']}"
