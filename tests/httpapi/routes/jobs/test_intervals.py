"""`interval_mode`: new jobs count from their start, and jobs with `epoch` keep their ticks."""

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from tests.support.httpapi.fixtures import send

TIMES = {"schedule": "@every 14d", "starts_at": "2027-01-05T18:00:00", "tz": "Europe/Berlin"}
JOB: dict[str, Any] = {"name": "payroll", "target": {"type": "noop"}} | TIMES
PATH = "/v1/jobs/payroll"
ANCHORED, EPOCH = ("anchored", "2027-01-05T17:00:00.000Z"), ("epoch", "2027-01-14T00:00:00.000Z")


def timing(job: dict[str, Any]) -> tuple[str | None, str]:
    return job["interval_mode"], job["next_run_at"]


async def test_new_job_and_its_previews_start_at_the_anchor(api: TestClient) -> None:
    job = await send(api, "PUT", PATH, JOB, status=201)
    assert timing(job) == ANCHORED
    for query in (TIMES, {"job_id": job["job_id"]}):
        preview = await (await api.get("/v1/schedules:preview", params=query)).json()
        assert preview["ticks"][::6] == [ANCHORED[1], "2027-03-30T16:00:00.000Z"]
    assert (await api.get("/v1/schedules:preview", params=TIMES | {"starts_at": "soon"})).status == 422


async def test_backfill_counts_from_a_past_anchor(api: TestClient) -> None:
    await send(api, "PUT", PATH, JOB | {"starts_at": "2026-10-06T18:00:00"}, status=201)
    span = {"from": "2026-01-01T00:00:00Z", "to": "2026-11-10T00:00:00Z", "dry_run": True}
    plan = await send(api, "POST", f"{PATH}:backfill", span)
    assert (plan["count"], plan["last_at"]) == (3, "2026-11-03T17:00:00.000Z")


@pytest.mark.slow
async def test_epoch_job_keeps_its_ticks_until_they_are_changed(api: TestClient) -> None:
    await send(api, "POST", "/v1/jobs", JOB | {"interval_mode": "epoch"}, status=201)
    job = await send(api, "GET", PATH)
    assert timing(job) == EPOCH
    for body in (job, JOB):
        assert (await send(api, "PUT", PATH, body))["version"] == 1
    assert timing(await send(api, "PATCH", PATH, {"timeout_s": 5})) == EPOCH
    assert timing(await send(api, "PUT", PATH, JOB | {"ends_at": "2030-01-01T00:00:00"})) == EPOCH
    assert timing(await send(api, "PUT", PATH, JOB | {"schedule": "@every 2w"})) == ANCHORED
    assert timing(await send(api, "PATCH", PATH, {"interval_mode": "epoch"})) == EPOCH


async def test_mode_is_null_until_it_matters(api: TestClient) -> None:
    job = await send(api, "PUT", PATH, JOB | {"schedule": "@every 2h", "starts_at": None}, status=201)
    assert job["interval_mode"] is None
    assert timing(await send(api, "PATCH", PATH, {"starts_at": JOB["starts_at"]})) == ANCHORED
    assert (await send(api, "PATCH", PATH, {"schedule": "@daily"}))["interval_mode"] is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "status"),
    [
        ({}, 422),
        ({"schedule": ["@every 90s", "@every 1d"]}, 422),
        ({"starts_at": "2027-03-28T02:00:00"}, 422),
        ({"starts_at": "2027-03-28T03:00:00"}, 201),
        ({"starts_at": "2027-03-28T02:30:00+01:00"}, 201),
        ({"starts_at": "2027-10-31T02:30:00"}, 201),
        ({"schedule": "@every 24h"}, 201),
        ({"schedule": "30 2 * * *"}, 201),
        ({"interval_mode": "epoch"}, 201),
    ],
)
async def test_days_cannot_start_at_a_skipped_local_time(api: TestClient, change: Any, status: int) -> None:
    response = await send(api, "PUT", PATH, JOB | {"starts_at": "2027-03-28T02:30:00"} | change, status=status)
    assert [error["path"] for error in response.get("errors", ())] == ["starts_at"] * (status == 422)
