"""A client's connections cost bounded memory and do not delay other clients' connections."""

import asyncio
import gc
import socket
import tracemalloc
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from functools import partial
from unittest.mock import Mock

import aiohttp
import pytest
import uvloop
from aiohttp import web

from httpapi.framework.time_slices import TimeSlices
from httpapi.middleware import connections
from httpapi.middleware.core import problems
from httpapi.middleware.request_limits import BODY_MEMORY_BYTES, bounded
from httpapi.server import ACCEPTS_MAX, HEAD_BYTES_MAX, PIPELINED_MAX, Listener, ProblemHandler, serving
from node.interface import shared_limit

MIB = 1024 * 1024
SHARE = BODY_MEMORY_BYTES * 7 // 16 // MIB
"""Bodies of 1 MiB that one tenant may hold."""
SMALL = b"GET /1 HTTP/1.1\r\nHost: a\r\n\r\n"
LARGE = b"GET /%d HTTP/1.1\r\nHost: a\r\n\r\n" % MIB
UNFINISHED_HEAD = SMALL[:-2] + b"X-Padding: %s\r\n" % (b"x" * 1000) * (HEAD_BYTES_MAX // 1000 + 1)

Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Server:
    """Responds to `/N` with N bytes, after reading the request body."""

    def __init__(self, listening: socket.socket, cleanup: ExitStack) -> None:
        self.address = listening.getsockname()
        self.started = asyncio.Queue[None]()
        self._cleanup = cleanup

    async def handle(self, request: web.Request) -> web.Response:
        self.started.put_nowait(None)
        await request.release()
        return web.Response(body=b"x" * int(request.match_info["size"]))

    async def send(self, data: bytes) -> Stream:
        connection = socket.socket()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * 1024)  # or the kernel takes a whole response
        connection.connect(self.address)
        reader, writer = await asyncio.open_connection(sock=connection)
        self._cleanup.callback(_disconnect, writer)
        writer.write(data)
        return reader, writer


def _disconnect(writer: asyncio.StreamWriter) -> None:
    writer.transport.abort()


@asynccontextmanager
async def running() -> AsyncIterator[Server]:
    slices, listening, cleanup = TimeSlices(), socket.create_server(("127.0.0.1", 0)), ExitStack()
    server = Server(listening, cleanup)
    app = web.Application(middlewares=[problems(slices), bounded(slices)])
    app.router.add_route("*", "/{size}", server.handle)
    async with serving(app, listening, close_s=1.0), asyncio.timeout(20):
        with cleanup:
            yield server


async def status_of(stream: Stream) -> int:
    return int((await stream[0].readuntil(b"\r\n\r\n")).split()[1])


async def read_until_closed(stream: Stream) -> bytes:
    received = b""
    with suppress(ConnectionResetError):
        while data := await stream[0].read(MIB):
            received += data
    return received


