"""The concurrency group endpoints."""

import asyncio
from typing import Any

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from node.policy.resources import GroupRequest
from tests.support.httpapi.backend import Backend

PATH = "/v1/groups/mail"


async def put(api: TestClient, **body: Any) -> Any:
    return await (await api.put(PATH, json=body)).json()


async def test_put_replaces_the_limits_and_keeps_a_pause(api: TestClient) -> None:
    created = await put(api, max_concurrent=2, max_per_s=0.5)
    paused = await (await api.post(f"{PATH}:pause")).json()
    assert paused == created | {"paused": True, "version": 2}
    changed = paused | {"max_concurrent": 3, "max_per_s": None, "version": 3}
    assert [await put(api, max_concurrent=3), await put(api, max_concurrent=3)] == [changed, changed]
    assert await put(api, max_concurrent=3, paused=False) == changed | {"paused": False, "version": 4}


@pytest.mark.parametrize("step", [1, -1])
async def test_a_concurrent_pause_and_new_limit_both_apply(backend: Backend, step: int) -> None:
    groups = backend.service.groups
    await groups.put("mail", GroupRequest(max_concurrent=1))
    changes = [groups.set_paused("mail", paused=True), groups.put("mail", GroupRequest(max_concurrent=2))]
    await asyncio.gather(*changes[::step])
    group, _ = await groups.get("mail")
    assert (group.paused, group.max_concurrent) == (True, 2)


async def test_runs_are_counted_and_keep_the_group_from_being_deleted(api: TestClient, backend: Backend) -> None:
    await put(api, paused=True)
    job_id = await backend.create_job(group="mail")
    await api.post(f"/v1/jobs/{job_id}:run")
    group = await (await api.get(PATH)).json()
    assert (group["running"], group["waiting"]) == (0, 1)
    refused = await api.delete(PATH)
    job = await (await api.get(f"/v1/jobs/{job_id}")).json()
    assert (refused.status, f"{job['team']}/{job['name']}" in await refused.text()) == (409, True)


async def test_changes_honour_if_match(api: TestClient) -> None:
    statuses = [(await api.put(PATH, json={}, headers={"If-Match": f'"{version}"'})).status for version in (1, 0, 0, 1)]
    assert statuses == [412, 200, 412, 200]
    assert (await api.post(f"{PATH}:pause", headers={"If-Match": '"2"'})).status == 412
    assert [(await api.delete(PATH, headers={"If-Match": f'"{version}"'})).status for version in (2, 1)] == [412, 204]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["missing", "a%00b", "%C3%A9" * 60])
async def test_an_unknown_group_is_not_found(api: TestClient, name: str) -> None:
    for method, suffix in (("POST", ":pause"), ("POST", ":resume"), ("GET", ""), ("DELETE", "")):
        assert (await api.request(method, f"/v1/groups/{name}{suffix}")).status == 404


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "body", "path"),
    [
        ("a b", {}, "name"),
        ("mail", {"team": "a b"}, "team"),
        ("mail", {"max_concurrent": 0}, "max_concurrent"),
        ("mail", {"max_per_s": 0}, "max_per_s"),
        ("mail", {"max_per_s": "1m"}, "max_per_s"),  # As a duration, it would mean 60 per second.
        ("mail", {"max_per_second": 1}, "max_per_second"),
    ],
)
async def test_an_invalid_field_is_named(empty_api: ClientSession, name: str, body: Any, path: str) -> None:
    response = await empty_api.put(f"/v1/groups/{name}", json=body)
    assert (response.status, [error["path"] for error in (await response.json())["errors"]]) == (422, [path])
