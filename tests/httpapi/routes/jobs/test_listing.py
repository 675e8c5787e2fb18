"""GET /v1/jobs: filters, sort orders and cursors."""

from typing import Any

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from tests.support.httpapi.problems import assert_field_error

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
    ids = {}
    for changes in JOBS:
        response = await api.post("/v1/jobs", json=NOOP | changes)
        assert response.status == 201, await response.text()
        ids[changes["name"]] = (await response.json())["job_id"]
    return ids


async def names(api: TestClient, query: str) -> list[str]:
    response = await api.get(f"/v1/jobs?{query}")
    assert response.status == 200, await response.text()
    return [job["name"] for job in (await response.json())["items"]]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("team=red", {"Nightly report", "hourly"}),
        ("team=nobody", set()),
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
    assert await names(api, "sort=name") == ["beat", "daily report", "hourly", "Nightly report"]
    assert await names(api, "sort=-name&team=red") == ["Nightly report", "hourly"]
    assert await names(api, "sort=name&q=report") == ["daily report", "Nightly report"]


async def test_jobs_are_filtered_by_name_prefix(api: TestClient, jobs: dict[str, str]) -> None:
    assert await names(api, "prefix=NIGHT") == ["Nightly report"]
    assert await names(api, "prefix=report") == await names(api, "prefix=night&team=blue") == []


async def test_sorting_by_next_run_puts_jobs_without_one_last(api: TestClient, jobs: dict[str, str]) -> None:
    await api.post(f"/v1/jobs/{jobs['beat']}:pause")
    assert await names(api, "sort=next_run_at") == ["Nightly report", "hourly", "daily report", "beat"]
    assert await names(api, "sort=next_run_at&team=blue") == ["daily report", "beat"]


@pytest.mark.slow
@pytest.mark.parametrize("sort", ["", "sort=name&", "sort=next_run_at&"])
async def test_pages_list_each_job_once_despite_deletions(api: TestClient, jobs: dict[str, str], sort: str) -> None:
    await api.post(f"/v1/jobs/{jobs['hourly']}:pause")
    whole = await names(api, sort)
    fetched: list[str] = []
    cursor = ""
    while True:
        response = await api.get(f"/v1/jobs?{sort}limit=1{cursor}")
        page = await response.json()
        fetched += [job["name"] for job in page["items"]]
        if fetched == whole[:2]:  # Delete the job that the cursor points at.
            await api.delete(f"/v1/jobs/{jobs[whole[1]]}")
        if page["next_cursor"] is None:
            break
        cursor = f"&cursor={page['next_cursor']}"
    assert fetched == whole


@pytest.mark.slow
async def test_cursor_of_another_sort_order_is_rejected(api: TestClient) -> None:
    for changes in JOBS:
        await api.post("/v1/jobs", json=NOOP | changes)
    page = await (await api.get("/v1/jobs?sort=name&limit=1")).json()
    response = await api.get(f"/v1/jobs?limit=1&cursor={page['next_cursor']}")
    assert response.status == 400
    assert (await response.json())["errors"][0]["path"] == "cursor"


@pytest.mark.parametrize(
    ("query", "path", "values"),
    [
        ("sort=nmae", "sort", ("next_run_at", '"name"')),
        ("state=pausd", "state", ("active", "quarantined", '"paused"')),
        ("target=htttp", "target", ("container", "command", "noop", '"http"')),
        ("label==prod", "label", ("NAME=VALUE",)),
        ("lable=env", "lable", ('"label"',)),
    ],
)
async def test_invalid_filter_names_the_parameter_and_suggests_a_value(
    empty_api: ClientSession, query: str, path: str, values: tuple[str, ...]
) -> None:
    response = await empty_api.get(f"/v1/jobs?{query}")
    assert response.status == 400
    assert_field_error(await response.json(), path, *values)
