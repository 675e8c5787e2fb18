"""The backfill endpoints."""

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from horae_sdk import AsyncClient, Refused
from tests.support.httpapi.fixtures import create_job

RANGE = {"from": "2026-11-29T00:00:00Z", "to": "2026-11-29T01:00:00+00:00"}


async def start(api: TestClient, job_id: str, *, key: str | None = None, **changes: Any) -> dict[str, Any]:
    headers = {} if key is None else {"Idempotency-Key": key}
    response = await api.post(f"/v1/jobs/{job_id}:backfill", json=RANGE | changes, headers=headers)
    assert response.status == 201, await response.text()
    body: dict[str, Any] = await response.json()
    return body


async def test_dry_run_reports_the_ticks_and_changes_nothing(api: TestClient) -> None:
    job_id = (await create_job(api, schedule="@every 600s"))["job_id"]
    response = await api.post(f"/v1/jobs/{job_id}:backfill", json=RANGE | {"dry_run": True})
    assert response.status == 200
    assert await response.json() == {
        "count": 6,
        "first_at": "2026-11-29T00:00:00.000Z",
        "last_at": "2026-11-29T00:50:00.000Z",
    }
    nothing = {"from": "2026-11-29T00:00:01Z", "to": "2026-11-29T00:10:00Z", "dry_run": True}
    response = await api.post(f"/v1/jobs/{job_id}:backfill", json=nothing)
    assert await response.json() == {"count": 0, "first_at": None, "last_at": None}
    assert (await (await api.get(f"/v1/jobs/{job_id}/backfills")).json())["items"] == []


@pytest.mark.slow
async def test_backfill_is_started_listed_and_cancelled(api: TestClient) -> None:
    job_id = (await create_job(api))["job_id"]
    first = await start(api, job_id, key="k", args={"a": 1})
    assert first["state"] == "running" and first["from"] == first["next_at"] == "2026-11-29T00:00:00.000Z"
    assert (first["to"], first["made"], first["outstanding"], first["finished_at"]) == (
        "2026-11-29T01:00:00.000Z",
        0,
        0,
        None,
    )
    assert await start(api, job_id, key="k", args={"a": 1}) == first
    other = await api.post(f"/v1/jobs/{job_id}:backfill", json=RANGE, headers={"Idempotency-Key": "k"})
    assert other.status == 409
    second = await start(api, job_id, overlap_policy="replace")
    assert (first["overlap_policy"], second["overlap_policy"]) == (None, "replace")
    page = await (await api.get(f"/v1/jobs/{job_id}/backfills?limit=1")).json()
    rest = await (await api.get(f"/v1/jobs/{job_id}/backfills", params={"cursor": page["next_cursor"]})).json()
    assert {item["backfill_id"] for item in (*page["items"], *rest["items"])} == {
        first["backfill_id"],
        second["backfill_id"],
    }
    path = f"/v1/backfills/{first['backfill_id']}:cancel"
    response = await api.post(path, json={"reason": "enough"})
    body = await response.json()
    assert (response.status, body["state"], body["reason"]) == (200, "cancelled", "enough")
    assert body["finished_at"] == "2026-11-30T01:00:00.000Z"
    assert await (await api.post(path)).json() == body
    assert (await api.post("/v1/backfills/nothing:cancel")).status == 404
    assert (await api.post(path, json={"reason": "x" * 501})).status == 422


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "path"),
    [
        ({"from": "yesterday"}, "from"),
        ({"to": "2026-11-29T01:00:00"}, "to"),
        ({"to": "2026-11-29T00:00:00Z"}, "to"),
        ({"to": "2026-11-30T01:00:00.001Z"}, "to"),
        ({"overlap_policy": "any"}, "overlap_policy"),
        ({"until": "x"}, "until"),
    ],
)
async def test_invalid_backfill_is_rejected(api: TestClient, changes: dict[str, Any], path: str) -> None:
    job_id = (await create_job(api))["job_id"]
    for dry_run in (True, False):
        response = await api.post(f"/v1/jobs/{job_id}:backfill", json=RANGE | changes | {"dry_run": dry_run})
        assert (response.status, [error["path"] for error in (await response.json())["errors"]]) == (422, [path])
    assert (await api.post("/v1/jobs/nothing:backfill", json=RANGE)).status == 404
    assert (await api.get("/v1/jobs/nothing/backfills")).status == 404


async def test_client_manages_backfills(api: TestClient) -> None:
    job_id = (await create_job(api))["job_id"]
    async with AsyncClient(str(api.make_url("/")), retry_s=0) as client:
        times = {"from_": RANGE["from"], "to": RANGE["to"]}
        assert (await client.plan_backfill(job_id, **times))["count"] == 720
        created = await client.backfill_job(job_id, **times, args=[1])
        assert (await client.backfills(job_id, limit=5))["items"] == [created]
        assert (await client.cancel_backfill(created["backfill_id"]))["state"] == "cancelled"
        with pytest.raises(Refused):
            await client.cancel_backfill("nothing")
