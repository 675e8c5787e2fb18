"""The calendar endpoints."""

from typing import Any

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from horae_sdk import AsyncClient, Refused
from tests.support.httpapi.backend import JOB
from tests.support.httpapi.fixtures import create_job

DAYS = {"days": ["2026-12-31/2027-01-01", "2026-12-25"], "tz": "Europe/Berlin"}


async def put(api: TestClient, name: str = "x", **changes: Any) -> dict[str, Any]:
    response = await api.put(f"/v1/calendars/{name}", json=DAYS | changes)
    assert response.status == 200, await response.text()
    body: dict[str, Any] = await response.json()
    return body


async def test_calendar_is_stored_and_returned(api: TestClient) -> None:
    response = await api.put("/v1/calendars/x", json=DAYS, headers={"If-Match": '"0"'})
    body = await response.json()
    assert (response.status, response.headers["ETag"]) == (200, '"1"')
    assert body == {
        "name": "x",
        "tz": "Europe/Berlin",
        "days": ["2026-12-25", "2026-12-31/2027-01-01"],
        "version": 1,
        "updated_at": "2026-11-30T01:00:00.000Z",
    }
    fetched = await api.get("/v1/calendars/x")
    assert (await fetched.json(), fetched.headers["ETag"]) == (body, '"1"')
    assert (await api.put("/v1/calendars/x", json=DAYS, headers={"If-Match": '"0"'})).status == 412
    assert (await put(api, days=[]))["version"] == 2


async def test_calendar_cannot_be_deleted_while_a_job_uses_it(api: TestClient) -> None:
    await put(api)
    job_id = (await create_job(api, exclude_calendars=["x"]))["job_id"]
    assert (await (await api.get(f"/v1/jobs/{job_id}")).json())["exclude_calendars"] == ["x"]
    refused = await api.delete("/v1/calendars/x")
    assert refused.status == 409 and "Job default/" in (await refused.json())["detail"]
    assert (await api.patch(f"/v1/jobs/{job_id}", json={"exclude_calendars": None})).status == 200
    assert (await api.delete("/v1/calendars/x", headers={"If-Match": '"7"'})).status == 412
    assert (await api.delete("/v1/calendars/x")).status == 204
    for method in ("GET", "DELETE"):
        for name in ("x", "y" * 300):
            assert (await api.request(method, f"/v1/calendars/{name}")).status == 404


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "path"),
    [
        ({}, "days"),
        ({"days": ["soon"]}, "days[0]"),
        ({"days": [], "tz": "Mars"}, "tz"),
        ({"days": [], "zone": "UTC"}, "zone"),
    ],
)
async def test_invalid_calendar_is_rejected(empty_api: ClientSession, body: dict[str, Any], path: str) -> None:
    response = await empty_api.put("/v1/calendars/x", json=body)
    assert (response.status, [error["path"] for error in (await response.json())["errors"]]) == (422, [path])


async def test_job_with_an_unknown_calendar_is_rejected(api: TestClient) -> None:
    response = await api.post("/v1/jobs", json=JOB | {"exclude_calendars": ["x"]})
    assert (response.status, (await response.json())["errors"][0]["path"]) == (422, "exclude_calendars")


async def test_client_manages_calendars(api: TestClient) -> None:
    async with AsyncClient(str(api.make_url("/")), retry_s=0) as client:
        created = await client.put_calendar("x", ["2026-12-25"], tz="UTC", version=0)
        assert await client.calendar("x") == created
        assert [item["name"] async for item in client.all_calendars()] == ["x"]
        with pytest.raises(Refused):
            await client.delete_calendar("x", version=9)
        await client.delete_calendar("x", version=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("query", "names"),
    [("", ["a", "b"]), ("&team=red", ["a"]), ("&sort=-name", ["b", "a"]), ("%00" + "\u20ac" * 100, [])],
)
async def test_jobs_are_listed_by_calendar(api: TestClient, query: str, names: list[str]) -> None:
    await put(api, "x")
    await put(api, "xy")
    for name, team, calendars in (("a", "red", ["x"]), ("b", "blue", ["xy", "x"]), ("c", "red", ["xy"])):
        await create_job(api, name=name, team=team, exclude_calendars=calendars)
    found = await (await api.get(f"/v1/jobs?calendar=x{query}")).json()
    assert [job["name"] for job in found["items"]] == names
