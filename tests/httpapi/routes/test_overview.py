"""GET /v1/overview and GET /v1/forecast."""

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from horae_sdk import AsyncClient
from httpapi.middleware.authorization import Access
from node.service import overview
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.fixtures import serve
from tests.support.httpapi.overview import add_activity


@pytest.mark.slow
async def test_the_overview_covers_all_teams_or_one(client: AsyncClient, backend: Backend) -> None:
    await add_activity(backend)
    found = await client.overview()
    assert (found["jobs"]["total"], found["jobs"]["failing"], found["running"], found["queued"]) == (4, 1, 1, 1)
    assert [(job["name"], job["last_error"]["detail"]) for job in found["unhealthy_jobs"]] == [("broken", "HTTP 503")]
    assert [run["job_name"] for run in found["running_runs"]] == ["slow"]
    assert (found["total"]["succeeded"], found["total"]["dead"], found["cluster"]["quorum"]) == (1, 1, True)
    assert found["dead"] == 1
    assert found["total"]["start_delay_p50_ms"] == 4
    assert (len(found["intervals"]), found["intervals"][0]["succeeded"]) == (61, None)

    blue = await client.overview(team="blue", period="24h")
    assert (blue["jobs"]["total"], blue["unhealthy_jobs"], blue["running"], blue["queued"]) == (1, [], 0, 0)
    assert (blue["total"]["succeeded"], blue["total"]["dead"], blue["step_s"]) == (1, 0, 900)
    assert blue["dead"] == 0


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/v1/overview", "/v1/forecast"])
async def test_a_team_token_gets_only_its_team(backend: Backend, path: str) -> None:
    async with serve(backend, access=Access(requires_tokens=True)) as api:
        await add_activity(backend)
        own: Any = await (await api.get(path, headers=await backend.auth("viewer", "blue"))).json()
        filtered: Any = await (await api.get(f"{path}?team=blue", headers=await backend.auth())).json()
    assert own.pop("cluster", {}).get("keys") is None
    filtered.pop("cluster", None)
    assert own == filtered


async def test_running_runs_are_counted_up_to_a_limit(
    client: AsyncClient, backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(overview, "RUNNING_LOADED_MAX", 2)
    job_id = await backend.create_job(overlap_policy="allow")
    for _ in range(3):
        backend.start(backend.fire(job_id))
    found = await client.overview()
    assert (found["running"], found["has_more_running"]) == (2, True)


@pytest.mark.slow
async def test_a_local_read_needs_no_quorum(api: TestClient, backend: Backend) -> None:
    await add_activity(backend)
    assert (await api.get("/v1/overview")).status == 200
    backend.lose_quorum()
    assert (await api.get("/v1/overview")).status == 503
    found = await (await api.get("/v1/overview?consistency=local")).json()
    assert (found["jobs"]["failing"], found["cluster"]["quorum"]) == (1, False)


async def test_a_peak_leads_to_its_jobs(client: AsyncClient, api: TestClient, backend: Backend) -> None:
    assert (await client.forecast())["peak_24h"] is None
    for name, schedule in (("hourly", "7 * * * *"), ("a", "7 3 * * *"), ("b", "7 3 * * *"), ("other", "8 3 * * *")):
        await backend.create_job(name=name, schedule=schedule, tz="UTC")
    found = await client.forecast()
    assert (found["peak_24h"]["at"][11:16], found["peak_24h"]["runs"], found["is_estimate"]) == ("03:07", 3, False)
    assert (found["peak_1h"]["at"][14:16], sum(found["runs"])) == ("07", 27)
    listed = await (await api.get("/v1/upcoming", params={"from": found["peak_24h"]["at"], "within": "1m"})).json()
    assert sorted(item["name"] for item in listed["items"]) == ["a", "b", "hourly"]
