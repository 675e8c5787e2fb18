"""Connection reuse, the pace of new connections, TLS session resumption, and connections opened ahead of time."""

import asyncio
import contextlib
import socket
import ssl
import struct
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import pytest
import uvloop
from msgspec.structs import replace

from executor.base import resolver
from executor.base.interface import Assignment, OutcomeKind
from executor.http import client, connection, connector, tls
from executor.http.client import AGE_MAX_S
from executor.http.egress import EgressRules
from executor.http.executor import HttpExecutor
from node.runner.attempts import Attempts
from tests.support.executor.servers import FakeResolver, assignment, run, run_as, self_signed
from tests.support.executor.timeouts import HttpTimeouts
from tests.support.node.runner import NO_SECRETS, Clock, RecordingSink, claimed

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
SUCCEEDED, FAILED, LOST = OutcomeKind.SUCCEEDED, OutcomeKind.FAILED, OutcomeKind.LOST


@dataclass
class Server:
    """A server that records its connections. It sends `replies` in turn on each, and closes it at the next request."""

    replies: list[bytes] | None = None
    """None for any number of successful responses."""
    url: str = ""
    writers: list[asyncio.StreamWriter] = field(default_factory=list)
    resumed: list[bool] = field(default_factory=list)
    requests: int = 0
    may_respond: asyncio.Event = field(default_factory=asyncio.Event)

    def call(self, **changes: Any) -> Assignment:
        return replace(assignment(self.url, method="GET", verify_tls=False), **changes)

    async def handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.append(writer)
        if (secure := writer.get_extra_info("ssl_object")) is not None:
            self.resumed.append(secure.session_reused)
        replies = iter(self.replies) if self.replies is not None else iter(lambda: OK, None)
        with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError, OSError):
            while True:
                await reader.readuntil(b"\r\n\r\n")
                self.requests += 1
                await self.may_respond.wait()
                writer.write(reply := next(replies, b""))
                if reply != OK:
                    return


@contextlib.asynccontextmanager
async def serve(context: ssl.SSLContext | None = None, replies: list[bytes] | None = None) -> AsyncIterator[Server]:
    server = Server(replies)
    server.may_respond.set()
    listener = await asyncio.start_server(server.handle, "127.0.0.1", 0, ssl=context)
    server.url = f"http{'s' if context else ''}://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
    try:
        yield server
    finally:
        listener.close()
        for writer in server.writers:
            writer.transport.abort()


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.002)


def warm_up(http: HttpExecutor, server: Server, count: int, in_s: float = 60, teams: Sequence[str] = ("",)) -> None:
    http.warm_up([(team, http.prepare(server.call().target, b"null"), True) for team in teams] * count, in_s)


def idle(http: HttpExecutor) -> list[int]:
    return [len(pool.idle) for pool in http.client._pools.values()]


@pytest.fixture(autouse=True)
def long_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "IDLE_S", 60)
    monkeypatch.setattr(client, "OPEN_EACH_S", 60)
    monkeypatch.setattr(client, "AGE_MAX_S", 600)
    monkeypatch.setattr(connection, "STALE_WITHIN_S", 60)


