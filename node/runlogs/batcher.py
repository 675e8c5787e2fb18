"""Small logs of ended attempts on their way to the disk: gathered for a moment, then written together by one thread.

A file for each of them took longer than the call that it was of.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

from node.runlogs.live_log import LiveLog

SMALL_BYTES_MAX = 32 * 1024
"""A log that keeps no more shares a file with others."""
GATHER_S = 0.1
"""What a kill of this node may cost a small log that has just ended, besides the time that a write takes."""
BATCH_BYTES_MAX = 1024 * 1024
"""Written at once; a log may go beyond it."""
WAITING_BYTES_MAX = 16 * 1024 * 1024
"""What may wait for a disk that hangs. Beyond it, logs are lost, and runs are not."""
OVERHEAD_BYTES = 1024
"""What the smallest of them takes of the memory."""


class SmallLogs:
    """Of the event loop's thread only. `write` keeps many at once and never raises."""

    def __init__(self, write: Callable[[Sequence[LiveLog]], Awaitable[None]]) -> None:
        self._write = write
        self._waiting: deque[LiveLog] = deque()
        self._waiting_bytes = 0
        self._hurry = asyncio.Event()
        self._is_written = False
        """Whether `write_all` is under way."""

    def add(self, live: LiveLog) -> bool:
        """It has ended. False when it has to be given up: too many wait."""
        if self._waiting_bytes + _memory_bytes(live) > WAITING_BYTES_MAX:
            return False
        self._waiting.append(live)
        self._waiting_bytes += _memory_bytes(live)
        return True

    def begins(self) -> bool:
        """Whether the caller has to start `write_all` now."""
        begins = bool(self._waiting) and not self._is_written
        self._is_written = self._is_written or begins
        return begins

    async def write_all(self) -> None:
        """What waits, and what comes meanwhile."""
        while self._waiting:
            await self._gather()
            batch = self._batch()
            await self._write(batch)
            self._waiting_bytes -= sum(map(_memory_bytes, batch))
        self._is_written = False

    def hurry(self) -> None:
        """Gather no more: this node leaves."""
        self._hurry.set()

    async def _gather(self) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(GATHER_S):
                await self._hurry.wait()

    def _batch(self) -> list[LiveLog]:
        batch, size = [self._waiting.popleft()], 0
        while self._waiting and (size := size + batch[-1].kept_bytes) < BATCH_BYTES_MAX:
            batch.append(self._waiting.popleft())
        return batch


def _memory_bytes(live: LiveLog) -> int:
    return live.kept_bytes + OVERHEAD_BYTES
