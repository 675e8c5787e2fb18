"""Batched writes of small run logs. Creating a file for each log costs more than a typical attempt does."""

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

from node.base.tasks import Tasks
from node.runlogs.live_log import LiveLog

SMALL_BYTES_MAX = 32 * 1024
"""Logs up to this size share a segment file."""
BATCH_DELAY_S = 0.1
"""Time to collect a batch. A crash can lose the small logs that finished within this time plus one write."""
BURST_LOGS_MIN, BURST_DELAYS_MAX = 256, 50
"""While this many logs arrive within each delay, writing is postponed so that it does not slow down the attempts. It
resumes after that many delays, or when the queue is half full.
"""
BATCH_BYTES_MAX = 1024 * 1024
"""Target batch size. The last log in a batch may exceed it."""
BATCH_LOGS_MAX = 1024
QUEUE_BYTES_MAX = 64 * 1024 * 1024
"""Memory limit for queued logs if the disk stalls. Further logs are dropped so that runs can continue."""
OVERHEAD_BYTES = 1024
"""Estimated memory overhead per queued log."""


class LogBatcher:
    """A queue that passes small logs to `write` in batches. `write` must not raise. Event loop thread only."""

    def __init__(self, write: Callable[[Sequence[LiveLog]], Awaitable[None]], tasks: Tasks) -> None:
        self._write = write
        self._tasks = tasks
        self._queue: deque[LiveLog] = deque()
        self._queued_bytes = 0
        self._skip_delay = asyncio.Event()
        self._is_writing = False

    def add(self, live: LiveLog) -> bool:
        """Queue a finished log. Return False if the queue is full."""
        queued_bytes = self._queued_bytes + _memory_bytes(live)
        if queued_bytes > QUEUE_BYTES_MAX:
            return False
        self._queue.append(live)
        self._queued_bytes = queued_bytes
        if not self._is_writing:
            self._is_writing = True
            self._tasks.spawn(self._write_all())
        return True

    async def _write_all(self) -> None:
        """Write batches until the queue is empty."""
        while self._queue:
            await self._wait_for_batch()
            collected = len(self._queue)
            while collected > 0:
                batch = self._batch()
                await self._write(batch)
                self._queued_bytes -= sum(map(_memory_bytes, batch))
                collected -= len(batch)
        self._is_writing = False

    def skip_delay(self) -> None:
        """Stop waiting to collect batches. Called at shutdown."""
        self._skip_delay.set()

    async def _wait_for_batch(self) -> None:
        for _ in range(BURST_DELAYS_MAX):
            before = len(self._queue)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(BATCH_DELAY_S):
                    await self._skip_delay.wait()
            if len(self._queue) - before < BURST_LOGS_MIN or 2 * self._queued_bytes > QUEUE_BYTES_MAX:
                return

    def _batch(self) -> list[LiveLog]:
        batch, size = [self._queue.popleft()], 0
        while self._queue and len(batch) < BATCH_LOGS_MAX:
            size += batch[-1].retained_bytes
            if size >= BATCH_BYTES_MAX:
                break
            batch.append(self._queue.popleft())
        return batch


def _memory_bytes(live: LiveLog) -> int:
    return live.retained_bytes + OVERHEAD_BYTES
