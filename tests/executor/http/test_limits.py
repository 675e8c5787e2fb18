"""HTTP attempts against real servers: timeouts, large responses and connection errors."""

import asyncio
import socket
import threading
import time
from typing import Any

import pytest
from aiohttp import web

from executor.base.interface import Outcome, OutcomeKind
from executor.base.pacing import CURRENT_TEAM
from executor.http.connection import Connection
from executor.http.executor import HttpExecutor
from tests.support.executor.servers import (
    Collected,
    FakeResolver,
    assignment,
    respond_ok,
    run,
    self_signed,
    serving,
    serving_raw,
)
from tests.support.executor.timeouts import HttpTimeouts

PIECE_BYTES = 64 * 1024

# Limits


@pytest.mark.parametrize("stalls_after", ["send", "data_received"])
async def test_a_response_that_arrives_in_time_counts_although_the_node_stalls(
    http: HttpExecutor, timeouts: HttpTimeouts, monkeypatch: pytest.MonkeyPatch, stalls_after: str
) -> None:
    def respond() -> None:
        with listener.accept()[0] as peer:
            peer.recv(65536)
            peer.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            has_responded.set()
            peer.recv(1)

    def stall(*arguments: Any) -> None:
        step(*arguments)
        has_responded.wait(30)
        timeouts.start()
        time.sleep(0.05)

    has_responded, step = threading.Event(), getattr(Connection, stalls_after)
    monkeypatch.setattr(Connection, stalls_after, stall)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=respond, daemon=True).start()
        outcome = await run(http, assignment(f"http://127.0.0.1:{listener.getsockname()[1]}", timeout_s=0.01))
    assert outcome == Outcome(kind=OutcomeKind.SUCCEEDED, status=200)


