"""Cancelling a run."""

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from tests.support.httpapi.backend import JOB, Backend


async def manual_run(api: TestClient) -> str:
    job_id = (await (await api.post("/v1/jobs", json=JOB)).json())["job_id"]
    run_id: str = (await (await api.post(f"/v1/jobs/{job_id}:run")).json())["run_id"]
    return run_id


async def test_cancel_is_idempotent(api: TestClient) -> None:
    run_id = await manual_run(api)
    response = await api.post(f"/v1/runs/{run_id}:cancel", json={"reason": "typo"}, headers={"Idempotency-Key": "k"})
    body = await response.json()
    assert (response.status, body["state"], body["effective"]) == (200, "cancelled", True)
    assert body["reason"] == "cancelled: typo"
    again = await api.post(f"/v1/runs/{run_id}:cancel")
    assert await again.json() == body
    assert (await (await api.get(f"/v1/runs/{run_id}")).json())["state"] == "cancelled"


async def test_cancel_is_not_effective_while_the_attempt_is_running(backend: Backend, api: TestClient) -> None:
    run_id = await manual_run(api)
    backend.start(run_id)
    body = await (await api.post(f"/v1/runs/{run_id}:cancel")).json()
    assert (body["state"], body["effective"], body["stop"]) == ("running", False, "cancelled")
    assert "accepted" in body["detail"] and "kill_grace_s" in body["detail"]


@pytest.mark.slow
@pytest.mark.parametrize("end", [Backend.finish, Backend.exhaust])
async def test_cancelling_a_finished_run_is_a_conflict(backend: Backend, api: TestClient, end: Any) -> None:
    run_id = end(backend, await manual_run(api))
    assert (await api.post(f"/v1/runs/{run_id}:cancel")).status == 409


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "status"),
    [({"reason": 1}, 422), ({"why": "x"}, 422), ([], 422), ({"reason": "x" * 501}, 422), ({"reason": "a\x1b[2J"}, 422)],
)
async def test_invalid_cancel_request_is_rejected(api: TestClient, body: Any, status: int) -> None:
    run_id = await manual_run(api)
    assert (await api.post(f"/v1/runs/{run_id}:cancel", json=body)).status == status
    assert (await (await api.get(f"/v1/runs/{run_id}")).json())["state"] == "queued"


async def test_cancelling_an_unknown_run_returns_404(api: TestClient) -> None:
    for run_id in ("0193f2000000-01JD0000000000000000000000", "x" * 90, "a%2Fb"):
        assert (await api.post(f"/v1/runs/{run_id}:cancel")).status == 404
