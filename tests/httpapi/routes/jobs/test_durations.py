"""Durations as text in request bodies, and `run_in`."""

import json
from typing import Any

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient, TestServer

from httpapi.formats.decode import with_durations
from node.base.clock import rfc3339
from statemachine.model.job_spec import JobRequest
from tests.support.httpapi.backend import JOB, NOW_MS, Backend
from tests.support.httpapi.fixtures import send

DAY_MS = 86_400_000
ONCE = {"name": "once", "run_in": "3d", "target": {"type": "noop"}}
NOTIFY = {"url": "https://a.example/"}


async def errors(api: TestClient, body: Any, path: str = "/v1/jobs") -> dict[str, str]:
    return {error["path"]: error["message"] for error in (await send(api, "POST", path, body, status=422))["errors"]}


@pytest.mark.slow
@pytest.mark.parametrize(("run_in", "delay_ms"), [("3d", 3 * DAY_MS), (1.5, 1500), ("90", 90_000)])
async def test_run_in_becomes_run_at(api: TestClient, run_in: Any, delay_ms: int) -> None:
    created = await send(api, "POST", "/v1/jobs", ONCE | {"run_in": run_in}, status=201)
    job = await send(api, "GET", f"/v1/jobs/{created['job_id']}")
    assert job["run_at"] == job["next_run_at"] == rfc3339(NOW_MS + delay_ms)
    assert (job["misfire_policy"], "run_in" in job) == ("run_once", False)


@pytest.mark.parametrize(("method", "path"), [("POST", "/v1/jobs"), ("PUT", "/v1/jobs/once")])
async def test_due_job_is_queued_by_its_create_but_not_by_a_dry_run(api: TestClient, method: str, path: str) -> None:
    body = ONCE | {"run_in": 0}
    await send(api, "POST", "/v1/jobs:validate", body)
    steps = [{"operation": "create_job", "body": body}, {"operation": "delete_job", "name": "once"}]
    tried = await send(api, "POST", "/v1/changes:validate", {"changes": steps})
    assert [result.get("dropped_runs", 0) for result in tried["results"]] == [0, 1]
    assert not (await send(api, "GET", "/v1/runs"))["items"]
    created = await send(api, method, path, body, status=201)
    assert (created["next_run_at"], created.get("finished", False)) == (rfc3339(NOW_MS), False)
    [run] = (await send(api, "GET", "/v1/runs"))["items"]
    assert (run["job_id"], run["due_at"]) == (created["job_id"], rfc3339(NOW_MS))


async def test_later_retry_on_another_node_returns_the_same_job(api: TestClient, backend: Backend) -> None:
    body = ONCE | {"idempotency_key": "k"}
    first = await send(api, "POST", "/v1/jobs", body, status=201)
    backend.clock.now_ms += 5_000
    async with TestClient(TestServer(backend.add_peer().app())) as other:
        assert await send(other, "POST", "/v1/jobs", body) == first
        line = json.dumps(body | {"run_in": "72h"})
        batch = await other.post("/v1/jobs:batch", data=line, headers={"Content-Type": "application/x-ndjson"})
        assert json.loads(await batch.text()) == {"line": 1, "status": 200} | first
        await send(other, "POST", "/v1/jobs", body | {"run_in": "4d"}, status=409)


async def test_patch_with_run_in_moves_a_one_off_job(api: TestClient) -> None:
    job_id = (await send(api, "POST", "/v1/jobs", ONCE, status=201))["job_id"]
    moved = await send(api, "PATCH", f"/v1/jobs/{job_id}", {"run_in": "1w"})
    assert moved["next_run_at"] == rfc3339(NOW_MS + 7 * DAY_MS)
    assert await send(api, "PATCH", f"/v1/jobs/{job_id}", {"run_in": None}) == moved


async def test_retried_patch_does_not_move_the_job_again(api: TestClient, backend: Backend) -> None:
    await send(api, "POST", "/v1/jobs", ONCE, status=201)

    async def move(key: str, run_in: str = "1h") -> Any:
        backend.clock.now_ms += 1000
        response = await api.patch("/v1/jobs/once", json={"run_in": run_in}, headers={"Idempotency-Key": key})
        return (await response.json()).get("run_at", response.status)

    first = await move("a")
    await send(api, "PATCH", "/v1/jobs/once", {"priority": 1})  # The retry now merges into another definition.
    assert await move("a") == first < await move("b")
    assert await move("a", "2h") == 409


