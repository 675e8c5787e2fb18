"""GET /v1/jobs/{job_id}/explain."""

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from node.base.clock import instant
from tests.support.httpapi.backend import NOW_MS, TICK_MS, Backend


async def explain(api: TestClient, job_id: str, **query: str) -> dict[str, Any]:
    response = await api.get(f"/v1/jobs/{job_id}/explain", params=query)
    assert response.status == 200, await response.text()
    return await response.json()


@pytest.mark.slow
async def test_archived_and_expired_ticks(api: TestClient, backend: Backend) -> None:
    job = await backend.create_job(max_retries=0, keep_days=1)
    dead = backend.exhaust(backend.fire(job))
    backend.finish(backend.fire(job))
    backend.archive([dead])
    archived = await explain(api, job, at=instant(NOW_MS + TICK_MS))
    assert (archived["run_id"], archived["findings"][0]["code"]) == (dead, "attempt_failed")
    for _ in range(40):  # A lone node moves the cluster clock only after several renewals.
        backend.set_time(NOW_MS + 2 * 86_400_000)
    expired = await explain(api, job, at=instant(NOW_MS + TICK_MS))
    assert (expired["run_id"], expired["findings"][0]["code"]) == (None, "history_expired")


async def test_tick_beyond_keep_runs(api: TestClient, backend: Backend) -> None:
    job = await backend.create_job(keep_runs=1)
    backend.archive([backend.finish(backend.fire(job)) for _ in range(3)])
    (finding,) = (await explain(api, job, at=instant(NOW_MS + TICK_MS)))["findings"]
    assert finding["code"] == "history_expired" and finding["commands"][0].endswith("--keep-runs 2")


async def test_local_read_works_without_a_quorum(api: TestClient, backend: Backend) -> None:
    job = await backend.create_job()
    run = backend.fire(job)
    await explain(api, job)  # A node serves local reads only after it has caught up once.
    backend.lose_quorum()
    assert (await api.get(f"/v1/jobs/{job}/explain")).status == 503
    for question in ({}, {"run_id": run}, {"at": instant(NOW_MS + TICK_MS)}):
        assert (await explain(api, job, consistency="local", **question))["run_id"] == run


async def test_team_token_cannot_ask_about_another_teams_run(api: TestClient, backend: Backend) -> None:
    own, other = await backend.create_job(team="red"), backend.fire(await backend.create_job(team="blue"))
    headers = await backend.auth("viewer", "red")
    for query, status in (({}, 200), ({"run_id": other}, 404), ({"run_id": other, "at": instant(NOW_MS)}, 400)):
        assert (await api.get(f"/v1/jobs/{own}/explain", params=query, headers=headers)).status == status


async def test_paused_group_is_named_once_before_and_after_the_first_tick(api: TestClient, backend: Backend) -> None:
    await api.put("/v1/groups/db", json={"paused": True})
    job = await backend.create_job(group="db")
    for _ in range(2):
        found = await explain(api, job)
        assert found["severity"] != "ok"
        assert [finding["code"] for finding in found["findings"]].count("group_paused") == 1
        backend.fire(job)
