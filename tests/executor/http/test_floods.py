"""Hostile responses cost bounded work, and throttling loses no data."""

import asyncio
import gzip
import socket
import time
from math import inf
from unittest.mock import Mock, patch

import pytest
from aiohttp import web
from msgspec.structs import replace

from executor.base import pacing
from executor.base.interface import OutcomeKind
from executor.http import connection, executor
from executor.http.connection import HEAD_BYTES_MAX, Connection
from executor.http.executor import HttpExecutor
from executor.http.webhook import WebhookSender
from tests.support.executor.floods import FLOODS, flood
from tests.support.executor.outputs import RecordedOutput
from tests.support.executor.servers import assignment, outcome_of, run, self_signed, serving_raw
from tests.support.executor.timeouts import HttpTimeouts


@pytest.fixture
def parsed(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The size of each piece that reaches the parser."""
    sizes: list[int] = []
    parse = Connection._parse

    def counting(protocol: Connection, data: bytes) -> None:
        sizes.append(len(data))
        parse(protocol, data)

    monkeypatch.setattr(Connection, "_parse", counting)
    return sizes


@pytest.mark.parametrize("name", sorted(FLOODS.keys() - {"tiny chunks"}))
async def test_a_flooding_target_is_disconnected(http: HttpExecutor, parsed: list[int], name: str) -> None:
    async with serving_raw(flood(name)) as url:
        outcome = await run(http, assignment(url))
    assert outcome.kind == (OutcomeKind.SUCCEEDED if name == "responses" else OutcomeKind.FAILED)
    assert "ended before" not in (outcome.detail or ""), "that would point at the network"
    assert sum(parsed) <= 2 * HEAD_BYTES_MAX


async def test_a_flooding_webhook_receiver_is_disconnected(parsed: list[int]) -> None:
    sender = WebhookSender()
    async with serving_raw(flood("102")) as url:
        assert await sender.send(url, b"{}", {}) is not None
    await sender.close()
    assert sum(parsed) <= 2 * HEAD_BYTES_MAX


@pytest.mark.parametrize("name", ["tiny chunks", "chunk extension"])
async def test_an_expensive_body_yields_to_the_event_loop(
    http: HttpExecutor, parsed: list[int], monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr(pacing, "QUANTUM_S", 1e-9)  # one slice per turn on any machine
    monkeypatch.setattr(pacing, "BUDGET_S", 1e-9)
    per_turn = []
    async with serving_raw(flood(name)) as url:
        attempt = asyncio.create_task(run(http, assignment(url)))
        while sum(per_turn) < 20 * pacing.SLICE_BYTES and not attempt.done():
            parsed.clear()
            await asyncio.sleep(0)
            per_turn.append(sum(parsed))
        attempt.cancel()
        await asyncio.wait([attempt])
    assert 0 < max(per_turn) <= 2 * pacing.SLICE_BYTES


@pytest.mark.parametrize(("blocked_s", "delay_s"), [(0.02, 0.06), (0.1, 0.3), (60, pacing.QUANTUM_S)])
async def test_the_pause_after_a_turn_grows_on_a_busy_machine(blocked_s: float, delay_s: float) -> None:
    clock = Mock(**{"monotonic.return_value": 0.0, "thread_time.return_value": 0.0})

    def consume(_: bytes) -> None:
        clock.monotonic.return_value, clock.thread_time.return_value = blocked_s, 0.02

    with patch.object(pacing, "time", clock), patch.object(pacing, "asyncio") as scheduler:
        pacing.PacedStream(consume, lambda: None, lambda _: None).write(b"x")
    assert scheduler.get_running_loop().call_later.call_args.args[0] == pytest.approx(delay_s, abs=0.0005)


async def test_teams_take_turns_when_the_budget_is_spent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pacing, "BUDGET_S", 1e-9)
    order: list[bytes] = []

    async def write(team: str) -> None:
        pacing.CURRENT_TEAM.set(team)
        await pacing.write_paced(team.encode(), order.append)

    await asyncio.gather(*map(write, ["flood"] * 20 + ["other"]))
    assert order.index(b"other") == 2


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("framing", ["length", "chunked", "close"])
async def test_a_throttled_response_is_complete_although_the_server_has_closed(
    http: HttpExecutor, output: RecordedOutput, monkeypatch: pytest.MonkeyPatch, scheme: str, framing: str
) -> None:
    monkeypatch.setattr(pacing, "QUANTUM_S", 0.0001)
    monkeypatch.setattr(pacing, "BUDGET_S", 0.0001)
    parts = [b"%0100d" % number for number in range(6000)]
    body = b"".join(parts)
    rest = {
        "length": b"Content-Length: %d\r\n\r\n%s" % (len(body), body),
        "chunked": b"Transfer-Encoding: chunked\r\n\r\n%s0\r\n\r\n"
        % b"".join(b"64\r\n%s\r\n" % part for part in parts),
        "close": b"\r\n" + body,
    }[framing]

    def serve(listener: socket.socket) -> None:
        accepted = listener.accept()[0]
        with self_signed().wrap_socket(accepted, server_side=True) if scheme == "https" else accepted as peer:
            peer.recv(65536)
            peer.sendall(FLOODS["102"][1] * 100 + b"HTTP/1.1 200 OK\r\n" + rest)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        call = assignment(f"{scheme}://127.0.0.1:{listener.getsockname()[1]}", method="GET", verify_tls=False)
        outcome, _ = await asyncio.gather(run(http, call, output), asyncio.to_thread(serve, listener))
    assert (outcome.kind, len(output.data)) == (OutcomeKind.SUCCEEDED, len(body))
    assert output.data == body


async def test_a_compression_bomb_is_not_decompressed(http: HttpExecutor, output: RecordedOutput) -> None:
    bomb = gzip.compress(bytes(1 << 20))
    await outcome_of(http, web.Response(body=bomb, headers={"Content-Encoding": "gzip"}), output)
    assert output.data == bomb


class SlowOutput(RecordedOutput):
    """A run log that takes 2 ms of CPU time for each write."""

    def write(self, data: bytes) -> None:
        until_s = time.thread_time() + 0.002
        while time.thread_time() < until_s:
            pass
        super().write(data)


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_the_wait_behind_other_responses_does_not_count_towards_the_timeout(
    http: HttpExecutor, timeouts: HttpTimeouts, scheme: str
) -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 10000\r\n\r\n" + bytes(10_000))
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", ssl=self_signed() if scheme == "https" else None) as s:
        call = assignment(f"{scheme}://127.0.0.1:{s.sockets[0].getsockname()[1]}", method="GET", verify_tls=False)
        outputs = [SlowOutput() for _ in range(30)]  # Together they need more than a second of the budget.
        attempts = asyncio.gather(*(run(http, replace(call, timeout_s=0.3), output) for output in outputs))
        while not all(output.data for output in outputs):  # noqa: ASYNC110
            await asyncio.sleep(0.002)
        timeouts.start()
        assert {outcome.kind for outcome in await attempts} == {OutcomeKind.SUCCEEDED}


@pytest.mark.slow
@pytest.mark.parametrize(("floods", "short_bytes_max", "delay_max_s"), [(1, inf, 3600), (8, 4096, 3600), (8, inf, 0.2)])
async def test_an_endless_response_still_times_out(
    http: HttpExecutor, monkeypatch: pytest.MonkeyPatch, floods: int, short_bytes_max: float, delay_max_s: float
) -> None:
    monkeypatch.setattr(executor, "READ_DELAY_MAX_S", delay_max_s)
    monkeypatch.setattr(connection, "SHORT_BYTES_MAX", short_bytes_max)
    async with serving_raw(flood("tiny chunks")) as url, asyncio.timeout(30):
        call = replace(assignment(url), timeout_s=1)
        outcomes = await asyncio.gather(*(run(http, call, SlowOutput()) for _ in range(floods)))
    assert {outcome.kind for outcome in outcomes} == {OutcomeKind.TIMED_OUT}


@pytest.mark.parametrize(("share", "is_blamed"), [(0, False), (0.49, False), (0.5, True), (9, True)])
async def test_a_timeout_names_the_node_only_after_a_long_wait_behind_other_responses(
    http: HttpExecutor, timeouts: HttpTimeouts, monkeypatch: pytest.MonkeyPatch, share: float, is_blamed: bool
) -> None:
    monkeypatch.setattr(Connection, "delay_s", lambda _: share * executor.READ_DELAY_MAX_S)

    async def stay_silent(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        timeouts.expire()
        if share:  # The first expiry has only extended the timeout.
            timeouts.expire()

    async with serving_raw(stay_silent) as url:
        outcome = await run(http, assignment(url))
    assert outcome.kind is OutcomeKind.TIMED_OUT
    assert ("the node was busy reading" in str(outcome.detail)) is is_blamed
