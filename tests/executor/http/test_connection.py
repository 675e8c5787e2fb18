"""Response framing and connection reuse, against servers that send exact bytes."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator
from typing import Any

import pytest
from msgspec.structs import replace

from executor.base.interface import Outcome, OutcomeKind
from executor.http import tls
from executor.http.executor import HttpExecutor
from tests.support.executor.servers import (
    Collected,
    FakeResolver,
    Recorder,
    assignment,
    run,
    self_signed,
    serving,
    serving_raw,
)
from tests.support.paths import ROOT

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
FORGED = b"HTTP/1.1 500 Forged\r\nContent-Length: 6\r\n\r\nforged"
SUCCEEDED = Outcome(kind=OutcomeKind.SUCCEEDED, status=200)
INCOMPLETE = Outcome(kind=OutcomeKind.FAILED, status=200, detail="the response ended before it was complete")
INVALID = Outcome(kind=OutcomeKind.FAILED, detail="the response is not valid HTTP")
INVALID_BODY = Outcome(kind=OutcomeKind.FAILED, status=200, detail=INVALID.detail)
NO_RESPONSE = Outcome(kind=OutcomeKind.FAILED, detail="the connection was closed without a response")


def with_lengths(*lengths: bytes) -> bytes:
    return b"HTTP/1.1 200 OK\r\n%s\r\nok" % b"".join(b"Content-Length: %s\r\n" % length for length in lengths)


TWO_LENGTHS = with_lengths(b"2", b"2")


@pytest.fixture(autouse=True)
def long_keepalive(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executor.http.client.IDLE_S", 60)


@contextlib.asynccontextmanager
async def responding(*responses: bytes) -> AsyncIterator[tuple[str, list[asyncio.StreamReader]]]:
    """Send the responses in turn, one per request without a body. Yield the URL and each request's connection."""
    remaining, connections = iter(responses), []

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for response in remaining:
            connections.append(reader)
            writer.write(response)
            if len(connections) < len(responses):
                await reader.readuntil(b"\r\n\r\n")

    async with serving_raw(handle) as url:
        yield url, connections