@pytest.mark.parametrize("other", [{"schedule": "@every 1h"}, {"run_at": "2030-01-01T00:00:00Z"}])
async def test_run_in_excludes_other_times(empty_api: ClientSession, other: dict[str, str]) -> None:
    assert list(await errors(empty_api, ONCE | other)) == ["run_in"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "value", ["3 days", "1mo", "-1s", "1e999", "", "9" * 1000, True, ["1s"]], ids=lambda v: str(v)[:8]
)
async def test_invalid_duration_names_the_field_and_the_form(empty_api: ClientSession, value: Any) -> None:
    target = {"type": "http", "url": "https://a.example/", "heartbeat_s": value}
    found = await errors(empty_api, ONCE | {"run_in": value, "target": target, "keep_days": value, "timeout_s": "5m"})
    assert found.keys() == {"run_in", "target.heartbeat_s", "keep_days"}
    assert all("1h30m" in message for message in found.values())


@pytest.mark.parametrize("value", [-1, 1e300, "999999999999999999w"])
async def test_delay_out_of_range(empty_api: ClientSession, value: Any) -> None:
    assert list(await errors(empty_api, ONCE | {"run_in": value})) == ["run_in"]


async def test_integer_duration_must_be_whole(api: TestClient) -> None:
    found = await errors(api, ONCE | {"target": {"type": "command", "argv": ["true"], "cpu_s": "1500ms"}})
    assert "whole" in found["target.cpu_s"]


async def test_every_request_takes_text_and_returns_numbers(api: TestClient) -> None:
    job_id = (await send(api, "POST", "/v1/jobs", JOB | {"timeout_s": "1h"}, status=201))["job_id"]
    assert (await send(api, "PUT", f"/v1/jobs/{job_id}", JOB | {"timeout_s": 3600}))["version"] == 1
    team = await send(api, "PUT", "/v1/teams/a", {"keep_days": "36h", "notify": NOTIFY | {"late_s": "2m"}})
    assert (team["keep_days"], team["notify"]["late_s"]) == (1.5, 120)
    token = {"name": "a", "role": "viewer", "expires_in": "1d"}
    assert (await send(api, "POST", "/v1/tokens", token, status=201))["expires_at"] == rfc3339(NOW_MS + DAY_MS)
    for wrong in ({"expires_at": "2030-01-01T00:00:00Z"}, {"expires_in": 1e300}):
        assert list(await errors(api, token | wrong, "/v1/tokens")) == ["expires_in"]
    await send(api, "GET", "/v1/upcoming?within=1h30m")


def test_only_duration_fields_are_converted() -> None:
    kept = {"name": "5m", "args": {"wait_s": "5m"}, "labels": {"wait_s": "5m"}, "lease_s": "soon", "notify": None}
    job = kept | {"timeout_s": "5m", "target": {"type": "command", "cpu_s": "1m", "env": {"A_s": "1m"}}}
    assert with_durations(JobRequest, job) == job | {"timeout_s": 300, "target": job["target"] | {"cpu_s": 60}}
    assert with_durations(JobRequest, {"target": {"type": []}}) == {"target": {"type": []}}


@pytest.mark.slow
async def test_openapi_offers_text_in_requests_only(api: TestClient) -> None:
    schemas = (await send(api, "GET", "/openapi.json"))["components"]["schemas"]
    for schema, field in (("JobRequest", "run_in"), ("Notify", "late_s"), ("DrainBody", "deadline_s")):
        assert [member["type"] for member in schemas[schema]["properties"][field]["anyOf"]][:2] == ["number", "string"]
    assert schemas["JobResponse"]["properties"]["timeout_s"]["type"] == "number"
    assert "run_in" in schemas["JobRequestPatch"]["properties"]


async def test_put_with_run_in_moves_the_job_unless_it_is_a_retry(api: TestClient, backend: Backend) -> None:
    body, times = {"run_in": "3d", "target": {"type": "noop"}}, []
    for key in "aabb":
        backend.clock.now_ms += 1000
        times.append(
            (await (await api.put("/v1/jobs/once", json=body, headers={"Idempotency-Key": key})).json())["run_at"]
        )
    assert times[0] == times[1] < times[2] == times[3]
