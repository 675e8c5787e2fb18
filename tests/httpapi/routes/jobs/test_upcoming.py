"""Upcoming ticks: GET /v1/upcoming."""

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from tests.support.httpapi.problems import assert_field_error

NOOP = {"schedule": "@every 600s", "target": {"type": "noop"}}


async def test_upcoming_ticks_are_listed(api: TestClient) -> None:
    created = await (await api.post("/v1/jobs", json=NOOP | {"name": "a", "team": "red"})).json()
    response = await api.get("/v1/upcoming?within=15m&team=red")
    assert response.status == 200
    first = (await response.json())["items"][0]
    assert first == {
        "at": created["next_run_at"],
        "due_at": created["next_run_at"],
        "job_id": created["job_id"],
        "name": "a",
        "team": "red",
        "run_id": None,
        "state": None,
        "attempt": None,
    }
    assert "Horae-Applied-Index" in response.headers


@pytest.mark.slow
@pytest.mark.parametrize("within", ["0", "8d", "1w1s", "-1", "h"])
async def test_invalid_window_is_rejected(empty_api: ClientSession, within: str) -> None:
    response = await empty_api.get(f"/v1/upcoming?within={within}")
    assert response.status == 400
    assert_field_error(await response.json(), "within", "1s", "7d")


@pytest.mark.slow
@pytest.mark.parametrize(("within", "count"), [("1200", 2), ("1200s", 2), ("20m", 2), ("1h", 6), ("", 6)])
async def test_window_limits_the_ticks(api: TestClient, within: str, count: int) -> None:
    await api.post("/v1/jobs", json=NOOP | {"name": "a"})
    response = await api.get(f"/v1/upcoming?within={within}" if within else "/v1/upcoming")
    assert len((await response.json())["items"]) == count