def test_a_backlog_is_accepted_in_few_loop_iterations() -> None:
    accepted: list[asyncio.BaseTransport] = []

    class Recording(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            accepted.append(transport)
            transport.close()

    async def iterations() -> int:
        listening = socket.create_server(("127.0.0.1", 0))
        with closing(Listener(listening, Recording, None)), ExitStack() as clients:
            for _ in range(2 * ACCEPTS_MAX):
                clients.enter_context(socket.create_connection(listening.getsockname()))
            count = 0
            while len(accepted) < 2 * ACCEPTS_MAX:
                await asyncio.sleep(0)
                count += 1
        return count

    assert uvloop.run(iterations()) < 20


@pytest.mark.slow
async def test_an_idle_connection_does_not_keep_its_last_response() -> None:
    async with running() as server:
        tracemalloc.start()
        try:
            for _ in range(20):
                stream = await server.send(LARGE)
                assert await status_of(stream) == 200
                await stream[0].readexactly(MIB)
            gc.collect()
            assert tracemalloc.get_traced_memory()[0] < 10 * MIB
        finally:
            tracemalloc.stop()


async def test_unread_responses_are_limited_to_the_tenants_share() -> None:
    async with running() as server:
        streams = [await server.send(LARGE) for _ in range(SHARE + 2)]
        assert sorted([await status_of(stream) for stream in streams]) == [200] * SHARE + [429] * 2
        assert await status_of(await server.send(SMALL)) == 200


@pytest.mark.slow
@pytest.mark.parametrize("header", [b"Content-Length: %d" % MIB, b"Transfer-Encoding: chunked"])
async def test_large_request_bodies_are_limited_to_the_tenants_share(
    header: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shared_limit, "QUEUE_TIMEOUT_S", 0.01)
    head = b"POST /1 HTTP/1.1\r\nHost: a\r\n%s\r\n\r\n"
    async with running() as server:
        for _ in range(SHARE):
            await server.send(head % header)
            await server.started.get()
        assert await status_of(await server.send(head % header)) == 429
        assert await status_of(await server.send(head % b"Content-Length: 2" + b"{}")) == 200


@pytest.mark.parametrize(
    ("data", "responses"),
    [(UNFINISHED_HEAD, 0), (SMALL + UNFINISHED_HEAD, 1), (SMALL * (PIPELINED_MAX + 1), 1)],
    ids=["unfinished headers", "unfinished headers after a request", "pipelined requests"],
)
async def test_a_connection_that_buffers_requests_is_closed(data: bytes, responses: int) -> None:
    async with running() as server:
        received = await read_until_closed(await server.send(data))
    assert received.count(b" 200 OK") == received.count(b"Connection: close") == responses


async def test_bodies_and_earlier_requests_do_not_count_as_headers() -> None:
    async with running() as server, aiohttp.ClientSession("http://{}:{}".format(*server.address)) as session:
        for size in [0, MIB] * 10:
            async with session.post("/1", data=b"x" * size, headers={"X-Padding": "x" * 8000}) as response:
                assert (response.status, response.headers.get("Connection")) == (200, None)


async def test_a_request_may_be_pipelined_behind_a_large_body() -> None:
    size = HEAD_BYTES_MAX + 1000
    post = b"POST /0 HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s" % (size, b"x" * size)
    async with running() as server:
        stream = await server.send(post + SMALL)
        assert [await status_of(stream), await status_of(stream)] == [200, 200]


async def test_tenants_take_turns_to_parse_in_separate_iterations(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "PARSING_S", 1e-12)
    tracked, parsed = connections.Connections(), list[bytes]()
    for name in "aaav":
        tracked.add(transport := Mock())
        tracked.assign(transport, shared_limit.Tenant(name))
        tracked.defer(transport, partial(tracked.parse, parsed.append, name.encode()))
    for count in range(1, 5):
        await asyncio.sleep(0)
        assert b"".join(parsed) == b"avaa"[:count]


async def test_reads_beyond_the_time_for_parsing_are_deferred_and_complete(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "PARSING_S", 1e-12)
    deferred = Mock(wraps=connections.Connections.defer)
    monkeypatch.setattr(connections.Connections, "defer", lambda *arguments: deferred(*arguments))
    chunked = b"POST /1 HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n" + b"64\r\n%s\r\n" % bytes(100) * 2000
    async with running() as server:
        streams = [await server.send(b"") for _ in range(8)]
        for request in (chunked + b"0\r\n\r\n", SMALL):
            for _, writer in streams:
                writer.write(request)
            assert [await status_of(stream) for stream in streams] == [200] * 8
    assert deferred.call_count >= 7


@pytest.mark.parametrize("stays_paused", [False, True])
async def test_a_connection_reads_only_if_neither_deferred_nor_paused_by_aiohttp(
    stays_paused: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    own, peer = socket.socketpair()
    handler = ProblemHandler(web.Server(Mock()), connections.Connections())
    transport, _ = await asyncio.get_running_loop().connect_accepted_socket(lambda: handler, own)
    with peer, closing(transport):
        with monkeypatch.context() as patch:
            patch.setattr(connections, "PARSING_S", 0)
            handler.data_received(b"GET")
        handler.transport.pause_reading()
        if not stays_paused:
            handler.transport.resume_reading()
        assert not transport.is_reading()
        await asyncio.sleep(0)
        assert transport.is_reading() is not stays_paused
    await asyncio.sleep(0)
