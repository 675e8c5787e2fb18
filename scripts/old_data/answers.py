"""Record what a cluster's API answers."""

from collections.abc import Iterable
from typing import Any

from bench.harness.api import Api, Refused, spread

SEARCHES = (
    *("team=search", "name=old-report", "q=target", "label=env=prod", "label=env=staging", "target=command"),
    *("state=active", "state=paused", "sort=name"),
)
SEARCHES_SINCE_4 = ("prefix=old-", "health=failing", "calendar=holidays", "source=crontab:web1:/etc/crontab")
RUN_STATES = ("succeeded", "dead", "cancelled", "skipped")
REQUESTS_AT_ONCE = 8


async def ask(api: Api, path: str) -> Any:
    """Return the answer to a GET: a log as text, all items of a list, an object, or the status of a refusal."""
    if path.partition("?")[0].endswith("/log"):
        status, text = await api.text(path, node="n1")
        return text if status == 200 else status
    try:
        answer = await api.call("GET", path)
    except Refused as refusal:
        return refusal.status
    if "items" not in answer:
        return answer
    return await api.pages(path) if answer.get("next_cursor") else answer["items"]


async def ask_all(api: Api, paths: Iterable[str]) -> dict[str, Any]:
    paths = list(paths)
    return dict(zip(paths, await spread(paths, lambda path: ask(api, path), at_once=REQUESTS_AT_ONCE), strict=True))


async def record_answers(api: Api, version: int, job_ids: Iterable[str]) -> dict[str, Any]:
    """Return the answers by path. `job_ids` includes the deleted jobs."""
    paths = [f"/v1/{name}" for name in ("cluster", "jobs", "teams", "tokens", "calendars", "audit")]
    paths += [f"/v1/secrets?team={team}" for team in ("billing", "search")]
    paths += [f"/v1/jobs?{search}" for search in SEARCHES]
    paths += [f"/v1/runs?state={state}" for state in RUN_STATES]
    parts = ["", "/runs", "/backfills"]
    if version >= 4:
        paths += ["/v1/dead-runs", "/v1/dead-run-groups", "/v1/labels"]
        paths += [f"/v1/jobs?{search}" for search in SEARCHES_SINCE_4]
    if version >= 5:
        paths += ["/v1/groups?team=billing", "/v1/jobs?finished=true"]
        parts.append("/versions")
    if version >= 6:
        paths.append("/v1/applications?team=billing")
    paths += [f"/v1/jobs/{job_id}{part}" for job_id in job_ids for part in parts]
    answers = await ask_all(api, paths)

    histories = [runs for path, runs in answers.items() if path.endswith("/runs") and isinstance(runs, list)]
    runs = [run for history in histories for run in history]
    paths = [f"/v1/runs/{run['run_id']}" for run in runs]
    paths += [f"/v1/runs/{run['run_id']}/nodes" for run in runs if run.get("nodes")]
    paths += [f"/v1/runs/{run['run_id']}/log" for run in runs if run["attempt"] and run["finished_at"]]
    return answers | await ask_all(api, paths)
