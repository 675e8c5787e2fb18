"""Request bodies that are not JSON, too large, too deeply nested, too slow or have duplicate keys."""

import asyncio
import gzip
import io
import json
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from httpapi.framework.parsing import BODY_BYTES_MAX, NESTING_MAX
from tests.support.httpapi.backend import JOB
from tests.support.httpapi.problems import JSON, problem_of


@pytest.mark.slow
@pytest.mark.parametrize("text", [b"", b"{", b"nope", b'{"name": "\xff"}', b"[" * 200_000, b'"\\ud800"', b"NaN"])
async def test_invalid_json_is_malformed(empty_api: ClientSession, text: bytes) -> None:
    await problem_of(await empty_api.post("/v1/jobs", data=text, headers=JSON), 400)


@pytest.mark.parametrize("text", [b"[]", b"3", b"null", b'"x"'])
async def test_body_that_is_not_an_object_is_rejected(empty_api: ClientSession, text: bytes) -> None:
    await problem_of(await empty_api.post("/v1/jobs", data=text, headers=JSON), 422)


async def test_nesting_depth_is_limited(api: TestClient) -> None:
    deep: Any = 0
    for _ in range(NESTING_MAX - 1):
        deep = [deep]
    assert (await api.post("/v1/jobs", json=JOB | {"args": deep})).status == 201
    body = await problem_of(await api.post("/v1/jobs", json=JOB | {"name": "b", "args": [deep]}), 400)
    assert str(NESTING_MAX) in body["detail"]
    wide = [[] for _ in range(NESTING_MAX * 2)]
    assert (await api.post("/v1/jobs", json=JOB | {"name": "c", "args": wide})).status == 201


@pytest.mark.parametrize(
    ("more", "key"),
    [
        ('"timeout_s": 60, "timeout_s": 600', "timeout_s"),
        ('"args": [{"a": 1, "a": 2}]', "a"),
        ('"labels": {"a": "x", "\\u0061": "y"}', "a"),
    ],
)
async def test_duplicate_key_is_rejected(empty_api: ClientSession, more: str, key: str) -> None:
    text = json.dumps(JOB).replace("{", "{" + more + ", ", 1)
    body = await problem_of(await empty_api.post("/v1/jobs", data=text, headers=JSON), 400)
    assert repr(key) in body["detail"]


async def test_number_beyond_the_float_range_is_rejected(api: TestClient) -> None:
    text = json.dumps(JOB).replace("}", ', "x": 1e999}', 1).encode()
    assert (await api.post("/v1/jobs", data=text, headers=JSON)).status in (400, 422)


@pytest.mark.slow
@pytest.mark.parametrize("field", ["timeout_s", "max_retries", "priority", "jitter_s"])
@pytest.mark.parametrize("digits", [400, 5000])
async def test_huge_integer_is_rejected(empty_api: ClientSession, field: str, digits: int) -> None:
    text = json.dumps(JOB).replace("{", f'{{"{field}": 1{"0" * digits}, ', 1)
    assert (await empty_api.post("/v1/jobs", data=text, headers=JSON)).status in (400, 422)


@pytest.mark.parametrize("kind", ["text/plain", "application/x-www-form-urlencoded", "application/xml", "*/*"])
async def test_other_content_type_is_rejected(empty_api: ClientSession, kind: str) -> None:
    response = await empty_api.post("/v1/jobs", data=json.dumps(JOB), headers={"Content-Type": kind})
    assert "application/json" in (await problem_of(response, 415))["detail"]


async def test_missing_content_type_is_rejected(api: TestClient) -> None:
    response = await api.post("/v1/jobs", data=b"{}", skip_auto_headers=["Content-Type"])
    await problem_of(response, 415)


@pytest.mark.parametrize("kind", ["application/json; charset=utf-8", "application/merge-patch+json"])
async def test_json_content_types_are_accepted(api: TestClient, kind: str) -> None:
    assert (await api.post("/v1/jobs", data=json.dumps(JOB), headers={"Content-Type": kind})).status == 201


async def chunks(size: int) -> AsyncIterator[bytes]:
    for _ in range(size // 1024):
        yield b" " * 1024


async def test_oversized_body_is_rejected(api: TestClient) -> None:
    declared = await api.post("/v1/jobs", data=io.BytesIO(b" " * (BODY_BYTES_MAX + 1)), headers=JSON)
    await problem_of(declared, 413)
    undeclared = await api.post("/v1/jobs", data=chunks(BODY_BYTES_MAX + 4096), headers=JSON)
    await problem_of(undeclared, 413)


@pytest.mark.slow
async def test_body_that_decompresses_beyond_the_limit_is_rejected(api: TestClient) -> None:
    packed = gzip.compress(b" " * (BODY_BYTES_MAX * 8))
    response = await api.post("/v1/jobs", data=packed, headers=JSON | {"Content-Encoding": "gzip"})
    await problem_of(response, 413)


async def test_corrupt_gzip_body_is_malformed(api: TestClient) -> None:
    response = await api.post("/v1/jobs", data=b"no gzip", headers=JSON | {"Content-Encoding": "gzip"})
    await problem_of(response, 400)


async def test_stalled_body_times_out(api: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("httpapi.framework.parsing.BODY_TIMEOUT_S", 0.02)
    never = asyncio.Event()

    async def slow() -> AsyncIterator[bytes]:
        yield b"{"
        await never.wait()

    await problem_of(await api.post("/v1/jobs", data=slow(), headers=JSON), 408)


async def test_client_disconnect_is_not_logged(api: TestClient, caplog: pytest.LogCaptureFixture) -> None:
    _, writer = await asyncio.open_connection(api.host, api.port)
    writer.write(b"POST /v1/jobs HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n")
    writer.write(b"Content-Length: 100\r\n\r\n{")
    await writer.drain()
    await api.get("/healthz")
    writer.close()
    await writer.wait_closed()
    await api.get("/healthz")
    assert caplog.records == []


async def test_body_of_maximum_size_is_accepted(api: TestClient) -> None:
    text = json.dumps(JOB).encode()
    padded = io.BytesIO(text + b" " * (BODY_BYTES_MAX - len(text)))
    response = await api.post("/v1/jobs", data=padded, headers=JSON)
    assert response.status == 201


async def test_byte_order_mark_is_ignored(api: TestClient) -> None:
    response = await api.post("/v1/jobs", data=json.dumps(JOB).encode("utf-8-sig") + b"\r\n", headers=JSON)
    assert response.status == 201
    line = json.dumps(JOB | {"name": "b"}).encode("utf-8-sig")
    response = await api.post("/v1/jobs:batch", data=line, headers={"Content-Type": "application/x-ndjson"})
    assert json.loads(await response.text())["status"] == 201


@pytest.mark.parametrize(("encoding", "cause"), [("utf-16", "UTF-16"), ("utf-32-be", "UTF-32"), ("cp1252", "UTF-8")])
async def test_other_encoding_is_named(empty_api: ClientSession, encoding: str, cause: str) -> None:
    data = json.dumps(JOB | {"description": "Müller"}, ensure_ascii=False).encode(encoding)
    assert cause in (await problem_of(await empty_api.post("/v1/jobs", data=data, headers=JSON), 400))["detail"]