@pytest.mark.parametrize("piece_bytes", [1, 1000])
@pytest.mark.parametrize(
    ("response", "outcome", "body"),
    [
        (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + OK, SUCCEEDED, b"ok"),
        (b"HTTP/1.1 199 Unknown\r\n\r\n" + OK, SUCCEEDED, b"ok"),
        (OK.replace(b"OK", b"OK\r\nUpgrade: h2,h2c\r\nConnection: Upgrade"), SUCCEEDED, b"ok"),  # as Apache does
        (b"HTTP/1.1 102 Processing\r\n\r\n", NO_RESPONSE, b""),
        (CHUNKED + b"1;a=b\r\no\r\n1 \r\nk\r\n0\r\nDigest: x\r\n\r\n", SUCCEEDED, b"ok"),
        (CHUNKED + b"2\r\nok\r\n", INCOMPLETE, b"ok"),
        (CHUNKED + b"2\r\nok\r\nzz\r\n", INVALID_BODY, b"ok"),
        (b"HTTP/1.0 200 OK\r\n\r\nuntil the end", SUCCEEDED, b"until the end"),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\nraw", SUCCEEDED, b"raw"),
        (b"HTTP/1.1 200\nX-Empty:\nX-Latin: \xe9\nContent-Length: 2\n\nok", SUCCEEDED, b"ok"),
        (b"HTTP/1.1 200 OK\r\nX-Empty:\r\nContent-Length: 3\r\n\r\nok", INCOMPLETE, b"ok"),
        (b"HTTP/1.1 200 OK\r\nContent-Len", NO_RESPONSE, b""),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 3\r\n\r\nok", INVALID, b""),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", INVALID, b""),
        *((with_lengths(*lengths), SUCCEEDED, b"ok") for lengths in ([b"2", b"2"], [b"2, 2"], [b"2\t", b"2,2", b"2"])),
        *((with_lengths(*lengths), INVALID, b"") for lengths in ([b"2, 3"], [b"2", b"2", b"3"], [b"x", b"x"], [b""])),
        (with_lengths(b"3", b"3"), INCOMPLETE, b"ok"),
        (b"HTTP/1.1 100 Continue\r\nContent-Length: 0\r\n\r\n" + TWO_LENGTHS, SUCCEEDED, b"ok"),
        (b"HTTP/1.1 200\ncontent-length:2\nX: y\nCONTENT-LENGTH: 2\n\nok", SUCCEEDED, b"ok"),
        (with_lengths(b"20", b"20")[:-2] + b"Content-Length: 20\r\n", SUCCEEDED, b"Content-Length: 20\r\n"),
        (TWO_LENGTHS.replace(b"\r\n\r\n", b"\r\nTransfer-Encoding: chunked\r\n\r\n"), INVALID, b""),
        (b"HTTP/1.1 200 OK\r\nContent-Length: -2\r\n\r\nok", INVALID, b""),
        (b"HTTP/1.1 000 Zero\r\n\r\n", INVALID, b""),
        (
            b"HTTP/1.1 500 Bad \xff\x1b Day\r\nContent-Length: 0\r\n\r\n",
            Outcome(kind=OutcomeKind.FAILED, status=500, detail="HTTP 500 Bad Day"),
            b"",
        ),
        (
            b"HTTP/1.1 202 Accepted\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nHorae-Completion: async\r\n\r\n",
            Outcome(kind=OutcomeKind.SUCCEEDED, status=202),
            b"",
        ),
    ],
)
async def test_framing(http: HttpExecutor, response: bytes, outcome: Outcome, body: bytes, piece_bytes: int) -> None:
    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for start in range(0, len(response), piece_bytes):
            if not writer.is_closing():
                writer.write(response[start : start + piece_bytes])
                await asyncio.sleep(0)

    output = Collected()
    async with serving_raw(handle) as url:
        assert await run(http, assignment(url, method="GET"), output) == outcome
    assert output.data == body


