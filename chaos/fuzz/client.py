"""Play a scenario against a cluster, and record the acknowledged requests in a Model."""

import json
import re
from collections.abc import Iterable, Mapping
from functools import partial
from math import inf
from random import Random
from typing import Any
from urllib.parse import parse_qs

from chaos.fuzz import sign_on
from chaos.fuzz.api import Api, Response
from chaos.fuzz.checks import dry_runs, reads
from chaos.fuzz.checks.access import OUTSIDERS, check_access, sweep
from chaos.fuzz.checks.tasks import check_tasks
from chaos.fuzz.cluster import CLUSTER_SECRET, MemoryCluster
from chaos.fuzz.definitions import ALL_GRANTS
from chaos.fuzz.history import operation
from chaos.fuzz.model import FINAL, PROMPT_MS, RECOVERY_MS, Exchange, Finding, JobModel, Model, Span, Token
from chaos.fuzz.scenario import REFERENCE, Json, Step
from chaos.history.events import OperationKind
from httpapi.sso.sign_on import SignOn
from node.base.access_keys import cluster_token
from node.base.clock import unix_ms
from statemachine.model.job_spec import DEFINITION_FIELDS
from statemachine.model.records import AttemptOutcome
from statemachine.protocol.commands import Command, Finish, ReportStall

SHUTDOWN_MS = 10_000
HISTORY_EVERY_S = 25.0
"""Interval between history reads. No run is archived or pruned that soon, so no final state is missed."""
COMMIT_LATENCIES = 16
"""Maximum time to commit a change, in multiples of the log latency. It includes retries after ticker races."""
WARM_UP_S = 4.0
"""Time to wait after an outage. Until a node hears its peers, it timestamps requests with an old, stored time."""
OBSERVE_S = 9.0
DRAIN_S = 30

_JOB_PATH = re.compile(r"/v1/jobs/(\w+)(?::(\w+))?")
_OPERATIONS: dict[str, OperationKind] = {
    **dict.fromkeys(("PUT", "PATCH", "rollback"), "update"),
    "DELETE": "delete",
    "pause": "pause",
    "resume": "resume",
    "run": "run_now",
    "backfill": "backfill",
}
"""The kind of operation of each write to a job."""


class Failed(Exception):
    """The scenario cannot continue."""

    def __init__(self, check: str, detail: str) -> None:
        self.finding = Finding(check, detail)


def _require(findings: Iterable[Finding]) -> None:
    for finding in findings:
        raise Failed(*finding)


