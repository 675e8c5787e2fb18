"""Any exception in a handler becomes a problem document and never stops the node."""

from __future__ import annotations

from typing import Any
from unittest.mock import AsyncMock

import pytest
from aiohttp.test_utils import TestClient

from tests.support.httpapi.backend import Backend

JOB: dict[str, Any] = {"name": "a", "schedule": "@every 5s", "target": {"type": "noop"}}


@pytest.mark.parametrize(
    "fault", [RuntimeError("a secret"), BaseExceptionGroup("unhandled errors in a TaskGroup", [GeneratorExit()])]
)
async def test_unexpected_exception_returns_500_without_details(
    backend: Backend, api: TestClient, fault: BaseException
) -> None:
    backend.intercept("create_job", AsyncMock(side_effect=fault))
    answer = await api.post("/v1/jobs", json=JOB)
    assert answer.status == 500
    body = await answer.json()
    assert body["outcome"] == "indefinite"
    assert "secret" not in body["detail"]
