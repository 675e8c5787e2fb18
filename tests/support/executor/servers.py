"""Real servers on loopback, and assignments that call them."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from aiohttp import web

from executor.base.interface import Assignment, Outcome, OutputSink
from executor.base.pacing import CURRENT_TEAM
from executor.http.executor import HttpExecutor
from tests.support.paths import ROOT

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]
STARTED_MS = 1_796_000_400_000
RawHandler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


def assignment(url: str, *, args: bytes = b"null", timeout_s: float = 30.0, **target: Any) -> Assignment:
    return Assignment(
        run_id="0193f2aa-01JD",
        job_id="01JD",
        attempt=2,
        fence_token=7,
        due_at="2026-11-30T01:00:00.000Z",
        target={"type": "http", "url": url} | target,
        args=args,
        timeout_s=timeout_s,
        started_ms=STARTED_MS,
    )


@contextlib.asynccontextmanager
async def serving(handler: Handler, tls: ssl.SSLContext | None = None) -> AsyncIterator[str]:
    app = web.Application()
    app.router.add_route("*", "/{tail:.*}", handler)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls)
    await site.start()
    try:
        yield f"http{'s' if tls else ''}://127.0.0.1:{runner.addresses[0][1]}"
    finally:  # uvloop cannot close while a server listens, so a failed test would hang.
        await runner.cleanup()


@contextlib.asynccontextmanager
async def serving_raw(handle: RawHandler) -> AsyncIterator[str]:
    """Run a raw TCP server that passes each connection to `handle` once the request headers have arrived."""

    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            await reader.readuntil(b"\r\n\r\n")
            await handle(reader, writer)

    server = await asyncio.start_server(connected, "127.0.0.1", 0)
    async with server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"


async def respond_ok(request: web.Request) -> web.StreamResponse:
    return web.Response(text="ok")


class Recorder:
    def __init__(self) -> None:
        self.requests: list[tuple[web.Request, bytes]] = []

    async def record(self, request: web.Request) -> web.StreamResponse:
        self.requests.append((request, await request.read()))
        return web.Response(text="done", headers={"Set-Cookie": "a=b"})


class Collected:
    """An OutputSink that keeps all output and signals each write."""

    def __init__(self) -> None:
        self.data = b""
        self.skipped = 0
        self.received = asyncio.Event()

    def write(self, data: bytes) -> None:
        self.data += data
        self.received.set()

    def skip(self, size: int) -> None:
        self.skipped += size


async def run(http: HttpExecutor, assignment: Assignment, output: OutputSink | None = None) -> Outcome:
    return await http.run(assignment, output or Collected())


async def outcome_of(
    http: HttpExecutor, response: web.Response, output: OutputSink | None = None, **fields: Any
) -> Outcome:
    async def handler(request: web.Request) -> web.StreamResponse:
        return response

    async with serving(handler) as url:
        return await run(http, assignment(url, **fields), output)


class FakeResolver:
    """Resolves every name to `address`, or fails with it if it is an error."""

    def __init__(self, address: str | OSError) -> None:
        self.address = address

    async def __call__(self, host: str, port: int) -> list[Any]:
        if isinstance(self.address, OSError):
            raise self.address
        family = socket.AF_INET6 if ":" in self.address else socket.AF_INET
        return [(family, socket.SOCK_STREAM, 0, "", (self.address, port))]


def self_signed() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(ROOT / "tests" / "executor" / "self_signed.pem")
    return context


async def run_as(team: str, http: HttpExecutor, assignment: Assignment) -> tuple[Outcome, str]:
    """Run an attempt for a team, and return its outcome and its log."""
    output, previous = Collected(), CURRENT_TEAM.set(team)
    try:
        return await http.run(assignment, output), output.data.decode()
    finally:
        CURRENT_TEAM.reset(previous)