@pytest.fixture
def one_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the node open one connection, and the next only much later."""
    monkeypatch.setattr(connector, "CONNECT_COST_S", 600)


# Stale connections


@pytest.mark.parametrize("is_tls", [False, True])
@pytest.mark.parametrize(
    ("replies", "may_redeliver", "kinds"),
    [
        ([OK], True, [SUCCEEDED, LOST]),
        ([OK], False, [SUCCEEDED, SUCCEEDED]),
        ([], True, [FAILED, FAILED]),
        ([OK, b"HTTP/1.1 2"], True, [SUCCEEDED, FAILED]),
        ([OK, b"HTTP/1.1 102 Processing\r\n\r\n"], True, [SUCCEEDED, FAILED]),
    ],
)
async def test_only_a_pooled_connection_that_closes_in_silence_is_stale(
    http: HttpExecutor, is_tls: bool, replies: list[bytes], may_redeliver: bool, kinds: list[OutcomeKind]
) -> None:
    async with serve(self_signed() if is_tls else None, replies) as server:
        outcomes = [await run(http, server.call(may_redeliver=may_redeliver)) for _ in kinds]
    assert [(one.kind, bool(one.detail)) for one in outcomes] == [(kind, kind is not SUCCEEDED) for kind in kinds]
    assert server.requests == 2, "the client never resends a request"


async def test_a_connection_that_breaks_late_fails_the_attempt(
    http: HttpExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "STALE_WITHIN_S", 0)
    async with serve(replies=[OK]) as server:
        assert [(await run(http, server.call())).kind for _ in range(2)] == [SUCCEEDED, FAILED]


@pytest.mark.parametrize("run_loop", [asyncio.run, uvloop.run])
@pytest.mark.parametrize(
    ("has_arrived", "is_reset", "kind"),
    [(False, True, LOST), (True, True, FAILED), (False, False, LOST), (True, False, OutcomeKind.TIMED_OUT)],
)
def test_a_late_reset_or_a_timeout_uses_no_retry_if_the_request_never_arrived(
    monkeypatch: pytest.MonkeyPatch,
    run_loop: Callable[..., OutcomeKind],
    has_arrived: bool,
    is_reset: bool,
    kind: OutcomeKind,
) -> None:
    """A server whose listen queue is full ignores the segments of a connection that looks open to the client."""

    def write_and_reset(opened: connection.Connection, request: bytes) -> None:
        peer = listener.accept()[0]
        if not has_arrived:
            ip_minttl = 21  # It drops segments with a lower TTL. Unlike a socket filter, it needs no privilege.
            peer.setsockopt(socket.IPPROTO_IP, ip_minttl, 255)
        peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        write(opened, request)
        peers.enter_context(peer)
        if is_reset:
            asyncio.get_running_loop().call_later(0.1, peer.close)

    async def call() -> OutcomeKind:
        http = HttpExecutor()
        try:
            server = Server(url=f"http://127.0.0.1:{listener.getsockname()[1]}")
            return (await run(http, server.call(timeout_s=60 if is_reset else 0.8))).kind
        finally:
            await http.close()

    write = connection.Connection._write
    monkeypatch.setattr(connection.Connection, "_write", write_and_reset)
    monkeypatch.setattr(connection, "STALE_WITHIN_S", 0)
    with socket.create_server(("127.0.0.1", 0)) as listener, contextlib.ExitStack() as peers:
        assert run_loop(call()) is kind


@pytest.mark.slow
async def test_connections_follow_the_size_of_a_small_listen_queue(http: HttpExecutor) -> None:
    """The kernel drops the connections that do not fit. Their retransmissions coincide, and leave some half open."""
    loop, sizes = asyncio.get_running_loop(), []

    async def serve_one_at_a_time() -> None:
        while True:
            with (await loop.sock_accept(listener))[0] as peer, contextlib.suppress(OSError):
                if await loop.sock_recv(peer, 4096):
                    sizes.extend(server.queue_size for server in http.client._servers.values())
                    await asyncio.sleep(0.03)
                    await loop.sock_sendall(peer, OK.replace(b"OK", b"OK\r\nConnection: close"))

    with socket.create_server(("127.0.0.1", 0), backlog=2) as listener:
        listener.setblocking(False)
        serving = asyncio.create_task(serve_one_at_a_time())
        call = Server(url=f"http://127.0.0.1:{listener.getsockname()[1]}").call(may_redeliver=False)
        outcomes = await asyncio.gather(*(run(http, call) for _ in range(80)))
        serving.cancel()
        await asyncio.wait([serving])
    assert {(outcome.kind, outcome.detail) for outcome in outcomes} == {(SUCCEEDED, None)} and len(sizes) == 80
    assert min(sizes) < client.UNACCEPTED_MAX / 2


async def test_an_idle_connection_does_not_block_a_server_with_one_thread(http: HttpExecutor) -> None:
    server, thread = Server(), asyncio.Lock()

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async with thread:
            await server.handle(reader, writer)

    server.may_respond.set()
    async with await asyncio.start_server(handle, "127.0.0.1", 0) as listener:
        server.url = f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        outcomes = await asyncio.gather(*(run(http, server.call(timeout_s=20)) for _ in range(2)))
        await http.close()
    assert [outcome.kind for outcome in outcomes] == [SUCCEEDED, SUCCEEDED]


# Pacing


@pytest.mark.usefixtures("one_connection")
async def test_waiting_requests_share_released_connections_without_timing_out(
    http: HttpExecutor, timeouts: HttpTimeouts
) -> None:
    async with serve() as server:
        server.may_respond.clear()
        first = asyncio.create_task(run(http, server.call()))
        others = [asyncio.create_task(run(http, server.call(timeout_s=0.001))) for _ in range(20)]
        await until(lambda: server.requests == 1)
        timeouts.start()
        others.pop(3).cancel()
        await asyncio.sleep(0.01)  # Timers fire in order, so a running one of 1 ms would have expired.
        server.may_respond.set()
        assert {outcome.kind for outcome in await asyncio.gather(first, *others)} == {SUCCEEDED}
    assert (len(server.writers), server.requests) == (1, 20)


@pytest.mark.usefixtures("one_connection")
async def test_a_call_that_waits_for_a_connection_has_not_started(http: HttpExecutor) -> None:
    sink, clock = RecordingSink(), Clock()
    attempts = Attempts(
        slots=16,
        start_report_after_s=1.0,
        clock=clock,
        executors={"http": http},
        sink=sink,
        logs=sink,
        may_start=lambda: True,
        secrets=NO_SECRETS,
    )
    async with serve() as server:
        server.may_respond.clear()
        calls = {name: claimed(name) for name in ("a", "late", "paused", "stopped", "waits")}
        calls["late"].start_by_ms = 105_000
        for call in calls.values():
            call.definition.target = server.call().target
        attempts.take(calls.values())
        attempts.step()
        await until(lambda: server.requests == 1)
        assert attempts.remove_late() == []
        clock.now_s = 110
        attempts.step()
        assert attempts.remove_late() == [calls["late"]]
        assert attempts.remove_waiting(lambda call: call.claim.run_id in ("a", "paused")) == [calls["paused"]]
        assert attempts.stop({calls["stopped"].key}) == [calls["stopped"]]
        server.may_respond.set()
        await until(lambda: not attempts)
    assert server.requests == 2
    assert (sink.finished, sink.losses) == ([("a", SUCCEEDED), ("waits", SUCCEEDED)], [])
    assert sink.lasted == [("a", 100_000)]
    assert sink.start_times == [("a", 100_000), ("waits", 110_000)]
    assert attempts.running_by_kind() == {"http": 0}


@pytest.mark.usefixtures("one_connection")
@pytest.mark.parametrize("cause", ["window", "fence", "lease"])
async def test_a_queued_call_is_not_sent_or_lost_after_its_window_or_lease(http: HttpExecutor, cause: str) -> None:
    sink, clock = RecordingSink(), Clock()
    attempts = Attempts(
        slots=16,
        start_report_after_s=1.0,
        clock=clock,
        executors={"http": http},
        sink=sink,
        logs=sink,
        may_start=lambda: cause != "fence" or clock.now_s < 110,
        secrets=NO_SECRETS,
    )
    async with serve() as server:
        server.may_respond.clear()
        first, second = claimed("a"), claimed("b")
        first.definition.target = second.definition.target = server.call().target
        second.start_by_ms = 105_000 if cause == "window" else None
        attempts.take([first, second])
        attempts.step()
        await until(lambda: server.requests == 1)
        clock.now_s = 110
        if cause == "lease":
            assert attempts.kill("lease_expired", lambda one: one is second) == 0
        server.may_respond.set()
        await until(lambda: not attempts)
    assert (server.requests, sink.finished, sink.losses, attempts.waiting) == (1, [("a", SUCCEEDED)], [], 1)


@pytest.mark.parametrize(("scheme", "opened"), [("https", client.UNACCEPTED_MIN), ("http", client.UNACCEPTED_MAX + 1)])
async def test_all_teams_together_leave_few_connections_with_a_busy_server(
    http: HttpExecutor, scheme: str, opened: int
) -> None:
    server, writers = Server(), []
    async with (
        await asyncio.start_server(lambda _, one: writers.append(one), "127.0.0.1", 0) as listener,
        serve() as other,
    ):
        server.url = f"{scheme}://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        calls = [asyncio.create_task(run_as(f"team-{n}", http, server.call())) for n in range(opened + 4)]
        await until(lambda: len(writers) >= opened)
        assert (await run(http, other.call())).kind is SUCCEEDED
        assert len(writers) == opened
        for task in calls:
            task.cancel()
        await asyncio.gather(*calls, return_exceptions=True)
        for writer in writers:
            writer.transport.abort()


async def test_handshakes_with_a_plain_port_do_not_hold_up_its_plain_calls(http: HttpExecutor) -> None:
    async with serve() as server:
        server.may_respond.clear()
        mistyped = Server(url=server.url.replace("http", "https")).call()
        calls = [asyncio.create_task(run_as("a", http, mistyped)) for _ in range(2 * client.UNACCEPTED_MIN)]
        await until(lambda: len(server.writers) >= client.UNACCEPTED_MIN)
        calls += [asyncio.create_task(run_as("b", http, server.call())) for _ in range(3)]
        await until(lambda: server.requests == 3)
        assert not any(task.done() for task in calls)
        for task in calls:
            task.cancel()
        await asyncio.gather(*calls, return_exceptions=True)
        server.may_respond.set()


async def test_slow_calls_to_a_server_that_accepts_them_all_start(http: HttpExecutor) -> None:
    async with serve() as server:
        server.may_respond.clear()
        calls = asyncio.gather(*(run(http, server.call()) for _ in range(100)))
        await until(lambda: server.requests == 100)
        server.may_respond.set()
        assert {outcome.kind for outcome in await calls} == {SUCCEEDED}


async def test_calls_that_may_not_repeat_reuse_connections_only_under_load(
    http: HttpExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "UNACCEPTED_MAX", 3)
    monkeypatch.setattr(client, "STALL_S", 60)
    async with serve() as server:
        assert {(await run(http, server.call(may_redeliver=False))).kind for _ in range(10)} == {SUCCEEDED}
    assert len(server.writers) == 3


async def test_calls_that_may_not_repeat_reuse_a_connection_if_handshakes_do_not_keep_up(http: HttpExecutor) -> None:
    def serve_one_connection() -> None:
        with self_signed().wrap_socket(listener.accept()[0], server_side=True) as peer:
            peer.settimeout(30)
            for _ in range(10):
                assert peer.recv(65536)
                peer.sendall(OK)
            peer.recv(65536)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        call = Server(url=f"https://127.0.0.1:{listener.getsockname()[1]}").call(may_redeliver=False)
        calls = [asyncio.create_task(run(http, call)) for _ in range(20)]
        await asyncio.to_thread(serve_one_connection)
    assert [outcome.kind for outcome in await asyncio.gather(*calls)].count(SUCCEEDED) == 10


async def test_a_request_that_crosses_the_servers_close_is_sent_on_another_connection(
    http: HttpExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    def close_first(pooled: connection.Connection, request: bytes) -> None:
        if server.requests == 1 == len(server.writers):
            with server.writers[0].get_extra_info("socket").dup() as peer:
                peer.shutdown(socket.SHUT_RDWR)
        write(pooled, request)

    write = connection.Connection._write
    monkeypatch.setattr(connection.Connection, "_write", close_first)
    async with serve() as server:
        assert [(await run(http, server.call())).kind for _ in range(2)] == [SUCCEEDED, SUCCEEDED]
    assert (server.requests, len(server.writers)) == (2, 2)


@pytest.mark.parametrize("is_busy", [False, True])
async def test_calls_follow_a_name_that_moves(monkeypatch: pytest.MonkeyPatch, is_busy: bool) -> None:
    assert AGE_MAX_S + resolver.RESOLVE_CACHE_S < 60
    monkeypatch.setattr(client, "AGE_MAX_S", 0.05)
    monkeypatch.setattr(resolver, "RESOLVE_CACHE_S", 0)
    http, new = HttpExecutor(resolver=(names := FakeResolver("127.0.0.1"))), Server()
    new.may_respond.set()
    async with serve() as old, await asyncio.start_server(new.handle, "127.0.0.2", old.url.rpartition(":")[2]):
        old.url = old.url.replace("127.0.0.1", "moving.test")
        await run(http, old.call())
        names.address = "127.0.0.2"
        async with asyncio.timeout(10):
            while not new.requests:
                await asyncio.sleep(0 if is_busy else 0.02)
                assert (await run(http, old.call())).kind is SUCCEEDED
        await http.close()


@pytest.mark.parametrize("is_tls", [False, True])
@pytest.mark.parametrize("pause_s", [0, 0.02])
async def test_a_body_that_a_reset_cuts_off_is_a_failure(http: HttpExecutor, is_tls: bool, pause_s: float) -> None:
    def respond() -> None:
        peer = listener.accept()[0]
        with self_signed().wrap_socket(peer, server_side=True) if is_tls else peer as peer:
            peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            peer.recv(65536)
            peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            peer.sendall(b"HTTP/1.0 200 OK\r\n\r\nhalf")
            threading.Event().wait(pause_s)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        call = Server(url=f"http{'s' * is_tls}://127.0.0.1:{listener.getsockname()[1]}").call()
        outcome, _ = await asyncio.gather(run(http, call), asyncio.to_thread(respond))
    assert (outcome.kind, outcome.detail) == (FAILED, "the response ended before it was complete")


@pytest.mark.parametrize(
    ("scheme", "reply"),
    [
        ("http", b"\0\0\6\4\0\0\0\0\0\0\5\0\0\x40\0"),
        ("http", b"\0\0\x08\7\0\0\0\0\0\0\0\0\0\0\0\0\1"),
        ("https", b"\x15\3\3\0\2\2\x78"),
    ],
    ids=["SETTINGS", "GOAWAY", "no_application_protocol"],
)
async def test_the_error_for_a_server_without_http_1_says_so(http: HttpExecutor, scheme: str, reply: bytes) -> None:
    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(65536)
        writer.write(reply)
        writer.close()

    async with await asyncio.start_server(handle, "127.0.0.1", 0) as listener:
        outcome = await run(http, assignment(f"{scheme}://127.0.0.1:{listener.sockets[0].getsockname()[1]}"))
    assert "the server speaks only HTTP/2" in str(outcome.detail)


async def test_a_slow_handshake_delays_only_its_own_team(http: HttpExecutor, monkeypatch: pytest.MonkeyPatch) -> None:
    is_computing, may_end, step = threading.Event(), threading.Event(), tls.TlsStream.continue_handshake

    def first_is_slow(stream: tls.TlsStream, received: bytes) -> bool:
        if received and not is_computing.is_set():
            is_computing.set()
            may_end.wait(30)
        return step(stream, received)

    monkeypatch.setattr(tls.TlsStream, "continue_handshake", first_is_slow)
    async with serve(self_signed()) as server:
        slow = asyncio.create_task(run_as("a", http, server.call()))
        await until(is_computing.is_set)
        assert (await run_as("b", http, server.call()))[0].kind is SUCCEEDED
        assert not slow.done()
        may_end.set()
        assert (await slow)[0].kind is SUCCEEDED


async def test_teams_take_turns_to_open_connections(http: HttpExecutor, monkeypatch: pytest.MonkeyPatch) -> None:
    teams, open_connection = [], client.HttpClient._open
    monkeypatch.setattr(
        client.HttpClient, "_open", lambda self, pool: teams.append(pool.team) or open_connection(self, pool)
    )
    async with contextlib.AsyncExitStack() as stack:
        calls = [(team, await stack.enter_async_context(serve())) for team in "aaaaab"]
        await asyncio.gather(*(run_as(team, http, server.call()) for team, server in calls))
    assert "b" in teams[:3]


# TLS


@pytest.mark.slow
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_sessions_are_resumed_within_a_team_for_a_limited_time(
    http: HttpExecutor, version: ssl.TLSVersion, monkeypatch: pytest.MonkeyPatch
) -> None:
    context = self_signed()
    context.maximum_version = version
    async with serve(context) as server:
        for team in ("a", "a", "b", "expired", "expired"):
            monkeypatch.setattr(tls, "SESSION_KEPT_S", 0 if team == "expired" else 600)
            assert (await run_as(team, http, server.call(may_redeliver=False)))[1] == "ok"
        verified = await run_as("a", http, assignment(server.url))
    assert server.resumed == [False, True, False, False, False]
    assert "is not trusted" in str(verified[0].detail), "an unverified session is not resumed by a verifying job"


async def test_a_session_is_not_resumed_after_a_failed_handshake(http: HttpExecutor) -> None:
    context, alerts = self_signed(), [None, None, ssl.ALERT_DESCRIPTION_INTERNAL_ERROR]
    context.sni_callback = lambda *_: alerts.pop(0) if alerts else None
    async with serve(context) as server:
        kinds = [(await run(http, server.call(may_redeliver=False))).kind for _ in range(4)]
    assert (kinds, server.resumed) == ([SUCCEEDED, SUCCEEDED, FAILED, SUCCEEDED], [False, True, False])


async def test_a_long_request_and_response_pass_through_tls(http: HttpExecutor) -> None:
    body = "abcdefghij" * 30_000

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.0 200 OK\r\n\r\n" + await reader.readexactly(len(body)))
        writer.close()

    async with await asyncio.start_server(echo, "127.0.0.1", 0, ssl=self_signed()) as listener:
        url = f"https://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        outcome, output = await run_as("a", http, assignment(url, body=body, verify_tls=False))
    assert (outcome.kind, output == body) == (SUCCEEDED, True)


async def test_a_flood_of_session_tickets_is_decrypted_within_the_cpu_budget(
    http: HttpExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes, decrypt = [], tls.TlsStream.decrypt

    def measured(stream: tls.TlsStream, received: bytes) -> bytes:
        sizes.append(len(received))
        return decrypt(stream, received)

    monkeypatch.setattr(tls.TlsStream, "decrypt", measured)
    context = self_signed()
    context.num_tickets = 500
    async with serve(context) as server:
        assert [(await run_as("a", http, server.call()))[1] for _ in range(2)] == ["ok", "ok"]
    assert max(sizes) <= connection.UNPACED_TLS_BYTES_MAX < sum(sizes) / 10
    assert len(server.writers) == 1


# Warm-up


async def test_a_burst_uses_the_connections_opened_for_it(http: HttpExecutor, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "STALL_S", 60)
    async with serve(self_signed()) as server, serve() as plain:
        for count in (3, 5, 5):
            warm_up(http, server, count)
        warm_up(http, plain, 5)
        await until(lambda: sum(idle(http)) == 5)
        assert server.requests == 0
        outcomes = await asyncio.gather(*(run(http, server.call()) for _ in range(5)))
        await http.close()
    assert ({outcome.kind for outcome in outcomes}, len(server.writers), plain.writers) == ({SUCCEEDED}, 5, [])


@pytest.mark.parametrize(
    ("idle_s", "tolerant", "connections"),
    [(61, [False], 2), (0, [False], 1), (61, [True], 1), (61, [True, False], 1)],
)
async def test_only_a_call_that_tolerates_loss_takes_a_connection_opened_long_ago(
    http: HttpExecutor, monkeypatch: pytest.MonkeyPatch, idle_s: int, tolerant: list[bool], connections: int
) -> None:
    monkeypatch.setattr(client, "STALL_S", 60)
    async with serve(self_signed()) as server:
        warm_up(http, server, 1)
        [pool] = http.client._pools.values()
        await until(lambda: bool(pool.idle) and not pool.server.unaccepted)
        pool.idle[0].unused_since_s -= idle_s
        for value in tolerant:
            assert (await run(http, server.call(tolerates_loss=value))).kind is SUCCEEDED
    assert len(server.writers) == connections


@pytest.mark.parametrize(("tolerant", "others", "lead_s"), [(500, 0, 20), (250, 250, 20), (1, 499, 2), (0, 500, 2)])
async def test_connections_are_opened_long_ahead_only_if_most_calls_can_take_them(
    http: HttpExecutor, monkeypatch: pytest.MonkeyPatch, tolerant: int, others: int, lead_s: int
) -> None:
    monkeypatch.setattr(client, "IDLE_S", 4)
    monkeypatch.setattr(client, "OPEN_EACH_S", 0.04)
    call = http.prepare(Server(url="https://127.0.0.1:1").call().target, b"null")
    http.warm_up([("", call, True)] * tolerant + [("", call, False)] * others, 60)
    [pool] = http.client._pools.values()
    assert (pool.warm_size, pool.warm_until_s - pool.warm_from_s) == (500, pytest.approx(lead_s))


async def test_a_response_to_no_request_closes_a_connection_opened_ahead(
    http: HttpExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "STALL_S", 60)
    async with serve(self_signed()) as server:
        warm_up(http, server, 1)
        await until(lambda: bool(any(idle(http)) and server.writers))
        server.writers[0].write(b"HTTP/1.1 408 Request Timeout\r\nContent-Length: 0\r\n\r\n")
        await until(server.writers[0].is_closing)
        assert (await run(http, server.call())).status == 200


@pytest.mark.parametrize("count", [2, 20])
async def test_a_warm_up_gives_back_the_threads_of_a_small_server(http: HttpExecutor, count: int) -> None:
    def work() -> None:
        with context.wrap_socket(listener.accept()[0], server_side=True) as peer, contextlib.suppress(ConnectionError):
            peer.settimeout(30)
            peer.recv(1)

    context = self_signed()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        warm_up(http, Server(url=f"https://127.0.0.1:{listener.getsockname()[1]}"), count)
        await asyncio.gather(asyncio.to_thread(work), asyncio.to_thread(work))
        await until(lambda: not http.client._size)


async def test_teams_share_a_warm_up_and_it_leaves_room_for_other_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "STALL_S", 60)
    http = HttpExecutor(connections_max=16)
    async with serve(self_signed()) as server, serve() as other:
        warm_up(http, server, 10, teams="abcdef")
        await until(lambda: sum(idle(http)) == 12)
        assert idle(http) == [2] * 6
        assert ((await run(http, other.call())).kind, http.client._size) == (SUCCEEDED, 13)
        await http.close()


async def test_warm_up_obeys_the_egress_rules_and_ends_with_the_start() -> None:
    http = HttpExecutor(rules=EgressRules(allow_loopback=False))
    async with serve(self_signed()) as server:
        warm_up(http, server, 3, in_s=0.05)
        await until(lambda: not http.client._pools)
    assert (server.writers, http.client._size) == ([], 0)
