"""Any exception in a handler becomes a problem document and never stops the node."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest
from aiohttp.test_utils import TestClient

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
