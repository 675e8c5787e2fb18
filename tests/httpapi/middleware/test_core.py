"""Any exception in a handler becomes a problem document and never stops the node."""

from unittest.mock import AsyncMock

import pytest
from aiohttp.test_utils import TestClient

from statemachine.store.errors import CorruptState
from tests.support.httpapi.backend import JOB, Backend


@pytest.mark.parametrize(
    "error", [RuntimeError("a secret"), BaseExceptionGroup("unhandled errors in a TaskGroup", [GeneratorExit()])]
)
async def test_unexpected_exception_returns_500_without_details(
    backend: Backend, api: TestClient, error: BaseException
) -> None:
    backend.intercept("jobs.create", AsyncMock(side_effect=error))
    response = await api.post("/v1/jobs", json=JOB)
    assert response.status == 500
    body = await response.json()
    assert body["outcome"] == "indefinite"
    assert "secret" not in body["detail"]


async def test_damaged_node_returns_503_until_it_restarts(backend: Backend, api: TestClient) -> None:
    for call in ("jobs.list", "jobs.create", "jobs.create_many"):
        backend.intercept(call, AsyncMock(side_effect=CorruptState("wrong checksum")))
    assert (await (await api.get("/v1/jobs")).json())["type"] == "urn:horae:error:rebuilding"
    single = await (await api.post("/v1/jobs", json=JOB)).json()
    batch = await api.post("/v1/jobs:batch", json=JOB, headers={"Content-Type": "application/x-ndjson"})
    for problem in (single, (await batch.json(content_type=None))["problem"]):
        assert (problem["status"], problem["outcome"]) == (503, "indefinite")