class Client:
    """Sends one request at a time, and only while the cluster has a leader, so every outcome is known."""

    def __init__(self, cluster: MemoryCluster, model: Model) -> None:
        self._cluster = cluster
        self._model = model
        self._named: dict[str, JobModel] = {}
        self._apis: dict[tuple[str, int], Api] = {}
        self._history_read_s = 0.0
        self._halted: dict[str | None, Span] = {}
        """The requests that drained a node, or with None paused the cluster, and are not undone yet."""
        self._repeatable: list[tuple[str, Json | None, str, Json]] = []
        """Path, body, idempotency key and response of each manual run and backfill."""
        self._keyed: dict[str, Json] = {}
        """The body of each create with an `idempotency_key`, by job ID."""

    def play(self, step: Step) -> None:
        """Wait for the time of the step and perform it. Raises Failed."""
        cluster = self._cluster
        if step.verb == "DISABLE":
            return  # It applies when the cluster is created.
        self._wait_until(step.at_s)
        if step.verb == "LATENCY":
            cluster.latency_s = step.body
            cluster.latency_max_s = max(cluster.latency_max_s, step.body)
        elif step.verb in ("KILL", "STOP"):
            down_ms = step.body * 1000 + (SHUTDOWN_MS if step.verb == "STOP" else 0)
            self._model.faults.append(Span(cluster.now_ms, cluster.now_ms + down_ms + RECOVERY_MS))
            for name in step.subject.split(","):
                (cluster.crash if step.verb == "KILL" else cluster.stop)(name, step.body)
        elif step.verb == "WORKER":
            if (token := self._token(step.subject)) is not None:
                node = f"{token.team}/{step.subject}" if token.team else step.subject
                self._model.workers[node] = token
                cluster.start_worker(node, token.token_id)
                cluster.run(0.5)
                self._model.joined_ms.setdefault(node, cluster.now_ms)
        elif step.verb == "IMPOSTOR":
            if (token := self._token(step.subject)) is not None and token.team is not None:
                self._report_foreign_runs(token)
        elif step.verb == "STALL":
            if (job := self._named.get(step.subject)) is not None and not job.is_quarantined:
                job.quarantines.append(Span(cluster.now_ms, inf))
                cluster.report_stall(job.team, job.job_id)
        elif step.verb == "SWEEP":
            self._sweep(step.caller)
        elif (path := self._resolve(step.subject)) is not None and (token := self._token(step.caller, path)):
            # An outage delays the history read. It must still precede a write that can expire archived runs.
            self._wait_for_quorum()
            self._wait_until(cluster.now_s)
            self._perform(step.verb, path, step.body, token)

    def finish(self) -> list[Finding]:
        """End the scenario: remove limits and `run_on`, run all jobs briefly, pause them and wait. Raises Failed.

        Return the findings of `horae verify`. They do not end the scenario, so that the model still gives its own.
        """
        cluster, jobs = self._cluster, self._model.jobs.values()
        for node in list(self._halted):
            undo = ("/v1/cluster:drain", {"node": node, "undo": True}) if node else ("/v1/cluster:resume", None)
            self._perform("POST", *undo)
            self._end_halt(node, cluster.now_ms)
        for job in jobs:
            if job.is_quarantined:
                self._perform("POST", f"/v1/jobs/{job.job_id}:release", None)
        while self._model.has_fault(cluster.now_ms, cluster.now_ms):
            self._wait_until(cluster.now_s + 1)
        readers = list(filter(None, map(self._token, (None, "viewer_default"))))
        _require(reads.check_settings(self._model, self._get))
        for token in readers:
            _require(reads.check_job_reads(self._model, token, partial(self._get, token=token)))
        unaccounted = list(reads.check_verification(self._model, readers[0], self._get))
        self._repeat_requests()
        for team, name in self._model.groups():
            self._perform("PUT", f"/v1/groups/{name}", {"team": team, "paused": False})
        for job in jobs:
            if self._model.requires_tokens:
                self._perform("PUT", f"/v1/teams/{job.team}", ALL_GRANTS)
            else:
                self._perform("DELETE", f"/v1/teams/{job.team}", None)
            self._perform("PATCH", f"/v1/jobs/{job.job_id}", {"run_on": None})
            self._perform("POST", f"/v1/jobs/{job.job_id}:resume", None)
        self._wait_until(cluster.now_s + OBSERVE_S)
        for job in jobs:
            self._perform("POST", f"/v1/jobs/{job.job_id}:pause", None)
            if job.current.paused is None:  # An automatic pause came first, so the request's If-Match failed.
                self._notice_automatic_changes(job)
        for _ in range(0, DRAIN_S, 10):
            self._wait_until(cluster.now_s + 10)
            self._model.end_ms = cluster.now_ms
            self._read_histories()
            if all(run["state"] in FINAL for job in jobs for run in job.runs.values()):
                break
        for token in readers:
            _require(reads.check_run_reads(self._model, token, partial(self._get, token=token)))
            unaccounted += reads.check_verification(self._model, token, partial(self._get, token=token))
            for job in (one for one in jobs if token.team in (None, one.team)):
                _require(reads.check_stats(self._model, job, partial(self._get, token=token)))
        for job in jobs:
            _require(reads.check_versions(self._model, job, self._get))
        return unaccounted

    def run_tasks(self) -> None:
        """Act as an application and its worker. The model does not know their jobs, so call it last. Raises Failed."""

        def send(verb: str, path: str, body: Any) -> Any:
            response, _ = self._send(verb, path, body)
            if not response.ok:
                raise Failed("tasks", f"{verb} {path} returned {response.body}")
            return response.body

        _require(check_tasks(send, Random(len(self._model.exchanges))))

    def _report_foreign_runs(self, token: Token) -> None:
        """Check that a team's worker can use its name, and cannot report the last attempt of a foreign job."""
        model, now_ms = self._model, self._cluster.now_ms
        reports: list[Command] = []
        for seen in {call.assignment.job_id: call.assignment for call in model.calls}.values():
            if (job := model.jobs.get(seen.job_id)) is not None and job.team != token.team:
                times: Json = {"now_ms": now_ms, "started_ms": seen.started_ms, "finished_ms": now_ms}
                reports += [
                    ReportStall(now_ms=now_ms, run_id=seen.run_id, reason="forged"),
                    Finish(run_id=seen.run_id, token=seen.fence_token, outcome=AttemptOutcome.SUCCEEDED, **times),
                ]
        codes = self._cluster.wait_for(self._cluster.send_as_worker(token.name, token.token_id, reports))
        if not codes or codes[0] != "ok" or "ok" in codes[1:]:
            raise Failed("impostor", f"the session and the forged reports of worker {token.name} returned {codes}")

    def _repeat_requests(self) -> None:
        """Check that a repeated request returns its first result, and that a stale version changes nothing."""
        for path, body, key, first in self._repeatable:
            again, _ = self._send("POST", path, body, {"Idempotency-Key": key})
            if again.ok and any(again.body.get(name) != first.get(name) for name in ("run_id", "backfill_id")):
                raise Failed("idempotency", f"POST {path} returned {first}, and then {again.body}")
        for job in self._model.jobs.values():
            if job.job_id in self._keyed and not job.deleted and set(job.ever("after_completion")) == {"keep"}:
                again, _ = self._send("POST", "/v1/jobs", self._keyed[job.job_id])
                is_too_late = again.status == 422 and "run_at" in (one["path"] for one in again.body["errors"])
                is_taken_for_new = again.status == 409 or is_too_late
                if is_taken_for_new or (again.ok and again.body["job_id"] != job.job_id):
                    raise Failed("idempotency", f"repeating the creation of job {job.name} returned {again.body}")
            for verb, body in (("PATCH", {"priority": 1}), ("DELETE", None)) if not job.deleted else ():
                stale = {"If-Match": f'"{job.current.version + 9}"'}
                if self._send(verb, f"/v1/jobs/{job.job_id}", body, stale)[0].ok:
                    raise Failed("version", f"{verb} of job {job.name} ignored If-Match")

    def _token(self, caller: str | None, path: str = "") -> Token | None:
        """Return the credential of a step's caller for a request, or None if it does not exist."""
        model = self._model
        if caller is None and not model.requires_tokens:
            return Token(name="anonymous", role="admin")
        if caller is None:
            text = cluster_token(CLUSTER_SECRET, self._cluster.now_ms // 1000 + 240)
            return Token(name="cluster-key", role="admin", text=text)
        if caller in sign_on.CALLERS:
            return self._sign_in(caller)
        if caller not in OUTSIDERS:
            return next((token for token in reversed(model.tokens) if token.name == caller), None)
        if caller in ("nobody", "forged"):
            return Token(
                name=caller,
                role=None,
                text=model.tokens[-1].text[:-4] + "AAAA" if caller == "forged" and model.tokens else "",
            )
        for seen in (call.assignment for call in reversed(model.calls)):
            if seen.completion_token and (not path or (seen.run_id in path) == (caller == "target")):
                return Token(name=caller, role="completion", text=seen.completion_token, token_id=seen.run_id)
        return None

    def _sign_in(self, caller: str) -> Token | None:
        """Return a new JWT or session, or None if a fault prevented the sign-in."""
        text = sign_on.signed(caller, self._cluster.now_ms)
        if caller.startswith("sso_"):
            started = dict(self._send("POST", "/v1/login:start")[0].body)
            code = sign_on.signed(caller, self._cluster.now_ms, nonce=parse_qs(started.pop("url"))["nonce"][0])
            if not (text := self._send("POST", "/v1/login:finish", started | {"code": code})[0].body.get("token")):
                return None
        return Token(name=f"{caller[:3]}:{caller}", role=None, text=text, roles=sign_on.CALLERS[caller])

    def _sweep(self, caller: str | None) -> None:
        self._read_histories()
        with self._cluster.read_view() as view:
            file = next((file.path.rpartition("/")[2] for file in view.history_files(0, 2**47)), None)
        if (token := self._token(caller)) is not None:
            for verb, path, body in sweep(self._model, token, file, self._cluster.now_ms):
                self._send(verb, path, body, token=token)
            if token.roles and self._send("POST", "/v1/logout", token=token)[0].ok:
                self._send("GET", "/v1/whoami", token=Token(name=token.name, role=None, text=token.text))

    def _wait_until(self, at_s: float) -> None:
        cluster = self._cluster
        while cluster.now_s >= self._history_read_s + HISTORY_EVERY_S or at_s > self._history_read_s + HISTORY_EVERY_S:
            cluster.run(max(0, self._history_read_s + HISTORY_EVERY_S - cluster.now_s))
            self._read_histories()
        cluster.run(max(0, at_s - cluster.now_s))

    def _wait_for_quorum(self) -> None:
        cluster = self._cluster
        while cluster.leader is None or len(cluster.serving) < 2 or cluster.now_s < cluster.quorum_since_s + WARM_UP_S:
            cluster.run(0.05)

    def _resolve(self, subject: str) -> str | None:
        """Replace a reference such as `{a}` in a path with its ID. Return None if the object does not exist."""
        found = REFERENCE.search(subject)
        if found is None:
            return subject
        if found[2] == "token":
            token = self._token(found[1])
            return None if token is None else subject.replace(found[0], token.token_id)
        job = self._named.get(found[1])
        if job is None:
            return None
        if found[2] is None:
            ids = [job.job_id]
        elif found[2] == "backfill":
            ids = [backfill["backfill_id"] for backfill in job.backfills]
        else:
            kind, _, state = found[2].rpartition("_")
            ids = [run["run_id"] for run in self._history(job, f"&state={state}") if kind in ("", run["kind"])]
        return subject.replace(found[0], ids[-1]) if ids else None

    def _perform(self, verb: str, path: str, body: Any, token: Token | None = None) -> None:
        found = _JOB_PATH.fullmatch(path)
        job = self._model.jobs.get(found[1]) if found else None
        key = f"request-{len(self._model.exchanges)}"
        headers = {"Idempotency-Key": key} if path.endswith((":run", ":backfill", ":batch")) else {}
        if job is not None:
            self._notice_automatic_changes(job)
            headers["If-Match"] = f'"{job.current.version}"'
        sent = path
        if job is not None and job.current.version % 2 and _works_by_name(job, verb, body):
            sent = f"{path.replace(job.job_id, job.current_name)}?team={job.team}"
        response, when = self._try_and_send(dry_runs.change_of(verb, path, body, job), verb, sent, body, headers, token)
        if verb == "GET" or not response.ok:
            return
        self._model.writes.append((int(when.first_ms), _resource(path, body), body or {}))
        if "Idempotency-Key" in headers and job is not None:
            self._repeatable.append((path, body, key, response.body))
        if found and job is not None:
            self._record(job, found[2] or verb, body or {}, response.body, when)
        elif path.endswith(":cancel") and response.body.get("effective"):
            self._model.cancelled_ms.setdefault(response.body["run_id"], self._cluster.now_ms)
        elif path == "/v1/jobs":
            self._record_create(body, response.body["job_id"], when)
        elif path == "/v1/jobs:batch":
            batch = self._model.exchanges[-1]
            for line, result in zip(body, map(json.loads, response.body.splitlines()), strict=True):
                exchange = batch._replace(path="/v1/jobs", body=line, status=result["status"], response=result)
                _require(check_access(self._model, exchange))
                if "job_id" in result and verb == "PUT":
                    self._record_put(line, result["status"], result, when)
                elif "job_id" in result:
                    self._record_create(line, result["job_id"], when)
        elif verb == "PUT" and path.startswith("/v1/jobs/") and not found:
            self._record_put(body, response.status, response.body, when)
        else:
            self._record_other(verb, path, body, response, when)

    def _record_other(self, verb: str, path: str, body: Any, response: Response, when: Span) -> None:
        """Update the model after a successful request that saves no job."""
        if path == "/v1/jobs:batchGet":
            shown = {item["name"]: item["job_id"] for item in response.body["items"]}
            for name in body["names"]:
                self._holder(body["team"], name, shown.get(name))
        elif path == "/v1/jobs:batchDelete":
            for result in (one for one in response.body["results"] if one["status"] in (200, 404)):
                if (deleted := self._holder(body["team"], result["name"], result.get("job_id"))) is not None:
                    self._record(deleted, "DELETE", {}, result, when)
        elif verb == "PUT" and path.startswith("/v1/calendars/"):
            self._notice_calendar(path.rpartition("/")[2])
        elif path == "/v1/tokens":
            expires_at = (
                _after(body["expires_in"], response.body["expires_at"], when)
                if "expires_in" in body
                else body.get("expires_at")
            )
            expires_ms = inf if expires_at is None else unix_ms(expires_at)
            requested = {name: value for name, value in body.items() if not name.startswith("expires_")}
            issued = {"text": response.body["token"], "token_id": response.body["token_id"]}
            self._model.tokens.append(Token(**requested, **issued, expires_ms=expires_ms))
        elif path.startswith("/v1/tokens/"):
            next(one for one in self._model.tokens if one.token_id in path).role = None
        elif path == "/v1/cluster:resume" or (path == "/v1/cluster:drain" and body.get("undo")):
            self._end_halt((body or {}).get("node"), when.first_ms)
        elif (
            path in ("/v1/cluster:pause", "/v1/cluster:drain")
            and (node := (body or {}).get("node")) not in self._halted
        ):
            self._halted[node] = Span(when.first_ms, self._cluster.now_ms)
            self._model.faults.append(Span(when.first_ms, inf))

    def _end_halt(self, node: str | None, at_ms: float) -> None:
        """Record the end of a drain, or with None of a cluster pause. For the runs, it was like a fault."""
        if (request := self._halted.pop(node, None)) is not None:
            faults = self._model.faults
            faults[faults.index(Span(request.first_ms, inf))] = Span(request.first_ms, at_ms + RECOVERY_MS)
            # A restart ends a drain.
            if node is None or self._cluster.nodes[node].started_s * 1000 + self._cluster.epoch_ms < request.first_ms:
                self._model.halts.append((node, Span(request.last_ms + PROMPT_MS, at_ms)))

    def _holder(self, team: str, name: str, shown_id: str | None) -> JobModel | None:
        """Return the job that a response found under a name. Raises Failed if the model has another, or none."""
        jobs = self._model.jobs.values()
        live = [job for job in jobs if (job.team, job.current_name, job.deleted) == (team, name, False)]
        if any(job.current["after_completion"] == "delete" for job in live):
            return self._model.jobs.get(shown_id or "")
        if [job.job_id for job in live] != ([] if shown_id is None else [shown_id]):
            raise Failed("name", f"the name {name} gave {shown_id}, not {[job.job_id for job in live]}")
        return live[0] if live else None

    def _record_put(self, body: Json, status: int, result: Json, when: Span) -> None:
        """Update the model after a successful PUT by name, and check that only a change makes a new version."""
        job = self._holder(body["team"], body["name"], None if status == 201 else result["job_id"])
        if job is None:
            self._record_create(body, result["job_id"], when)
        else:
            shown = self._get(f"/v1/jobs/{job.job_id}")
            self._record(job, "PUT", body, shown | {"effective": result["effective"]}, when)
            self._notice_automatic_changes(job)

    def _record_create(self, body: Json, job_id: str, when: Span) -> None:
        model = self._model
        if job_id in model.jobs:
            return
        job = JobModel(job_id=job_id, name=body["name"], workers=model.workers, disabled_types=model.disabled_types)
        model.operations.append(operation("create", job_id, body, when))
        shown, _ = self._send("GET", f"/v1/jobs/{job_id}")
        if shown.ok:  # A one-off may have run and deleted itself already.
            job.define(_verified(shown.body, body, when), when)
            kept = [one for one in model.jobs.values() if not one.deleted and one.current["after_completion"] == "keep"]
            limit = model.values(f"/v1/teams/{job.team}", inf, inf)[-1].get("max_jobs") or inf
            if sum(one.team == job.team for one in kept) >= limit:
                raise Failed("max-jobs", f"job {job.name} was created beyond its team's limit of {limit}")
            if model.grants(job.team, body["target"], inf, inf) != {True}:
                raise Failed("grant", f"job {job.name} was created with a target that its team may not use")
            model.jobs[job_id] = self._named[job.name] = job
            if "idempotency_key" in body:
                self._keyed[job_id] = body

    def _record(self, job: JobModel, action: str, body: Json, response: Json, when: Span) -> None:
        """Update the model after a successful write to a job."""
        if action in _OPERATIONS:
            subject = response.get("run_id") or response.get("backfill_id") or job.job_id
            self._model.operations.append(operation(_OPERATIONS[action], subject, body, when))
        if action in ("PUT", "PATCH"):
            requested = _patched(job.current.definition, body) if action == "PATCH" else body
            definition = _verified(response, requested, when, job.current.definition)
            if definition != job.current.definition:
                job.define(definition, when)
        elif action == "rollback":
            differing = [one.version for one in job.revisions if one.definition != job.current.definition]
            definition = job.revisions[(body.get("to_version") or differing[-1]) - 1].definition
            if definition != {name: response[name] for name in DEFINITION_FIELDS}:
                raise Failed("rollback", f"job {job.name} should be {definition} again: {response}")
            if definition != job.current.definition:
                job.define(definition, when)
        elif action == "pause":
            until = body.get("until")
            if until and "T" not in until:  # The response can take longer than the pause, so it may not show its end.
                pauses = (one for one in self._get(f"/v1/jobs/{job.job_id}/versions") if one["change"] == "pause")
                until = _after(until, next(pauses)["paused_until"], when)
            until_ms = unix_ms(until) if until else None
            if job.current.paused is None:
                job.pause(when)
            elif until_ms != job.paused_until_ms:
                job.define(job.current.definition, when)
            job.paused_until_ms = until_ms
        elif action == "resume" and job.current.paused is not None:
            job.resume(when)
        elif action == "release" and job.is_quarantined:
            job.quarantines[-1] = Span(job.quarantines[-1].first_ms, when.last_ms)
        elif action == "DELETE":
            job.delete(when)
        elif action == "run":
            job.manual_runs.append(response["run_id"])
            job.overrides.append(body)
        elif action == "backfill" and not body.get("dry_run"):
            job.backfills.append(response)
            job.overrides.append(body)
        if response.get("effective"):
            job.fence(self._cluster.now_ms)

    def _notice_automatic_changes(self, job: JobModel) -> None:
        """Record an automatic pause, resume or deletion. Raises Failed for any other change that nobody requested."""
        if job.deleted:
            return
        (status, shown), when = self._send("GET", f"/v1/jobs/{job.job_id}")
        if (until_ms := job.paused_until_ms) is not None and status == 200 and until_ms <= self._cluster.now_ms:
            if shown["state"] == "active":  # However late the resume was, the ticks from `until_ms` on must run.
                job.resume(Span(until_ms - 1, max(until_ms - 1, job.current.started.last_ms)), is_automatic=True)
            elif when.first_ms > until_ms + PROMPT_MS and not self._model.has_fault(until_ms, when.last_ms):
                raise Failed("pause-end", f"job {job.name} is still paused after {shown['paused_until']}")
        if status == 200 and shown["version"] > job.current.version and job.current["exclude_calendars"]:
            self._notice_reschedules(job)
        current = job.current
        state = "quarantined" if job.is_quarantined else "paused" if current.paused else "active"
        if status == 404 and current["after_completion"] == "delete":
            job.delete(when)
        elif status == 200 and shown["state"] == "paused" and current.paused is None and current["pause_on_failure"]:
            # `paused_at` is when the pause was proposed. An outage may have delayed its commit.
            paused_ms = unix_ms(shown["paused_at"])
            is_delayed = self._model.has_fault(paused_ms, paused_ms)
            job.pause(Span(paused_ms, when.last_ms if is_delayed else paused_ms + 100), is_automatic=True)
        elif status != 200 or (shown["version"], shown["state"]) != (current.version, state):
            raise Failed("unrequested-change", f"job {job.name} should be {state}, version {current.version}: {shown}")

    def _notice_calendar(self, name: str) -> None:
        for job in self._model.jobs.values():
            if name in job.current["exclude_calendars"]:
                self._notice_automatic_changes(job)

    def _notice_reschedules(self, job: JobModel) -> None:
        """Record the versions with which a changed calendar has taken back ticks that were fired ahead."""
        writes = sum(len(self._model.requested(f"/v1/calendars/{name}")) for name in job.current["exclude_calendars"])
        for item in reversed(self._get(f"/v1/jobs/{job.job_id}/versions") or ()):
            is_next = (item["version"], item["change"]) == (job.current.version + 1, "reschedule")
            if is_next and job.reschedules < writes:
                job.reschedule(Span(unix_ms(item["updated_at"]), self._cluster.now_ms))

    def _read_histories(self) -> None:
        for job in self._model.jobs.values():
            listed = {run["run_id"]: run for run in self._history(job)}
            _require(reads.check_history(job, listed))
            for run_id in sorted(job.runs.keys() - listed.keys()):
                job.unlisted_ms.setdefault(run_id, self._cluster.now_ms)
            job.runs |= listed
        self._history_read_s = self._cluster.now_s

    def _history(self, job: JobModel, query: str = "") -> list[Json]:
        runs: list[Json] | None = self._get(f"/v1/jobs/{job.job_id}/runs?limit=100{query}")
        if runs is None and not (job.deleted or job.current["after_completion"] == "delete"):
            raise Failed("history", f"job {job.name} has no history")
        return runs or []

    def _get(self, path: str, token: Token | None = None) -> Any:
        """Return the body, or the items of all pages of a list, or None for 404. Raises Failed for other errors."""
        items, cursor = [], ""
        while True:
            (status, body), _ = self._send("GET", path + cursor, token=token)
            if status == 404:
                return None
            if status != 200:
                raise Failed("read", f"GET {path} returned {status}: {body}")
            if not isinstance(body, dict) or "items" not in body:
                return body
            items += body["items"]
            if body["next_cursor"] is None:
                return items
            cursor = f"{'&' if '?' in path else '?'}cursor={body['next_cursor']}"

    def _api_of(self, name: str) -> Api | None:
        server = self._cluster.nodes[name]
        if server.node is not None and (name, server.incarnation) not in self._apis:
            providers = [sign_on.MemoryProvider(lambda: self._cluster.now_ms)]
            self._apis[name, server.incarnation] = Api(server.node.service, name, self._api_of, SignOn(providers))
        return None if server.node is None else self._apis[name, server.incarnation]

    def _try_and_send(
        self, change: Json | None, verb: str, path: str, body: Any, headers: Mapping[str, str], token: Token | None
    ) -> tuple[Response, Span]:
        """Like `_send`, after a dry run of the request as `change`. Raises Failed if the two disagree."""
        self._cluster.has_instant_reads = True
        tried = self._send("POST", dry_runs.PATH, {"changes": [change]}, token=token)[0] if change else None
        self._cluster.has_instant_reads = False
        response, when = self._send(verb, path, body, headers, token)
        if change and tried:
            _require(dry_runs.check_agreement(self._model, change, tried, response))
        return response, when

    def _send(
        self, verb: str, path: str, body: Any = None, headers: Mapping[str, str] = {}, token: Token | None = None
    ) -> tuple[Response, Span]:
        """Return the response, and the time span within which a write must have been committed."""
        cluster = self._cluster
        self._wait_for_quorum()
        api = self._api_of(min(cluster.serving, key=lambda node: node.started_s).name)
        token = token or self._token(None)
        assert api is not None and token is not None
        credential = {"Authorization": f"Bearer {token.text}"} if token.text else {}
        sent_ms = cluster.now_ms
        response = cluster.wait_for(api.request(verb, path, body, {**headers, **credential}))
        if response is None:
            raise Failed("timeout", f"{verb} {path} got no response")
        is_disturbed = self._model.has_fault(sent_ms, cluster.now_ms)
        if response.status >= 500 and not (response.status in (502, 503) and is_disturbed):
            raise Failed("server-error", f"{verb} {path} returned {response.status}: {response.body}")
        self._model.exchanges.append(Exchange(token, verb, path, body, Span(sent_ms, cluster.now_ms), *response))
        _require(check_access(self._model, self._model.exchanges[-1]))
        commit_ms = cluster.now_ms if is_disturbed else sent_ms + COMMIT_LATENCIES * cluster.latency_s * 1000
        return response, Span(sent_ms, min(cluster.now_ms, commit_ms))


def _patched(definition: Json, patch: Json) -> Json:
    """Return what a patch asks for. A switch to `at_most_once` drops the default retries."""
    is_switch = (definition["delivery"], patch.get("delivery")) == ("at_least_once", "at_most_once")
    return definition | ({"max_retries": 0} if is_switch and definition["max_retries"] == 3 else {}) | patch


def _verified(shown: Json, requested: Json, when: Span, before: Json | None = None) -> Json:
    """Return the definition in a response, with its defaults. Raises Failed if it contradicts the request."""
    definition = {name: shown[name] for name in DEFINITION_FIELDS}
    texts = {name: text for name, text in requested.items() if name.endswith("_s") and isinstance(text, str)}
    requested = requested | {name: _duration_ms(text) / 1000 for name, text in texts.items()}
    if requested.get("run_in"):
        requested["run_at"] = _after(requested["run_in"], shown["run_at"], when)
    requested["interval_mode"] = _interval_mode(definition, requested.get("interval_mode"), before or {})
    for name, value in definition.items():
        if not reads.contains(value, requested.get(name)):
            raise Failed("definition", f"{name} is {value!r}, but the client set it to {requested[name]!r}")
    return definition


def _interval_mode(definition: Json, requested: str | None, before: Json) -> str | None:
    """Return the mode that a job must have, or None if any will do. No generated interval of days lacks a start."""
    if definition["starts_at"] is None or "@every" not in str(definition["schedule"]):
        return None
    is_kept = all(definition[name] == before.get(name) for name in ("schedule", "tz", "starts_at"))
    return requested or (before["interval_mode"] if is_kept else "anchored")


def _duration_ms(text: str) -> int:
    """Read the durations that the generator writes, without the product's parser."""
    units_ms = {"ms": 1, "s": 1000, "m": 60_000}
    return round(sum(float(amount) * units_ms[unit] for amount, unit in re.findall(r"([\d.]+)([a-z]+)", text)))


def _after(delay: str, shown: str | None, when: Span) -> str:
    """Return the time that the server chose for a delay. Raises Failed unless it counts from the request."""
    if shown is None or not when.first_ms <= unix_ms(shown) - _duration_ms(delay) <= when.last_ms:
        raise Failed("delay", f"a delay of {delay} from {when} ends at {shown}")
    return shown


def _works_by_name(job: JobModel, verb: str, body: Any) -> bool:
    """Return whether the job's name must have the same effect as its ID. A PUT by name must agree with its path."""
    identity = {"name": job.current_name, "team": job.team}
    differs = verb == "PUT" and any((body or {}).get(field, value) != value for field, value in identity.items())
    return not job.deleted and not differs


def _resource(path: str, body: Any) -> str:
    """Return the path under which the model records a write."""
    if found := re.fullmatch(r"/v1/secrets/(\w+)(?:\?(?:team=(\w+))?&?(?:force=true)?)?", path):
        return f"/v1/secrets/{found[2] or (body or {}).get('team', 'default')}/{found[1]}"
    return path
