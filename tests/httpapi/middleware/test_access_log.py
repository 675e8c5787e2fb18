"""The structured access log, which is off by default."""

import logging

import pytest
from aiohttp.test_utils import TestClient, TestServer

from tests.support.httpapi.backend import Backend


async def test_requests_are_logged_with_structured_fields(backend: Backend, caplog: pytest.LogCaptureFixture) -> None:
    app = backend.app(access_log=True)
    with caplog.at_level(logging.INFO, logger="horae.http.access"):
        async with TestClient(TestServer(app)) as client:
            await client.get("/v1/jobs")
            await client.get("/nowhere")
            await client.get("/v1/runs/0197f2a8c000-x")
    records = [record.__dict__ for record in caplog.records if record.name == "horae.http.access"]
    assert [(record["method"], record["path"], record["status"]) for record in records] == [
        ("GET", "/v1/jobs", 200),
        ("GET", "/nowhere", 404),
        ("GET", "/v1/runs/0197f2a8c000-x", 404),
    ]
    assert [record.get("run_id") for record in records] == [None, None, "0197f2a8c000-x"]
    assert all(record["duration_ms"] >= 0 for record in records)


async def test_access_log_is_off_by_default(api: TestClient, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.DEBUG, logger="horae"):
        await api.get("/v1/jobs")
    assert [record for record in caplog.records if record.name.startswith("horae")] == []
