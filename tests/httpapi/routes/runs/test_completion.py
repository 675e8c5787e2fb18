"""Asynchronous completion: targets send heartbeats and report the outcome of an attempt."""

from typing import Any

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from horae_sdk import AsyncClient, Refused
from statemachine.model.records import Run
from tests.support.httpapi.backend import NOW_MS, Backend
from tests.support.httpapi.fixtures import create_job


async def detached(backend: Backend) -> Run:
    """Return a run that its target has taken over, under fencing token 3."""
    run_id = backend.fire(await backend.create_job(max_retries=2))
    for _ in range(2):
        backend.finish(run_id, outcome="failed")
    return backend.run(backend.detach(run_id))


async def post(api: TestClient, path: str, body: dict[str, Any], **headers: str) -> tuple[int, dict[str, Any]]:
    response = await api.post(path, json=body, headers=headers)
    return response.status, await response.json()


async def test_target_completes_its_attempt(backend: Backend, api: TestClient) -> None:
    run = await detached(backend)
    body = {"fence_token": 3, "outcome": "succeeded", "detail": "312 rows"}
    status, response = await post(api, f"/v1/runs/{run.run_id}:complete", body)
    assert (status, response["state"], response["run_id"]) == (200, "succeeded", run.run_id)
    assert (response["attempts"][-1]["outcome"], response["attempts"][-1]["detail"]) == ("succeeded", "312 rows")
    again = await post(api, f"/v1/runs/{run.run_id}:complete", body, **{"Idempotency-Key": "k"})
    assert again == (200, response)


async def test_control_characters_in_the_detail_are_replaced(backend: Backend, api: TestClient) -> None:
    run = await detached(backend)
    body = {"fence_token": 3, "outcome": "failed", "detail": "a\x1b[2J\nb\u202e"}
    _, response = await post(api, f"/v1/runs/{run.run_id}:complete", body)
    assert response["attempts"][-1]["detail"] == "a [2J b "


async def test_reported_output_becomes_the_attempts_log(backend: Backend, api: TestClient) -> None:
    run = await detached(backend)
    body = {"fence_token": 3, "outcome": "failed", "output": "no disk\nä\n"}
    assert (await post(api, f"/v1/runs/{run.run_id}:complete", body))[0] == 200
    log = await api.get(f"/v1/runs/{run.run_id}/log")
    assert await log.text() == "no disk\nä\n"


@pytest.mark.slow
async def test_stale_token_or_conflicting_outcome_is_fenced(backend: Backend, api: TestClient) -> None:
    run = await detached(backend)
    path = f"/v1/runs/{run.run_id}"
    for token in (2, 4, -1, 2**70):
        status, response = await post(api, f"{path}:complete", {"fence_token": token, "outcome": "succeeded"})
        assert (status, response["type"], response["outcome"]) == (409, "urn:horae:error:fenced", "definite")
    await post(api, f"{path}:complete", {"fence_token": 3, "outcome": "failed"})
    for body in ({"fence_token": 3, "outcome": "succeeded"}, {"fence_token": 2, "outcome": "failed"}):
        assert (await post(api, f"{path}:complete", body))[0] == 409
    assert (await post(api, f"{path}:heartbeat", {"fence_token": 3}))[0] == 409


async def test_heartbeat_extends_the_lease(backend: Backend, api: TestClient) -> None:
    run = await detached(backend)
    path = f"/v1/runs/{run.run_id}"
    fetched = await (await api.get(path)).json()
    assert (fetched["lease_until"], fetched["progress"]) == ("2026-11-30T01:00:35.000Z", None)
    backend.set_time(NOW_MS + 15_000)
    status, response = await post(api, f"{path}:heartbeat", {"fence_token": 3, "progress": "half"})
    assert (status, response) == (200, {"run_id": run.run_id, "lease_until": "2026-11-30T01:00:45.000Z"})
    fetched = await (await api.get(path)).json()
    assert (fetched["state"], fetched["lease_until"], fetched["progress"]) == (
        "running",
        response["lease_until"],
        "half",
    )


async def test_heartbeat_before_the_attempt_is_detached_returns_no_lease(backend: Backend, api: TestClient) -> None:
    run = backend.claim(backend.fire(await backend.create_job()))
    response = await post(api, f"/v1/runs/{run.run_id}:heartbeat", {"fence_token": 1})
    assert response == (200, {"run_id": run.run_id, "lease_until": None})


@pytest.mark.slow
@pytest.mark.parametrize("call", ["complete", "heartbeat"])
@pytest.mark.parametrize("run_id", ["0193f2000000-01JD0000000000000000000000", "x" * 300, "%00"])
async def test_report_for_an_unknown_run_returns_404(api: TestClient, call: str, run_id: str) -> None:
    body = {"fence_token": 1} | ({"outcome": "failed"} if call == "complete" else {})
    assert (await post(api, f"/v1/runs/{run_id}:{call}", body))[0] == 404


@pytest.mark.slow
@pytest.mark.parametrize("outcome", ["succeeded", "failed"])
async def test_queued_run_cannot_be_completed(api: TestClient, outcome: str) -> None:
    job_id = (await create_job(api))["job_id"]
    run = await (await api.post(f"/v1/jobs/{job_id}:run")).json()
    path = f"/v1/runs/{run['run_id']}"
    status, response = await post(api, f"{path}:complete", {"fence_token": 0, "outcome": outcome})
    assert (status, response["type"]) == (409, "urn:horae:error:fenced")
    assert "queued" in response["detail"]
    assert (await post(api, f"{path}:heartbeat", {"fence_token": 0}))[0] == 409
    assert (await (await api.get(path)).json())["state"] == "queued"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("call", "body", "path"),
    [
        ("complete", {"outcome": "failed"}, "fence_token"),
        ("complete", {"fence_token": 1}, "outcome"),
        ("complete", {"fence_token": "1", "outcome": "failed"}, "fence_token"),
        ("complete", {"fence_token": 1, "outcome": "lost"}, "outcome"),
        ("complete", {"fence_token": 1, "outcome": "failed", "details": "x"}, "details"),
        ("heartbeat", {}, "fence_token"),
        ("heartbeat", {"fence_token": 1, "progress": 0.5}, "progress"),
        ("heartbeat", {"fence_token": 1, "outcome": "failed"}, "outcome"),
    ],
)
async def test_invalid_report_names_the_field(
    empty_api: ClientSession, call: str, body: dict[str, Any], path: str
) -> None:
    status, response = await post(empty_api, f"/v1/runs/0193f2000000-01JD:{call}", body)
    assert (status, [error["path"] for error in response["errors"]]) == (422, [path])


@pytest.mark.slow
async def test_client_completes_a_run_and_a_late_heartbeat_is_fenced(backend: Backend, api: TestClient) -> None:
    run = await detached(backend)
    async with AsyncClient(str(api.make_url("/")), retry_s=0) as client:
        beat = await client.heartbeat_run(run.run_id, fence_token=3, progress="half")
        assert beat["lease_until"] == "2026-11-30T01:00:35.000Z"
        done = await client.complete_run(run.run_id, fence_token=3, outcome="failed", detail="no disk")
        assert (done["state"], done["attempts"][-1]["detail"]) == ("dead", "no disk")
        with pytest.raises(Refused) as rejected:
            await client.heartbeat_run(run.run_id, fence_token=3)
        assert rejected.value.status == 409
