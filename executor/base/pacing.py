"""Limit the CPU time that target output takes from the event loop.

The cost of a byte depends on the target (chunk sizes, secrets to mask), so the limit is on measured time. Output is
processed immediately while the budget lasts. After that, streams queue and teams take turns.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from contextvars import ContextVar
from weakref import WeakKeyDictionary

from executor.base import watchdog
from executor.base.fair_queue import FairQueue

CPU_SHARE = 0.25
BUDGET_S = 0.01
"""CPU time that all output streams together may use before they yield to the event loop."""
QUANTUM_S = 0.001
"""CPU time that one output stream may use per turn."""
WAKEUP_S = 0.00002
"""Time added to the cost of each turn, for the system call and the wakeup that precede it."""
SLOWDOWN_MAX = 8
"""A turn is charged for as long as it blocks the event loop, which exceeds its CPU time on a busy machine. The charge
is capped at this multiple of the CPU time, so that a suspended process does not owe the whole pause."""
TURN_CHARGE_MAX_S = 0.1
"""The most that a turn takes from the budget that all teams share. The watchdog pauses a team with longer turns."""
SLICE_BYTES = 2048
"""Bytes processed between two checks of the elapsed time."""

CURRENT_TEAM: ContextVar[str] = ContextVar("current_team", default="")
"""The team that is charged for the streams that this task creates."""
CURRENT_RUN: ContextVar[str | None] = ContextVar("current_run", default=None)
"""The run whose job is quarantined if one of those streams stalls."""


class PacedStream:
    """Passes data to `consume` in slices, and calls `on_drained` whenever it has caught up. Neither may raise. The
    producer must stop reading while `pending` is not empty, and may clear it to discard the rest.

    If the watchdog interrupts `consume`, the pending data is discarded and `on_stalled` is called.
    """

    def __init__(
        self, consume: Callable[[bytes], None], on_drained: Callable[[], None], on_stalled: Callable[[Exception], None]
    ) -> None:
        self.consume = consume
        self.on_drained = on_drained
        self._on_stalled = on_stalled
        self.pending = bytearray()
        self.team = CURRENT_TEAM.get()
        self.run_id = CURRENT_RUN.get()
        self.queued_s = 0.0
        """The monotonic time since which `pending` has not been empty."""
        self.waited_s = 0.0
        """The time with pending data before that, less what its own turns would take without other streams."""

    def delay_s(self) -> float:
        """Return the time for which other streams have held this one up, since `waited_s` was last reset."""
        return max(self.waited_s + (time.monotonic() - self.queued_s if self.pending else 0), 0)

    def write_unpaced(self, data: bytes) -> bool:
        """Consume `data` at once, outside the budget. Return False instead if it has to wait its turn."""
        if self.pending or watchdog.pause_s(self.team):
            return False
        self.process(data)
        return True

    def process(self, data: bytes) -> None:
        """Consume `data` at once, whatever is pending."""
        try:
            watchdog.call(self.team, self.run_id, self.consume, data)
        except watchdog.Stalled as stalled:
            self.pending.clear()
            self._on_stalled(stalled)

    def write(self, data: bytes) -> None:
        is_queued = bool(self.pending)
        self.pending += data
        if not is_queued:
            self.queued_s = time.monotonic()
            loop = asyncio.get_running_loop()
            (_budgets.get(loop) or _budgets.setdefault(loop, _Budget())).submit(self)


async def write_paced(data: bytes, consume: Callable[[bytes], None]) -> None:
    """Pass all of `data` to `consume` within the budget. Raises what `consume` raises, or Stalled."""
    drained = asyncio.Event()
    errors: list[Exception] = []

    def guarded(piece: bytes) -> None:
        try:
            if not errors:
                consume(piece)
        except Exception as error:
            errors.append(error)

    stream = PacedStream(guarded, drained.set, errors.append)
    try:
        stream.write(data)
        await drained.wait()
    finally:
        stream.pending.clear()
    if errors:
        raise errors[0]


async def call_paced[T](function: Callable[[], T]) -> T:
    """Call `function` once the current team may use the CPU budget, and charge its time to that budget."""
    results: list[T] = []
    await write_paced(b"\0", lambda _: results.append(function()))
    return results[0]


class _Budget:
    """The CPU time budget for target output on one event loop, and the streams that wait for it."""

    def __init__(self) -> None:
        self._waiting: FairQueue[str, PacedStream] = FairQueue()
        self._spent_s = 0.0
        self._refilled_s = time.monotonic()

    def submit(self, stream: PacedStream) -> None:
        self._waiting.push(stream.team, stream)
        if self._spent_s < BUDGET_S:
            self._dispatch()

    def _resubmit(self, streams: deque[PacedStream]) -> None:
        for stream in streams:
            self.submit(stream)

    def _refill(self) -> None:
        self._spent_s, self._refilled_s = 0.0, time.monotonic()
        self._dispatch()

    def _dispatch(self) -> None:
        while self._waiting and self._spent_s < BUDGET_S:
            team, stream = self._waiting.peek()
            if pause_s := watchdog.pause_s(team):
                asyncio.get_running_loop().call_later(pause_s, self._resubmit, self._waiting.pop_flow(team))
                continue
            self._run(self._waiting.pop())
            if stream.pending:
                self._waiting.push(team, stream)
            else:
                stream.waited_s += time.monotonic() - stream.queued_s
                stream.on_drained()
        if self._spent_s >= BUDGET_S:
            delay_s = self._refilled_s + self._spent_s / CPU_SHARE - time.monotonic()
            asyncio.get_running_loop().call_later(max(delay_s, QUANTUM_S), self._refill)

    def _run(self, stream: PacedStream) -> None:
        entered_s = time.monotonic()
        started_s, used_s = time.thread_time(), 0.0
        while stream.pending and used_s < QUANTUM_S:
            data = bytes(stream.pending[:SLICE_BYTES])
            del stream.pending[:SLICE_BYTES]
            stream.process(data)
            used_s = time.thread_time() - started_s
        charge_s = min(time.monotonic() - entered_s, used_s * SLOWDOWN_MAX, TURN_CHARGE_MAX_S) + WAKEUP_S
        self._spent_s += charge_s
        stream.waited_s -= charge_s / CPU_SHARE


_budgets: WeakKeyDictionary[asyncio.AbstractEventLoop, _Budget] = WeakKeyDictionary()
