"""Limit the CPU time that target output takes from the event loop.

The cost of a byte depends on the target (chunk sizes, secrets to mask), so the limit is on measured time. A stream runs
for one quantum and then pauses long enough that all busy streams together use CPU_SHARE. Most responses take less than
a quantum and never pause.
"""

from __future__ import annotations

import asyncio
import heapq
import time
from collections.abc import Callable

CPU_SHARE = 0.25
QUANTUM_S = 0.001
CHARGE_MAX_S = 0.02
"""A longer measurement is a garbage collection, not the stream's own work."""
WAKEUP_S = 0.00005
"""Charged per measurement for the system call and the wakeup that precede it."""
SLICE_BYTES = 2048
"""Processed between two checks of the quantum."""

_paused_until: list[float] = []
"""Heap of the times at which paused streams resume. Shared by the whole process, as the event loop is."""


class Pacer:
    """The CPU account of one stream."""

    def __init__(self) -> None:
        self._used_s = 0.0

    def feed(self, pending: bytearray, consume: Callable[[bytes], None]) -> float:
        """Move slices from `pending` to `consume` until it is empty or the quantum is used up. Return the seconds to
        pause before the next call; 0 means that everything was consumed."""
        started_s = time.thread_time() - self._used_s - WAKEUP_S
        while pending and self._used_s < QUANTUM_S:
            data = bytes(pending[:SLICE_BYTES])
            del pending[:SLICE_BYTES]
            consume(data)
            self._used_s = time.thread_time() - started_s
        return 0.0 if self._used_s < QUANTUM_S else self._pause_s()

    async def feed_all(self, data: bytes, consume: Callable[[bytes], None]) -> None:
        """Pass all of `data` to `consume`, pausing as needed."""
        pending = bytearray(data)
        while pause_s := self.feed(pending, consume):  # noqa: ASYNC110  (a rate limit, not polling)
            await asyncio.sleep(pause_s)

    def _pause_s(self) -> float:
        now_s = time.monotonic()
        while _paused_until and _paused_until[0] <= now_s:
            heapq.heappop(_paused_until)
        pause_s = min(self._used_s, CHARGE_MAX_S) * ((len(_paused_until) + 1) / CPU_SHARE - 1)
        heapq.heappush(_paused_until, now_s + pause_s)
        self._used_s = 0.0
        return pause_s
