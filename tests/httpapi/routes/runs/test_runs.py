"""Reading runs and job history, and the consistency headers of reads."""

from typing import Any

import msgspec
import pytest
from aiohttp.test_utils import TestClient

from node.session.quorum_probe import QuorumProbe
from tests.support.httpapi.backend import NOW_MS, Backend
from tests.support.httpapi.fixtures import create_job


async def items(api: TestClient, path: str, **query: str) -> list[dict[str, Any]]:
    response = await api.get(path, params=query)
    assert response.status == 200, await response.text()
    found: list[dict[str, Any]] = (await response.json())["items"]
    return found


async def test_run_response_has_the_documented_fields(backend: Backend, api: TestClient) -> None:
    job_id = (await create_job(api))["job_id"]
    run_id = backend.finish(backend.fire(job_id))
    response = await api.get(f"/v1/runs/{run_id}")
    assert msgspec.json.decode(await response.read()) == {
        "run_id": run_id,
        "job_id": job_id,
        "job_name": "beat",
        "team": "default",
        "kind": "scheduled",
        "state": "succeeded",
        "due_at": "2026-11-30T01:00:05.000Z",
        "release_at": "2026-11-30T01:00:05.000Z",
        "started_at": "2026-11-30T01:00:05.004Z",
        "finished_at": "2026-11-30T01:00:06.004Z",
        "attempt": 1,
        "node": "n1",
        "fence_token": 1,
        "reason": None,
        "job_version": 1,
        "attempts": [
            {
                "attempt": 1,
                "node": "n1",
                "outcome": "succeeded",
                "status": 200,
                "job_version": 1,
                "started_at": "2026-11-30T01:00:05.004Z",
                "finished_at": "2026-11-30T01:00:06.004Z",
            }
        ],
        "log_url": f"/v1/runs/{run_id}/log",
    }
    assert list(await response.json()) == [
        *("run_id", "job_id", "job_name", "team", "kind", "state", "due_at", "release_at", "started_at", "finished_at"),
        *("attempt", "node", "fence_token", "reason", "job_version", "attempts", "log_url"),
    ]


async def test_retrying_run_shows_its_retry_time_and_lost_attempt(backend: Backend, api: TestClient) -> None:
    run_id = backend.fire((await create_job(api))["job_id"])
    peer = backend.add_peer("n2")
    peer.start(run_id)
    peer.expire_session()
    backend.finish(run_id, outcome="failed", retry_at_ms=NOW_MS + 10_500)
    body = await (await api.get(f"/v1/runs/{run_id}")).json()
    assert body["retry_at"] == "2026-11-30T01:00:10.500Z"
    lost = body["attempts"][0]
    assert (lost["outcome"], lost["status"]) == ("lost", None)
    assert "n2" in lost["detail"]


async def test_attempt_lost_before_its_start_has_no_start_time(backend: Backend, api: TestClient) -> None:
    run_id = backend.fire((await create_job(api))["job_id"])
    peer = backend.add_peer("n2")
    peer.claim(run_id)
    peer.expire_session()
    [lost] = (await (await api.get(f"/v1/runs/{run_id}")).json())["attempts"]
    assert (lost["outcome"], lost["status"], lost["started_at"]) == ("lost", None, None)


async def test_range_of_skipped_ticks_is_one_run(backend: Backend, api: TestClient) -> None:
    job_id = (await create_job(api))["job_id"]
    backend.misfire(job_id, 12)
    body = (await items(api, f"/v1/jobs/{job_id}/runs"))[0]
    assert (body["state"], body["reason"]) == ("skipped", "misfire")
    assert (body["until_at"], body["count"]) == ("2026-11-30T01:01:00.000Z", 12)


async def test_unknown_run_returns_404(api: TestClient) -> None:
    for run_id in ("0193f2000000-01JD0000000000000000000000", "x" * 300, "a%2Fb", "%00"):
        for path in ("", "/log"):
            response = await api.get(f"/v1/runs/{run_id}{path}")
            assert (response.status, response.content_type) == (404, "application/problem+json")


@pytest.mark.slow
async def test_runs_are_paginated_newest_first(backend: Backend, api: TestClient) -> None:
    """New runs must not shift later pages (dkron#547)."""
    job_id = (await create_job(api))["job_id"]
    for _ in range(5):
        backend.fire(job_id)
    page = await (await api.get(f"/v1/jobs/{job_id}/runs?limit=3")).json()
    backend.fire(job_id)
    rest = await items(api, f"/v1/jobs/{job_id}/runs", cursor=page["next_cursor"])
    due = [run["due_at"][17:19] for run in page["items"] + rest]
    assert due == ["25", "20", "15", "10", "05"]


