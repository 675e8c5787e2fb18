"""Dead runs grouped by cause across jobs, and bulk actions that take only the runs that a listing has counted."""

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from tests.support.httpapi.backend import Backend

BUSY = {"team": "default", "cause": "HTTP 503"}


async def die(backend: Backend, name: str, detail: str = "HTTP 503 Busy", **fields: Any) -> str:
    """Let the only run of a new job die."""
    job_id = await backend.create_job(name=name, max_retries=0, **fields)
    return backend.finish(backend.fire(job_id, is_last=True), outcome="failed", detail=detail)


async def groups(api: TestClient, **query: Any) -> Any:
    return await (await api.get("/v1/dead-run-groups", params={"by": "cause"} | query)).json()


async def rows(api: TestClient, **query: Any) -> list[tuple[str, str, int, int]]:
    page = await groups(api, **query)
    rest = await rows(api, **query | {"cursor": page["next_cursor"]}) if page["next_cursor"] else []
    return [(group["team"], group["cause"], group["jobs"], group["count"]) for group in page["items"]] + rest


async def act(api: TestClient, verb: str, **body: Any) -> int:
    """Send every page of a bulk action, and return the number of runs that it changed."""
    done = await (await api.post(f"/v1/runs:{verb}", json=body)).json()
    rest = await act(api, verb, **body | {"cursor": done["next_cursor"]}) if done["next_cursor"] else 0
    return int(done["redriven" if verb == "redrive" else "dismissed"]) + rest


@pytest.mark.slow
async def test_a_cause_is_one_group_that_leads_to_its_jobs_and_runs(backend: Backend, api: TestClient) -> None:
    busy = [await die(backend, f"mail-{number}", f"HTTP 503 /orders/{number} at 10:0{number}") for number in range(3)]
    await die(backend, "report", "exit code 2")
    await die(backend, "theirs", team="red")
    expected = [("red", "HTTP 503", 1, 1), ("default", "exit code 2", 1, 1), ("default", "HTTP 503", 3, 3)]
    assert await rows(api) == await rows(api, limit=1) == expected
    assert await rows(api, by="job", limit=2, **BUSY) == [("default", "HTTP 503", 1, 1)] * 3
    assert (await groups(api, by="job", limit=1, **BUSY))["total_runs"] == 3
    listed = await (await api.get("/v1/dead-runs", params=BUSY)).json()
    assert sorted(run["run_id"] for run in listed["items"]) == sorted(busy)


async def test_groups_follow_a_change_that_keeps_the_total(backend: Backend, api: TestClient) -> None:
    first = await die(backend, "first")
    assert await rows(api) == [("default", "HTTP 503", 1, 1)]
    await api.post(f"/v1/runs/{first}:dismiss")
    await die(backend, "second", "exit code 2")
    assert await rows(api) == [("default", "exit code 2", 1, 1)]


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["redrive", "dismiss"])
async def test_action_on_a_cause_leaves_later_deaths_also_when_repeated(
    backend: Backend, api: TestClient, monkeypatch: pytest.MonkeyPatch, verb: str
) -> None:
    monkeypatch.setattr("node.service.runs.REDRIVE_MAX", 2)
    monkeypatch.setattr("node.service.dead_runs.DISMISS_GROUPS_MAX", 2)
    monkeypatch.setattr("node.service.dead_runs.DISMISS_S", 0)
    due_earlier = backend.fire(await backend.create_job(name="slow", max_retries=0))
    runs = [await die(backend, f"mail-{number}") for number in range(5)]
    for number in range(4):
        await die(backend, f"report-{number}", "exit code 2")
    await die(backend, "theirs", team="red")
    as_of = (await groups(api))["as_of"]
    await api.post(f"/v1/runs/{runs[0]}:redrive")
    for run_id in (due_earlier, runs[0]):
        backend.finish(run_id, outcome="failed", detail="HTTP 503 Busy")
    assert await act(api, verb, **BUSY, as_of=as_of) == 4
    assert await act(api, verb, **BUSY, as_of=as_of) == 0
    assert await rows(api) == [
        ("default", "HTTP 503", 2, 2),
        ("red", "HTTP 503", 1, 1),
        ("default", "exit code 2", 4, 4),
    ]


@pytest.mark.slow
async def test_finished_job_needs_no_attention_once_dismissed(backend: Backend, api: TestClient) -> None:
    await die(backend, "once")
    backend.exhaust(backend.fire(await backend.create_job(name="again")))
    await act(api, "dismiss", team="default", as_of=(await groups(api))["as_of"])
    backend.finish(backend.fire(await backend.create_job(name="other")))  # Its rollup also sees the dismissal.
    overview = await (await api.get("/v1/overview")).json()
    failing = await (await api.get("/v1/jobs", params={"health": "failing", "finished": "true"})).json()
    assert (overview["jobs"]["failing"], len(overview["unhealthy_jobs"])) == (1, 1)
    assert "once" not in [job["name"] for job in failing["items"]]
