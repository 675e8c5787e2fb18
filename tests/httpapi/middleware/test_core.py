"""Whatever a handler raises becomes a problem document: nothing that a request does wrong may end the node."""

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
async def test_what_nobody_expected_stays_with_its_request(
    backend: Backend, api: TestClient, fault: BaseException
) -> None:
    backend.intercept("create_job", AsyncMock(side_effect=fault))
    answer = await api.post("/v1/jobs", json=JOB)
    assert answer.status == 500
    body = await answer.json()
    assert body["outcome"] == "indefinite"
    assert "secret" not in body["detail"]