async def test_page_past_the_end_is_empty(backend: Backend, api: TestClient) -> None:
    job_id = (await create_job(api))["job_id"]
    fired = [backend.fire(job_id) for _ in range(3)]
    page = await (await api.get(f"/v1/jobs/{job_id}/runs?limit=2&state=queued")).json()
    backend.finish(fired[0])
    assert await items(api, f"/v1/jobs/{job_id}/runs", state="queued", cursor=page["next_cursor"]) == []


@pytest.mark.slow
async def test_runs_are_filtered_by_state(backend: Backend, api: TestClient) -> None:
    job_id = (await create_job(api))["job_id"]
    runs = [backend.fire(job_id) for _ in range(3)]
    backend.finish(runs[0])
    backend.exhaust(runs[1])
    path = f"/v1/jobs/{job_id}/runs"
    assert [run["state"] for run in await items(api, path, state="succeeded")] == ["succeeded"]
    assert [run["state"] for run in await items(api, path, state="dead,succeeded")] == ["dead", "succeeded"]
    response = await api.get(f"{path}?state=queued&state=dead")
    assert [run["state"] for run in (await response.json())["items"]] == ["queued", "dead"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("query", "seconds"),
    [
        ("from=2026-11-30T01:00:10Z", ["15", "10"]),
        ("to=2026-11-30T01:00:10Z", ["05"]),
        ("from=2026-11-30T02:00:10%2B01:00&to=2026-11-30T01:00:15Z", ["10"]),
        ("from=2026-11-30T02:00:10+01:00&to=2026-11-30T01:00:15Z", ["10"]),
        ("from=1960-01-01T00:00:00Z&to=1961-01-01T00:00:00Z", []),
    ],
)
async def test_from_is_inclusive_and_to_is_exclusive(
    backend: Backend, api: TestClient, query: str, seconds: list[str]
) -> None:
    job_id = (await create_job(api))["job_id"]
    for _ in range(3):
        backend.fire(job_id)
    response = await api.get(f"/v1/jobs/{job_id}/runs?{query}")
    assert [run["due_at"][17:19] for run in (await response.json())["items"]] == seconds


async def test_history_includes_manual_runs(api: TestClient) -> None:
    job_id = (await create_job(api))["job_id"]
    created = await (await api.post(f"/v1/jobs/{job_id}:run")).json()
    assert [run["run_id"] for run in await items(api, f"/v1/jobs/{job_id}/runs")] == [created["run_id"]]


async def test_history_of_a_deleted_job_stays_readable(api: TestClient) -> None:
    job_id = (await create_job(api))["job_id"]
    created = await (await api.post(f"/v1/jobs/{job_id}:run")).json()
    await api.delete(f"/v1/jobs/{job_id}")
    assert [run["run_id"] for run in await items(api, f"/v1/jobs/{job_id}/runs")] == [created["run_id"]]
    assert (await api.get(f"/v1/runs/{created['run_id']}")).status == 200


async def test_reads_report_their_applied_index_and_staleness(api: TestClient) -> None:
    job_id = (await create_job(api))["job_id"]
    run_id = (await (await api.post(f"/v1/jobs/{job_id}:run")).json())["run_id"]
    for path in ("/v1/jobs", f"/v1/jobs/{job_id}", f"/v1/jobs/{job_id}/runs", f"/v1/runs/{run_id}"):
        linearizable = await api.get(path)
        local = await api.get(path, params={"consistency": "local"})
        assert float(linearizable.headers["Horae-Stale-Seconds"]) == 0
        assert float(local.headers["Horae-Stale-Seconds"]) >= 0
        assert int(local.headers["Horae-Applied-Index"]) >= 2
        assert await local.json() == await linearizable.json()


async def test_local_read_reports_its_maximum_staleness(api: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(QuorumProbe, "stale_s", 0.25)
    response = await api.get("/v1/jobs?consistency=local")
    assert response.headers["Horae-Stale-Seconds"] == "0.250"
    monkeypatch.setattr(QuorumProbe, "stale_s", float("inf"))
    response = await api.get("/v1/jobs?consistency=local")
    assert response.headers["Horae-Stale-Seconds"] == "unknown"