async def test_response_body_is_streamed(http: HttpExecutor) -> None:
    output = Collected()

    async def handler(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        await response.write(b"first, ")
        await asyncio.wait_for(output.received.wait(), 5)
        assert output.data == b"first, "
        await response.write(b"then the rest")
        return response

    async with serving(handler) as url:
        outcome = await run(http, assignment(url), output)
    assert outcome == Outcome(kind=OutcomeKind.SUCCEEDED, status=200)
    assert output.data == b"first, then the rest"


async def test_endless_response_is_truncated(http: HttpExecutor, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executor.http.connection.RESPONSE_BYTES_MAX", 4 * PIECE_BYTES)
    broken = asyncio.Event()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        try:
            while True:
                writer.write(b"x" * PIECE_BYTES)
                await writer.drain()
        except ConnectionError:
            broken.set()

    async with serving_raw(handle) as url:
        outcome = await run(http, assignment(url))
        await asyncio.wait_for(broken.wait(), 5)
    assert outcome.kind == OutcomeKind.SUCCEEDED


async def test_timeout_closes_the_connection(http: HttpExecutor, timeouts: HttpTimeouts) -> None:
    gone = asyncio.Event()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        timeouts.start()
        await reader.read()
        gone.set()

    async with serving_raw(handle) as url:
        outcome = await run(http, assignment(url, timeout_s=0.05))
        await asyncio.wait_for(gone.wait(), 5)
    assert outcome == Outcome(kind=OutcomeKind.TIMED_OUT, detail="no response within 0.05 s")


async def test_slow_body_times_out_and_keeps_partial_output(http: HttpExecutor, timeouts: HttpTimeouts) -> None:
    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf")
        await reader.read()

    async with serving_raw(handle) as url:
        output = Collected()
        running = asyncio.create_task(run(http, assignment(url, timeout_s=0.1), output))
        await asyncio.wait_for(output.received.wait(), 30)
        timeouts.start()
        outcome = await running
    detail = "the response was not complete within 0.1 s"
    assert outcome == Outcome(kind=OutcomeKind.TIMED_OUT, status=200, detail=detail)
    assert output.data == b"half"


async def test_waiting_for_a_slot_does_not_count_towards_the_timeout(timeouts: HttpTimeouts) -> None:
    http = HttpExecutor(connections_max=1)

    async def handler(request: web.Request) -> web.StreamResponse:
        if request.path == "/stuck":
            timeouts.start()
            await asyncio.Event().wait()
        return web.Response()

    async with serving(handler) as url:
        stuck, quick = await asyncio.gather(
            run(http, assignment(f"{url}/stuck", timeout_s=0.1)), run(http, assignment(f"{url}/quick", timeout_s=0.08))
        )
        await http.close()
    assert (stuck.kind, quick.kind) == (OutcomeKind.TIMED_OUT, OutcomeKind.SUCCEEDED)


async def test_a_cancelled_attempt_is_killed_at_once(http: HttpExecutor) -> None:
    arrived, gone = asyncio.Event(), asyncio.Event()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        arrived.set()
        await reader.read()
        gone.set()

    async with serving_raw(handle) as url:
        attempt = asyncio.create_task(run(http, assignment(url)))
        await asyncio.wait_for(arrived.wait(), 5)
        attempt.cancel()
        with pytest.raises(asyncio.CancelledError):
            await attempt
        await asyncio.wait_for(gone.wait(), 5)


async def test_cancellation_wins_over_a_simultaneous_timeout(http: HttpExecutor, timeouts: HttpTimeouts) -> None:
    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        timeouts.expire()
        attempt.cancel()

    async with serving_raw(handle) as url:
        attempt = asyncio.create_task(run(http, assignment(url)))
        with pytest.raises(asyncio.CancelledError):
            await attempt


# Errors


@pytest.mark.parametrize("method", ["POST", "GET", "PUT", "DELETE"])
async def test_an_attempt_reaches_its_target_once_even_if_the_connection_breaks(
    http: HttpExecutor, method: str
) -> None:
    connections = 0

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal connections
        connections += 1

    async with serving_raw(handle) as url:
        outcome = await run(http, assignment(url, method=method))
    assert outcome == Outcome(kind=OutcomeKind.FAILED, detail="the connection was closed without a response")
    assert connections == 1


async def test_a_refused_connection_is_a_failure_in_one_line(http: HttpExecutor) -> None:
    async with serving(respond_ok) as url:
        port = url.rpartition(":")[2]
    outcome = await run(http, assignment(f"{url}/?token=s3cret"))
    assert outcome == Outcome(
        kind=OutcomeKind.FAILED, detail=f"cannot connect to 127.0.0.1:{port}: Connection refused", is_unsent=True
    )


@pytest.mark.parametrize(
    ("response", "detail"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf", "the response ended before it was complete"),
        (b"SSH-2.0-OpenSSH_9.6\r\n", "the response is not valid HTTP"),
    ],
)
async def test_broken_response_fails_the_attempt(http: HttpExecutor, response: bytes, detail: str) -> None:
    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(response)

    async with serving_raw(handle) as url:
        outcome = await run(http, assignment(url))
    assert (outcome.kind, outcome.detail) == (OutcomeKind.FAILED, detail)


async def test_an_unknown_host_is_a_failure_in_one_line() -> None:
    http = HttpExecutor(resolver=FakeResolver(socket.gaierror(-2, "Name or service not known")))
    outcome = await run(http, assignment("http://nowhere.example/?token=s3cret"))
    await http.close()
    assert outcome == Outcome(
        kind=OutcomeKind.FAILED, detail="cannot resolve nowhere.example: Name or service not known", is_unsent=True
    )


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # asyncio's transport for the rejected handshake
async def test_an_untrusted_certificate_is_a_failure_in_one_line(http: HttpExecutor) -> None:
    async with serving(respond_ok, self_signed()) as url:
        outcome = await run(http, assignment(url))
    port = url.rpartition(":")[2]
    assert outcome == Outcome(
        kind=OutcomeKind.FAILED,
        detail=f"the TLS certificate of 127.0.0.1:{port} is not trusted: self-signed certificate",
        is_unsent=True,
    )


async def test_verify_tls_can_be_disabled(http: HttpExecutor) -> None:
    async with serving(respond_ok, self_signed()) as url:
        outcome = await run(http, assignment(url, verify_tls=False))
    assert outcome.kind == OutcomeKind.SUCCEEDED


async def test_tls_to_a_plain_server_is_a_failure_in_one_line(http: HttpExecutor) -> None:
    async with serving(respond_ok) as url:
        outcome = await run(http, assignment(url.replace("http:", "https:")))
    assert outcome.kind == OutcomeKind.FAILED
    assert (outcome.detail or "").startswith("the TLS handshake with 127.0.0.1:")
    assert "\n" not in (outcome.detail or "")


@pytest.mark.parametrize("target", [{"url": "no url"}, {"url": "http://x", "success_codes": "fine"}, {"url": 3}])
async def test_invalid_target_fails_without_raising(http: HttpExecutor, target: Any) -> None:
    outcome = await run(http, assignment(**target))
    assert outcome.kind == OutcomeKind.FAILED
    assert outcome.detail


async def test_teams_do_not_share_connections(http: HttpExecutor, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executor.http.client.IDLE_S", 60)
    peers = []

    async def handler(request: web.Request) -> web.StreamResponse:
        peers.append(request.transport)
        return web.Response()

    async with serving(handler) as url:
        for team in ("red", "blue", "red"):
            CURRENT_TEAM.set(team)
            await run(http, assignment(url))
    assert peers[0] is peers[2] is not peers[1]
