"""Malformed HTTP on a real socket gets a problem document and one short log line without a traceback."""

import asyncio
import json
import logging
import socket
from collections.abc import AsyncIterator
from typing import Any

import pytest

from httpapi.server import UNSUPPORTED_ENCODING, serving
from tests.support.httpapi.backend import Backend

LINE_LENGTH_MAX = 300
TIMEOUT_S = 5.0
HOST = b"Host: 127.0.0.1\r\n"
MALFORMED = {
    "no request line": b"nonsense\r\n\r\n",
    "a TLS handshake": b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(range(256)) + b"\r\n\r\n",
    "a bad version": b"GET / HTTP/x.y\r\n" + HOST + b"\r\n",
    "a bad method": b"GE(T / HTTP/1.1\r\n" + HOST + b"\r\n",
    "a bad header": b"GET / HTTP/1.1\r\n" + HOST + b"no colon here\r\n\r\n",
    "a header with an escape sequence": b"GET / HTTP/1.1\r\n" + HOST + b"a\x1b[2Jb: 1\r\n\r\n",
    "a long request line": b"GET /" + b"x" * 10_000 + b" HTTP/1.1\r\n" + HOST + b"\r\n",
    "a long header": b"GET / HTTP/1.1\r\n" + HOST + b"X-Long: " + b"x" * 10_000 + b"\r\n\r\n",
    "too many headers": b"GET / HTTP/1.1\r\n" + HOST + b"".join(b"X-%d: 1\r\n" % i for i in range(500)) + b"\r\n",
    "two lengths": b"POST /v1/jobs HTTP/1.1\r\n" + HOST + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\n",
    "a negative length": b"POST /v1/jobs HTTP/1.1\r\n" + HOST + b"Content-Length: -5\r\n\r\n",
    "a bad chunk": b"POST /v1/jobs HTTP/1.1\r\n"
    + HOST
    + b"Content-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n\r\n",
    "an unknown expectation": b"GET /v1/jobs HTTP/1.1\r\n" + HOST + b"Expect: the-unexpected\r\n\r\n",
    "an expectation that is not UTF-8": b"GET /v1/jobs HTTP/1.1\r\n" + HOST + b"Expect: \xff\r\n\r\n",
}
NOT_LOGGED = {"an unknown expectation", "an expectation that is not UTF-8"}
"""Requests that are rejected but are valid HTTP, so they are not logged."""


@pytest.fixture
async def port(backend: Backend) -> AsyncIterator[int]:
    listening = socket.create_server(("127.0.0.1", 0))
    found: int = listening.getsockname()[1]
    async with serving(backend.app(), listening, close_s=1.0):
        yield found


async def exchange(port: int, sent: bytes) -> tuple[int, dict[str, str], bytes]:
    """Send bytes and read until the node closes the connection. Return the status, lower-case headers and body."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(sent)
        async with asyncio.timeout(TIMEOUT_S):
            response = await reader.read()
        head, _, body = response.partition(b"\r\n\r\n")
    finally:
        writer.close()
    first, *lines = head.decode().split("\r\n")
    headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
    return int(first.split()[1]), headers, body


@pytest.mark.parametrize("case", MALFORMED)
async def test_malformed_request_gets_a_problem_document(
    port: int, case: str, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.INFO):
        status, headers, body = await exchange(port, MALFORMED[case])
    assert status in (400, 417)
    assert headers["content-type"] == "application/problem+json"
    assert (headers["server"], headers["x-content-type-options"]) == ("horae", "nosniff")
    problem: dict[str, Any] = json.loads(body)
    assert list(problem)[:4] == ["type", "title", "status", "detail"]
    assert problem["status"] == status
    assert len(problem["detail"]) < LINE_LENGTH_MAX
    assert len(caplog.records) == (case not in NOT_LOGGED)
    for record in caplog.records:
        line = logging.Formatter("%(message)s").format(record)
        assert record.levelno == logging.INFO
        assert record.exc_info is None
        assert len(line) < LINE_LENGTH_MAX
        assert line.isprintable()


@pytest.mark.parametrize("path", ["/v1/jobs", "/v1/nowhere"])
async def test_undecodable_body_logs_one_line(port: int, path: str, caplog: pytest.LogCaptureFixture) -> None:
    """aiohttp reads the rest of the body after the response, even for unauthenticated requests."""
    compressed = b"Content-Type: application/json\r\nContent-Encoding: gzip\r\nContent-Length: 2\r\n\r\n{}"
    with caplog.at_level(logging.INFO):
        status, _, body = await exchange(port, f"POST {path} HTTP/1.1\r\n".encode() + HOST + compressed)
    assert status in (400, 404)
    assert b"\\n" not in body
    assert [(record.levelno, record.exc_info) for record in caplog.records] == [(logging.INFO, None)]


async def test_unknown_content_encoding_lists_the_supported_ones(port: int) -> None:
    compressed = b"Content-Type: application/json\r\nContent-Encoding: br\r\nContent-Length: 2\r\n\r\n{}"
    status, _, body = await exchange(port, b"POST /v1/jobs HTTP/1.1\r\n" + HOST + compressed)
    assert (status, json.loads(body)["detail"]) == (400, UNSUPPORTED_ENCODING)


async def test_connection_is_kept_alive_after_a_valid_request(port: int) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    for _ in range(2):
        writer.write(b"GET /v1/jobs HTTP/1.1\r\n" + HOST + b"\r\n")
        head = await reader.readuntil(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200 ")
        length = int(next(line.split(b":")[1] for line in head.split(b"\r\n") if b"content-length" in line.lower()))
        await reader.readexactly(length)
    writer.close()


async def test_garbage_after_a_valid_request_gets_a_problem_document(port: int) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"GET /v1/nowhere HTTP/1.1\r\n" + HOST + b"\r\n")
    assert b" 404 " in await reader.readuntil(b"\r\n\r\n")
    writer.write(b"nonsense\r\n\r\n")
    rest = await reader.read()
    writer.close()
    assert b" 400 Bad Request\r\nContent-Type: application/problem+json" in rest


async def test_shutdown_closes_connections_and_the_socket(backend: Backend) -> None:
    listening = socket.create_server(("127.0.0.1", 0))
    port = listening.getsockname()[1]
    async with serving(backend.app(), listening, close_s=1.0):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET /v1/jobs HTTP/1.1\r\n" + HOST + b"\r\n")
        await reader.readuntil(b"\r\n\r\n")
    while await reader.read(1024):
        pass
    writer.close()
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection("127.0.0.1", port)


@pytest.mark.parametrize("case", ["a long header", "a long request line"])
async def test_long_line_gets_its_limit_and_is_not_quoted(port: int, case: str) -> None:
    _, _, body = await exchange(port, MALFORMED[case])
    assert b"8,190 bytes" in body
    assert b"xxx" not in body
