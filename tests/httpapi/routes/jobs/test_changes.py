"""Replacing, patching, pausing and resuming a job."""

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from httpapi.formats.job_definition import merge
from httpapi.routes.jobs import PATCH_TRIES_MAX
from node.interface.errors import PreconditionFailed
from node.interface.jobs import JobChanged
from statemachine.model.job_spec import JobRequest
from tests.support.httpapi.backend import JOB, Backend
from tests.support.httpapi.fixtures import EXAMPLE_JOB, create_job


async def get_job(api: TestClient, job_id: str) -> dict[str, Any]:
    body: dict[str, Any] = await (await api.get(f"/v1/jobs/{job_id}")).json()
    return body


@pytest.mark.slow
async def test_put_replaces_the_whole_definition(api: TestClient) -> None:
    job_id = (await create_job(api, labels={"a": "b"}))["job_id"]
    response = await api.put(f"/v1/jobs/{job_id}", json=JOB | {"args": 1}, headers={"If-Match": '"1"'})
    body = await response.json()
    assert (response.status, response.headers["ETag"]) == (200, '"2"')
    assert (body["args"], body["labels"], body["version"], body["effective"]) == (1, {}, 2, True)
    del body["effective"]
    assert body == await get_job(api, job_id)
    again = await api.put(f"/v1/jobs/{job_id}", json=JOB | {"args": 1})
    assert (again.status, again.headers["ETag"]) == (200, '"2"'), "an identical definition keeps the version"
    stale = await api.put(f"/v1/jobs/{job_id}", json=JOB, headers={"If-Match": '"1"'})
    assert stale.status == 412


async def test_definition_from_get_can_be_put_back_unchanged(api: TestClient) -> None:
    created = await (await api.post("/v1/jobs", json=EXAMPLE_JOB)).json()
    body = await get_job(api, created["job_id"])
    names = set(JobRequest.__struct_fields__) - {"idempotency_key"}
    spec = {name: value for name, value in body.items() if name in names and value is not None}
    response = await api.put(f"/v1/jobs/{created['job_id']}", json=spec)
    assert (response.status, response.headers["ETag"]) == (200, '"1"')


async def test_put_is_validated_like_a_create(api: TestClient) -> None:
    job_id = (await create_job(api))["job_id"]
    await create_job(api, name="other")
    for body, status, path in (
        (JOB | {"nmae": "x"}, 422, "nmae"),
        (JOB | {"team": "red"}, 422, "team"),
        (JOB | {"idempotency_key": "k"}, 422, "idempotency_key"),
        (JOB | {"priority": 11}, 422, "priority"),
        (JOB | {"name": "other"}, 409, "name"),
    ):
        response = await api.put(f"/v1/jobs/{job_id}", json=body)
        problem = await response.json()
        assert (response.status, [error["path"] for error in problem["errors"]]) == (status, [path])
        assert problem["outcome"] == "definite"
    assert (await api.put("/v1/jobs/01JDAAAAAAAAAAAAAAAAAAAAAA", json=JOB)).status == 404


@pytest.mark.slow
async def test_patch_sets_and_resets_fields(api: TestClient) -> None:
    created = await (await api.post("/v1/jobs", json=EXAMPLE_JOB)).json()
    path = f"/v1/jobs/{created['job_id']}"
    patch = {"timeout_s": 5, "max_retries": None, "target": {"headers": {"X-Env": None, "X-B": "c"}}, "args": {"x": 1}}
    response = await api.patch(path, json=patch, headers={"Content-Type": "application/merge-patch+json"})
    body = await response.json()
    assert response.status == 200, body
    assert (body["timeout_s"], body["max_retries"], body["tz"]) == (5, 3, "Europe/Berlin")
    assert body["target"]["headers"] == {"X-B": "c"}
    assert body["args"] == {"kind": "daily", "x": 1}
    assert (body["version"], body["effective"]) == (2, True)
    assert (await api.patch(path, json={"timeout_s": 6}, headers={"If-Match": '"1"'})).status == 412
    assert (await api.patch(path, json={"timeout_s": 6}, headers={"If-Match": '"2"'})).status == 200


async def test_patch_can_change_the_target_type(api: TestClient) -> None:
    created = await (await api.post("/v1/jobs", json=EXAMPLE_JOB)).json()
    response = await api.patch(f"/v1/jobs/{created['job_id']}", json={"target": {"type": "noop"}})
    assert (response.status, (await response.json())["target"]) == (200, {"type": "noop"})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("patch", "path"),
    [([], ""), ({"nmae": "x"}, "nmae"), ({"name": None}, "name"), ({"idempotency_key": "k"}, "idempotency_key")],
)
async def test_invalid_patch_is_rejected(api: TestClient, patch: Any, path: str) -> None:
    job_id = (await create_job(api))["job_id"]
    response = await api.patch(f"/v1/jobs/{job_id}", json=patch)
    assert response.status == 422
    assert [error["path"] for error in (await response.json())["errors"]] == [path]
    assert (await get_job(api, job_id))["version"] == 1


