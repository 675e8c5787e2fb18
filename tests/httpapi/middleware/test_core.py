"""Whatever a handler raises becomes a problem document: nothing that a request does wrong may end the node."""

from __future__ import annotations

from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from node.interface import JobCreated, JobRequest
from tests.support.httpapi.twin import Twin

JOB: dict[str, Any] = {"name": "a", "schedule": "@every 5s", "target": {"type": "noop"}}


@pytest.mark.parametrize(
    "fault", [RuntimeError("a secret"), BaseExceptionGroup("unhandled errors in a TaskGroup", [GeneratorExit()])]
)
async def test_what_nobody_expected_stays_with_its_request(
    twin: Twin, twin_api: TestClient, monkeypatch: pytest.MonkeyPatch, fault: BaseException
) -> None:
    async def broken(draft: JobRequest, *, idempotency_key: str | None = None) -> JobCreated:
        raise fault

    monkeypatch.setattr(twin, "create_job", broken)
    answer = await twin_api.post("/v1/jobs", json=JOB)
    assert answer.status == 500
    body = await answer.json()
    assert body["outcome"] == "indefinite"
    assert "secret" not in body["detail"]
