"""The tick loop: the result of a proposal determines how soon it is repeated."""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any, cast

import pytest

from node.scheduling.due_queue import RETRY_MS, SETTLE_MS
from node.scheduling.tick_loop import TickLoop
from raftlog.base.errors import NoQuorum
from raftlog.base.interface import Lane
from raftlog.base.load import Load
from statemachine.model.records import Scheduling
from statemachine.protocol.codec import decode_command, encode_reply
from statemachine.protocol.commands import PlainReply, Release
from statemachine.queries.read_view import TimerDue
from tests.support.node.fixtures import CONFIG
from tests.support.node.ticker import BEGIN_MS, State, ticker


class NoBackfills:
    def step(self, *_: object) -> list[object]:
        return []


class OwnedState(State):
    def deadlines_until(self, horizon_ms: int) -> list[object]:
        return []

    def active_backfills(self) -> list[object]:
        return []

    def scheduling(self) -> Scheduling:
        return Scheduling()

    def owned_buckets(self, node: str) -> Mapping[int, int]:
        return self.epochs


class OneState:
    """A StateReader with a single fake state."""

    def __init__(self, state: State) -> None:
        self.state = state

    @contextmanager
    def read_view(self) -> Iterator[Any]:
        yield self.state


class ManualClock:
    """A clock that only advances when `passed_ms` is set."""

    def __init__(self) -> None:
        self.passed_ms = 0

    def wall_ms(self) -> int:
        return BEGIN_MS + self.passed_ms

    def monotonic(self) -> float:
        return self.passed_ms / 1000

    boottime = monotonic


class ScriptedLog:
    """A fake log that returns or raises the next of `responses` for each proposal."""

    load = Load()
    status = SimpleNamespace(term=1, quorum=True)

    def __init__(self, *responses: PlainReply | NoQuorum) -> None:
        self.responses = list(responses)
        self.proposed: list[str] = []
        self.flows: set[str] = set()

    async def propose(
        self, command: bytes, *, lane: Lane = Lane.CLIENT, flow: str = "", timeout_s: float = 10.0
    ) -> bytes:
        release = decode_command(command)
        assert isinstance(release, Release)
        self.proposed.append(release.run_id)
        self.flows.add(flow)
        response = self.responses.pop(0)
        if isinstance(response, NoQuorum):
            raise response
        return encode_reply(response)


def tick_loop(log: ScriptedLog, state: State, clock: ManualClock) -> TickLoop:
    return TickLoop(
        config=CONFIG,
        log=cast(Any, log),
        reader=cast(Any, OneState(state)),
        clock=cast(Any, clock),
        ticker=ticker(),
        backfills=cast(Any, NoBackfills()),
        session=lambda: 1,
    )


async def run_step(loop: TickLoop) -> None:
    """Run one step and let its proposals complete."""
    loop.step()
    for _ in range(3):
        await asyncio.sleep(0)


@pytest.mark.parametrize(
    ("response", "again_ms"),
    [
        (PlainReply(code="clock_off"), RETRY_MS),
        (NoQuorum("cut"), RETRY_MS),
        (PlainReply(code="fenced"), SETTLE_MS),
        (PlainReply(), SETTLE_MS),
    ],
)
async def test_release_retry_delay_depends_on_the_result(response: PlainReply | NoQuorum, again_ms: int) -> None:
    """A release that failed or was rejected for clock skew changed nothing, so it is retried soon.

    After any other response the run has moved on, and the timer is ignored for longer in case the replica lags.
    """
    state, clock = OwnedState(), ManualClock()
    state.timers = [TimerDue(BEGIN_MS, 0, "r1", 1)]
    log = ScriptedLog(response, PlainReply())
    loop = tick_loop(log, state, clock)
    await run_step(loop)
    await run_step(loop)  # Processes the response.
    clock.passed_ms = again_ms - 1
    await run_step(loop)
    assert log.proposed == ["r1"]
    clock.passed_ms = again_ms
    await run_step(loop)
    assert log.proposed == ["r1", "r1"]


async def test_the_releases_of_all_teams_share_one_turn_in_the_log() -> None:
    """With a turn each, 100 teams would leave the node's results a hundredth of its entries."""
    state = OwnedState()
    state.timers = [TimerDue(BEGIN_MS, 0, f"r{team}", 1)._replace(team=team) for team in "abc"]
    await run_step(tick_loop(log := ScriptedLog(*[PlainReply()] * 3), state, ManualClock()))
    assert (len(log.proposed), len(log.flows)) == (3, 1)


async def test_each_outage_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    state, outage = OwnedState(), [NoQuorum("cut")] * 3
    state.timers = [TimerDue(BEGIN_MS, 0, f"r{number}", 1) for number in range(7)]
    await run_step(tick_loop(log := ScriptedLog(*outage, PlainReply(), *outage), state, ManualClock()))
    assert (len(log.proposed), len(caplog.records)) == (7, 2)