async def test_patch_without_a_version_is_retried_after_a_concurrent_change(backend: Backend, api: TestClient) -> None:
    conflicts = 0

    async def conflicting(put: Any, *args: Any, **options: Any) -> JobChanged:
        nonlocal conflicts
        if conflicts:
            conflicts -= 1
            raise PreconditionFailed
        return await put(*args, **options)

    backend.intercept("jobs.put", conflicting)
    path = f"/v1/jobs/{(await create_job(api))['job_id']}"
    for count, status in ((1, 200), (PATCH_TRIES_MAX, 503)):
        conflicts = count
        assert (await api.patch(path, json={"args": count})).status == status
    conflicts = 1
    assert (await api.patch(path, json={"args": 7}, headers={"If-Match": '"2"'})).status == 412


def test_merge_patch_follows_rfc_7396() -> None:
    """Check the examples from appendix A whose patch is an object."""
    for target, patch, result in (
        ({"a": "b"}, {"a": "c"}, {"a": "c"}),
        ({"a": "b"}, {"b": "c"}, {"a": "b", "b": "c"}),
        ({"a": "b"}, {"a": None}, {}),
        ({"a": "b", "b": "c"}, {"a": None}, {"b": "c"}),
        ({"a": ["b"]}, {"a": "c"}, {"a": "c"}),
        ({"a": "c"}, {"a": ["b"]}, {"a": ["b"]}),
        ({"a": {"b": "c"}}, {"a": {"b": "d", "c": None}}, {"a": {"b": "d"}}),
        ({"a": [{"b": "c"}]}, {"a": [1]}, {"a": [1]}),
        ({"e": None}, {"a": 1}, {"e": None, "a": 1}),
        ([1, 2], {"a": "b", "c": None}, {"a": "b"}),
        ({}, {"a": {"bb": {"ccc": None}}}, {"a": {"bb": {}}}),
    ):
        assert merge(target, patch) == result


@pytest.mark.slow
async def test_job_is_paused_and_resumed(api: TestClient) -> None:
    created = await create_job(api)
    path = f"/v1/jobs/{created['job_id']}"
    before = await get_job(api, created["job_id"])
    assert (before["state"], before["paused_at"], before["pause_reason"]) == ("active", None, None)
    response = await api.post(f"{path}:pause", json={"reason": "flood"})
    body = await response.json()
    assert (response.status, response.headers["ETag"], body["effective"]) == (200, '"2"', True)
    assert (body["state"], body["paused_at"], body["pause_reason"]) == ("paused", "2026-11-30T01:00:00.000Z", "flood")
    assert body["next_run_at"] is None
    again = await (await api.post(f"{path}:pause")).json()
    assert again == body, "pausing twice changes nothing"
    resumed = await (await api.post(f"{path}:resume", json={"from": "paused_at"})).json()
    assert (resumed["state"], resumed["next_run_at"]) == ("active", created["next_run_at"])
    assert (await (await api.post(f"{path}:resume")).json())["version"] == resumed["version"] == 3


async def test_update_keeps_a_job_paused(api: TestClient) -> None:
    path = f"/v1/jobs/{(await create_job(api))['job_id']}"
    await api.post(f"{path}:pause", json={"reason": "x"})
    body = await (await api.patch(path, json={"args": 1})).json()
    assert (body["state"], body["pause_reason"], body["next_run_at"]) == ("paused", "x", None)


@pytest.mark.slow
async def test_pause_with_the_same_key_is_applied_once(api: TestClient) -> None:
    path, key = f"/v1/jobs/{(await create_job(api))['job_id']}", {"Idempotency-Key": "k"}
    await api.post(f"{path}:pause", headers=key)
    await api.post(f"{path}:resume")
    late = await api.post(f"{path}:pause", headers=key)
    assert (late.status, (await late.json())["state"]) == (200, "active")
    assert (await api.post(f"{path}:pause", json={"reason": "other"}, headers=key)).status == 409


@pytest.mark.slow
@pytest.mark.parametrize(
    ("verb", "body", "path"),
    [
        (":pause", {"reason": "x" * 501}, "reason"),
        (":pause", {"reason": "a\nb"}, "reason"),
        (":pause", {"why": "x"}, "why"),
        (":resume", {"from": "then"}, "from"),
        (":resume", {"since": "now"}, "since"),
    ],
)
async def test_invalid_pause_or_resume_is_rejected(api: TestClient, verb: str, body: dict[str, str], path: str) -> None:
    job = f"/v1/jobs/{(await create_job(api))['job_id']}"
    response = await api.post(job + verb, json=body)
    assert (response.status, [error["path"] for error in (await response.json())["errors"]]) == (422, [path])
    stale = await api.post(job + verb, headers={"If-Match": '"9"'})
    assert (stale.status, (await api.post("/v1/jobs/nothing" + verb)).status) == (412, 404)


async def test_change_is_not_effective_while_an_old_claim_is_held(backend: Backend, api: TestClient) -> None:
    job_id = await backend.create_job()
    backend.claim(backend.fire(job_id))
    path = f"/v1/jobs/{job_id}"
    assert (await (await api.put(path, json=JOB | {"args": 1})).json())["effective"] is False
    assert (await (await api.post(f"{path}:pause")).json())["effective"] is False
    assert (await (await api.delete(path)).json())["effective"] is False
