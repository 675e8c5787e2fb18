"""GET /v1/jobs: filters, sort orders and cursors."""

from __future__ import annotations

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

NOOP: dict[str, Any] = {"schedule": "@every 5s", "target": {"type": "noop"}}
HTTP = {"type": "http", "url": "https://a.example"}
JOBS: list[dict[str, Any]] = [
    {"name": "Nightly report", "team": "red", "labels": {"env": "prod", "tier": "1"}, "target": HTTP},
    {"name": "hourly", "team": "red", "labels": {"env": "test"}, "schedule": "@every 3600s"},
    {"name": "beat", "team": "blue", "labels": {"env": "prod"}},
    {"name": "daily report", "team": "blue", "schedule": "0 0 * * *", "tz": "UTC", "target": HTTP},
]


@pytest.fixture
async def jobs(api: TestClient) -> dict[str, str]:
    """Create JOBS and return their IDs by name."""
    made = {}
    for changes in JOBS:
        answer = await api.post("/v1/jobs", json=NOOP | changes)
        assert answer.status == 201, await answer.text()
        made[changes["name"]] = (await answer.json())["job_id"]
    return made


async def names(api: TestClient, query: str) -> list[str]:
    answer = await api.get(f"/v1/jobs?{query}")
    assert answer.status == 200, await answer.text()
    return [job["name"] for job in (await answer.json())["items"]]


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("team=red", {"Nightly report", "hourly"}),
        ("q=REPORT", {"Nightly report", "daily report"}),
        ("q=report&team=blue", {"daily report"}),
        ("name=beat", {"beat"}),
        ("name=bea", set()),
        ("label=env=prod", {"Nightly report", "beat"}),
        ("label=env", {"Nightly report", "hourly", "beat"}),
        ("label=env=prod&label=tier", {"Nightly report"}),
        ("target=http", {"Nightly report", "daily report"}),
        ("state=active&target=noop", {"hourly", "beat"}),
        ("state=paused", set()),
    ],
)
async def test_jobs_are_filtered(api: TestClient, jobs: dict[str, str], query: str, expected: set[str]) -> None:
    assert set(await names(api, query)) == expected


async def test_state_filter_finds_paused_jobs(api: TestClient, jobs: dict[str, str]) -> None:
    await api.post(f"/v1/jobs/{jobs['beat']}:pause")
    assert await names(api, "state=paused") == ["beat"]
    assert "beat" not in await names(api, "state=active")


async def test_jobs_are_sorted_by_name(api: TestClient, jobs: dict[str, str]) -> None:
    assert await names(api, "sort=name") == ["Nightly report", "beat", "daily report", "hourly"]
    assert await names(api, "sort=name&team=red") == ["Nightly report", "hourly"]
    assert await names(api, "sort=name&q=report") == ["Nightly report", "daily report"]


async def test_sorting_by_next_run_puts_jobs_without_one_last(api: TestClient, jobs: dict[str, str]) -> None:
    await api.post(f"/v1/jobs/{jobs['beat']}:pause")
    assert await names(api, "sort=next_run_at") == ["Nightly report", "hourly", "daily report", "beat"]
    assert await names(api, "sort=next_run_at&team=blue") == ["daily report", "beat"]


@pytest.mark.parametrize("sort", ["", "sort=name&", "sort=next_run_at&"])
async def test_pages_list_each_job_once_despite_deletions(api: TestClient, jobs: dict[str, str], sort: str) -> None:
    await api.post(f"/v1/jobs/{jobs['hourly']}:pause")
    whole = await names(api, sort)
    shown: list[str] = []
    cursor = ""
    while True:
        answer = await api.get(f"/v1/jobs?{sort}limit=1{cursor}")
        page = await answer.json()
        shown += [job["name"] for job in page["items"]]
        if shown == whole[:2]:  # what was shown goes: the place behind it is still a place
            await api.delete(f"/v1/jobs/{jobs[whole[1]]}")
        if page["next_cursor"] is None:
            break
        cursor = f"&cursor={page['next_cursor']}"
    assert shown == whole


async def test_cursor_of_another_sort_order_is_rejected(api: TestClient) -> None:
    for changes in JOBS:
        await api.post("/v1/jobs", json=NOOP | changes)
    page = await (await api.get("/v1/jobs?sort=name&limit=1")).json()
    answer = await api.get(f"/v1/jobs?limit=1&cursor={page['next_cursor']}")
    assert answer.status == 400
    assert (await answer.json())["errors"][0]["path"] == "cursor"


@pytest.mark.parametrize(
    ("query", "path", "message"),
    [
        ("sort=nmae", "sort", 'must be one of name, next_run_at; did you mean "name"?'),
        ("state=pausd", "state", 'must be one of active, paused, quarantined; did you mean "paused"?'),
        ("target=htttp", "target", 'must be one of http, container, command, noop; did you mean "http"?'),
        ("label==prod", "label", "must be NAME=VALUE, or NAME for any value"),
        ("lable=env", "lable", 'unknown parameter; did you mean "label"?'),
    ],
)
async def test_invalid_filter_names_the_parameter_and_suggests_a_value(
    api: TestClient, query: str, path: str, message: str
) -> None:
    answer = await api.get(f"/v1/jobs?{query}")
    assert answer.status == 400
    assert {"path": path, "message": message} in (await answer.json())["errors"]
