"""Upcoming ticks: GET /v1/upcoming."""

from __future__ import annotations

import pytest
from aiohttp.test_utils import TestClient

NOOP = {"schedule": "@every 600s", "target": {"type": "noop"}}


async def test_upcoming_ticks_are_listed(api: TestClient) -> None:
    made = await (await api.post("/v1/jobs", json=NOOP | {"name": "a", "team": "red"})).json()
    answer = await api.get("/v1/upcoming?within=15m&team=red")
    assert answer.status == 200
    first = (await answer.json())["items"][0]
    assert first == {
        "at": made["next_run_at"],
        "due_at": made["next_run_at"],
        "job_id": made["job_id"],
        "name": "a",
        "team": "red",
        "run_id": None,
        "state": None,
        "attempt": None,
    }
    assert "Horae-Applied-Index" in answer.headers


@pytest.mark.parametrize("within", ["0", "8d", "1w", "-1", "h"])
async def test_invalid_window_is_rejected(api: TestClient, within: str) -> None:
    answer = await api.get(f"/v1/upcoming?within={within}")
    assert answer.status == 400
    assert (await answer.json())["errors"][0] == {
        "path": "within",
        "message": "must be from 1s to 7d: seconds, or a number with s, m, h or d",
    }


@pytest.mark.parametrize(("within", "count"), [("1200", 2), ("1200s", 2), ("20m", 2), ("1h", 6), ("", 6)])
async def test_window_limits_the_ticks(api: TestClient, within: str, count: int) -> None:
    await api.post("/v1/jobs", json=NOOP | {"name": "a"})
    answer = await api.get(f"/v1/upcoming?within={within}" if within else "/v1/upcoming")
    assert len((await answer.json())["items"]) == count