@pytest.mark.parametrize(
    ("method", "first", "is_reused"),
    [
        ("GET", OK, True),
        ("GET", CHUNKED + b"2\r\nok\r\n0\r\nA: b\r\n\r\n", True),
        ("GET", b"HTTP/1.1 204 No Content\r\n\r\n", True),
        ("HEAD", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n", True),
        ("HEAD", CHUNKED, True),
        ("HEAD", OK, False),
        ("GET", TWO_LENGTHS, True),
        ("HEAD", TWO_LENGTHS[:-2], True),
        ("GET", TWO_LENGTHS + FORGED, False),
        ("GET", OK + FORGED, False),
        ("GET", OK + FORGED[:20], False),
        ("GET", OK + b"garbage", False),
        ("GET", OK.replace(b"1.1", b"1.0"), False),
        ("GET", OK.replace(b"OK", b"OK\r\nConnection: close"), False),
    ],
)
async def test_a_connection_is_reused_only_after_exactly_one_response(
    http: HttpExecutor, method: str, first: bytes, is_reused: bool
) -> None:
    output = Collected()
    async with responding(first, OK) as (url, connections):
        assert (await run(http, assignment(url, method=method))).kind is OutcomeKind.SUCCEEDED
        assert await run(http, assignment(url, method="GET"), output) == SUCCEEDED
    assert (connections[0] is connections[1], output.data) == (is_reused, b"ok")


@pytest.mark.parametrize("sent_while_idle", [FORGED, None])
async def test_an_idle_connection_is_dropped_if_the_server_sends_or_closes(
    http: HttpExecutor, sent_while_idle: bytes | None
) -> None:
    is_idle, is_dropped = asyncio.Event(), asyncio.Event()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(OK)
        if not is_idle.is_set():
            await is_idle.wait()
            writer.write(sent_while_idle) if sent_while_idle else writer.write_eof()
            await reader.read()
            is_dropped.set()

    async with serving_raw(handle) as url:
        await run(http, assignment(url, method="GET"))
        is_idle.set()
        await asyncio.wait_for(is_dropped.wait(), 30)
        assert await run(http, assignment(url, method="GET")) == SUCCEEDED


@pytest.mark.parametrize("limit", ["time", "number"])
async def test_idle_connections_are_limited_in_time_and_number(monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    if limit == "time":
        monkeypatch.setattr("executor.http.client.IDLE_S", 0.01)
    http, is_closed = HttpExecutor(connections_max=1 if limit == "number" else 8), asyncio.Event()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(OK)
        await reader.read()
        is_closed.set()

    async with serving_raw(handle) as url, responding(OK) as (other, _):
        await run(http, assignment(url))
        await run(http, assignment(other, method="GET"))
        await asyncio.wait_for(is_closed.wait(), 30)
        await http.close()


async def test_a_response_may_precede_the_request(http: HttpExecutor) -> None:
    """This is how `nc -l < response` behaves."""
    received = asyncio.get_running_loop().create_future()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            writer.write(OK)
            received.set_result(await reader.readline())

    async with await asyncio.start_server(handle, "127.0.0.1", 0) as server:
        assert await run(http, assignment(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")) == SUCCEEDED
        assert await received == b"POST / HTTP/1.1\r\n"


async def test_a_prepared_request_equals_one_built_at_the_start(http: HttpExecutor) -> None:
    recorder = Recorder()
    async with serving(recorder.record) as url:
        plain = assignment(url.replace("//", "//u:p@") + "/é?q=%2F#x", args=b"[1]", headers={"Host": "a", "X": "é"})
        for attempt in (plain, replace(plain, prepared=http.prepare(plain.target, plain.args))):
            await run(http, attempt)
    first, second = ((request.raw_path, request.raw_headers, body) for request, body in recorder.requests)
    assert first == second
    assert first[0] == "/%C3%A9?q=%2F"
    assert recorder.requests[0][0].headers.getall("Host") == ["a"]


@pytest.mark.usefixtures("dialed")
async def test_concurrent_requests_share_a_lookup_and_skip_unusable_addresses() -> None:
    lookups = []

    async def resolver(host: str, port: int) -> list[Any]:
        lookups.append(host)
        addresses = ("169.254.169.254", "127.0.0.2", "127.0.0.1")  # blocked, refused, listening
        return [info for address in addresses for info in await FakeResolver(address)(host, port)]

    http = HttpExecutor(resolver=resolver)
    async with serving(Recorder().record) as url:
        attempt = assignment(url.replace("127.0.0.1", "a.example"))
        assert await asyncio.gather(*(run(http, attempt) for _ in range(4))) == [SUCCEEDED] * 4
        await http.close()
    assert lookups == ["a.example"]


async def test_the_host_name_is_verified_even_after_an_unverified_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(ROOT / "tests" / "executor" / "self_signed.pem"))
    monkeypatch.setattr(tls, "_default_context", tls._default_context.__wrapped__)
    http = HttpExecutor(resolver=FakeResolver("127.0.0.1"))
    async with serving(Recorder().record, self_signed()) as url:
        for host in ("127.0.0.1", "localhost", "localhost."):
            assert await run(http, assignment(url.replace("127.0.0.1", host))) == SUCCEEDED
        other = url.replace("127.0.0.1", "other.example")
        assert await run(http, assignment(other, verify_tls=False)) == SUCCEEDED
        outcome = await run(http, assignment(other))
        await http.close()
    assert "is not trusted: Hostname mismatch" in (outcome.detail or "")


async def test_a_handshake_that_never_ends_fails_the_attempt(
    http: HttpExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("executor.http.connector.ACCEPT_TIMEOUT_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        outcome = await run(http, assignment(f"https://127.0.0.1:{listener.getsockname()[1]}"))
    assert outcome.kind is OutcomeKind.FAILED and str(outcome.detail).endswith(": the connection timed out")
