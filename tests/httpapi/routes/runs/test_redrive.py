"""Listing dead runs and redriving them, one at a time or in bulk."""

from typing import Any

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from statemachine.protocol import commands as c
from tests.support.httpapi.backend import Backend


async def dead_runs(backend: Backend, count: int, **job: Any) -> list[str]:
    """Create a job and return the IDs of `count` dead runs of it, oldest first."""
    job_id = await backend.create_job(**job)
    return [backend.exhaust(backend.fire(job_id)) for _ in range(count)]


async def listed(api: TestClient, **query: str) -> list[str]:
    response = await api.get("/v1/runs", params={"state": "dead"} | query)
    assert response.status == 200, await response.text()
    return [run["run_id"] for run in (await response.json())["items"]]


@pytest.mark.slow
async def test_dead_runs_are_listed_newest_first_by_team_or_job(backend: Backend, api: TestClient) -> None:
    [first], [second] = await dead_runs(backend, 1), await dead_runs(backend, 1, team="billing")
    job_id = backend.run(first).job_id
    backend.misfire(job_id, 1)
    third = backend.exhaust(backend.fire(job_id))
    assert await listed(api) == [third, second, first]
    assert await listed(api, team="billing") == [second]
    assert await listed(api, job_id=job_id) == [third, first]
    page = await (await api.get("/v1/runs?state=dead&limit=2")).json()
    assert await listed(api, cursor=page["next_cursor"]) == [first]


@pytest.mark.slow
async def test_only_a_dead_run_can_be_redriven(backend: Backend, api: TestClient) -> None:
    [run_id] = await dead_runs(backend, 1)
    response = await api.post(f"/v1/runs/{run_id}:redrive", headers={"Idempotency-Key": "k"})
    body = await response.json()
    assert (response.status, body["state"], body["attempt"]) == (200, "queued", 5)
    assert backend.run(run_id).reason is None
    assert (await api.post(f"/v1/runs/{run_id}:redrive")).status == 409
    assert await listed(api) == []


@pytest.mark.slow
async def test_bulk_redrive_by_team_or_job(backend: Backend, api: TestClient) -> None:
    await dead_runs(backend, 3)
    [other] = await dead_runs(backend, 1, team="billing")
    response = await api.post("/v1/runs:redrive", json={"team": "default"})
    assert await response.json() == {
        "redriven": 3,
        "refused": 0,
        "left_out": 0,
        "remaining": False,
        "next_cursor": None,
    }
    assert await listed(api) == [other]
    response = await api.post("/v1/runs:redrive", json={"job_id": backend.run(other).job_id})
    assert (await response.json())["redriven"] == 1


@pytest.mark.slow
async def test_bulk_redrive_continues_from_its_cursor(
    backend: Backend, api: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.service.runs.REDRIVE_MAX", 2)
    await dead_runs(backend, 3)
    first = await (await api.post("/v1/runs:redrive", json={"team": "default"})).json()
    assert (first["redriven"], first["remaining"]) == (2, True)
    body = {"team": "default", "cursor": first["next_cursor"]}
    assert await (await api.post("/v1/runs:redrive", json=body)).json() == {
        "redriven": 1,
        "refused": 0,
        "left_out": 0,
        "remaining": False,
        "next_cursor": None,
    }


@pytest.mark.parametrize("body", [{}, {"team": "a", "job_id": "b"}, {"all": True}])
async def test_bulk_redrive_requires_either_team_or_job(empty_api: ClientSession, body: Any) -> None:
    assert (await empty_api.post("/v1/runs:redrive", json=body)).status == 422


async def test_redriving_an_unknown_run_returns_404(api: TestClient) -> None:
    assert (await api.post("/v1/runs/0193f2000000-01JD0000000000000000000000:redrive")).status == 404


def lose(backend: Backend, run_id: str) -> None:
    backend.start(run_id)
    backend.abandon(run_id)


def lose_and_archive(backend: Backend, run_id: str) -> None:
    lose(backend, run_id)
    backend.archive([run_id])


def lose_after_its_timeout(backend: Backend, run_id: str) -> None:
    backend.start(run_id)
    backend.set_time(at_ms := backend.run(run_id).end_by_ms)
    backend.apply(c.Deadline(now_ms=at_ms, run_id=run_id, at_ms=at_ms))
    backend.abandon(run_id)


def lose_in_quarantine(backend: Backend, run_id: str) -> None:
    backend.start(run_id)
    backend.apply(c.ReportStall(now_ms=backend.clock.now_ms, run_id=run_id, reason="stalled"))
    backend.expire_session()
    backend.apply(c.ReleaseQuarantine(now_ms=backend.clock.now_ms, job_id=backend.run(run_id).job_id))


def time_out(backend: Backend, run_id: str) -> None:
    backend.finish(run_id, outcome="timed_out")


def fail(backend: Backend, run_id: str) -> None:
    backend.finish(run_id, outcome="failed")


@pytest.mark.parametrize("end", [lose, lose_and_archive, lose_after_its_timeout, lose_in_quarantine, time_out, fail])
async def test_bulk_redrive_leaves_out_an_at_most_once_run_without_a_result(
    backend: Backend, api: TestClient, end: Any
) -> None:
    job_id = await backend.create_job(delivery="at_most_once", max_retries=0, run_timeout_s=5)
    end(backend, run_id := backend.fire(job_id))
    [group] = (await (await api.get("/v1/dead-run-groups")).json())["items"]
    done = await (await api.post("/v1/runs:redrive", json={"job_id": job_id, "cause": group["cause"]})).json()
    assert (done["redriven"], done["left_out"]) == ((1, 0) if end is fail else (0, 1))
    assert (await api.post(f"/v1/runs/{run_id}:redrive")).status == (409 if end is fail else 200)
