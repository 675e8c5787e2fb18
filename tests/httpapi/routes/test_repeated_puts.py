"""A conditional PUT whose response was lost can be repeated, and does not conflict with itself."""

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from tests.support.httpapi.fixtures import send


@pytest.mark.parametrize(
    ("path", "body", "other"),
    [
        ("/v1/secrets/key", {"value": "correct horse"}, {"value": "battery staple"}),
        ("/v1/groups/db", {"max_concurrent": 1}, {"max_concurrent": 2}),
        ("/v1/teams/red", {"max_jobs": 5, "notify": {"url": "https://a.example/?token=s3cr3t-s3cr3t"}}, {}),
        ("/v1/calendars/days", {"days": ["2030-01-02", "2030-01-01"]}, {"days": ["2030-01-01"]}),
    ],
)
async def test_only_a_repeat_passes(api: TestClient, path: str, body: dict[str, Any], other: dict[str, Any]) -> None:
    async def put(content: dict[str, Any], version: int, *, has_key: bool = True) -> int | str:
        headers = {"If-Match": f'"{version}"'} | ({"Idempotency-Key": "k"} if has_key else {})
        response = await api.put(path, json=content, headers=headers)
        return response.headers["ETag"] if response.ok else response.status

    assert [await put(body, 0), await put(body, 0)] == ['"1"', '"1"']
    assert [await put(other, 0), await put(body, 0, has_key=False)] == [412, 412]
    assert [await put(other, 1), await put(other, 1), await put(other, 0)] == ['"2"', '"2"', 412]


async def test_removing_the_timeout_from_a_fetched_job_resets_it(api: TestClient) -> None:
    definition = {"schedule": "@every 1h", "tz": "UTC", "target": {"type": "command", "argv": ["true"]}}
    job = await send(api, "PUT", "/v1/jobs/a", definition | {"timeout_s": 60}, status=201)
    assert (await send(api, "PUT", "/v1/jobs/a", definition))["timeout_s"] == 60
    del job["timeout_s"]
    assert (await send(api, "PUT", "/v1/jobs/a", job))["timeout_s"] == 3600
