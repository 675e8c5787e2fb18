"""Batched writes of small run logs. Creating a file for each log costs more than a typical attempt does."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

from node.runlogs.live_log import LiveLog

SMALL_BYTES_MAX = 32 * 1024
"""Logs up to this size share a segment file."""
BATCH_DELAY_S = 0.1
"""Time to collect a batch. A crash can lose the small logs that finished within this time plus one write."""
BATCH_BYTES_MAX = 1024 * 1024
"""Target batch size. The last log in a batch may exceed it."""
QUEUE_BYTES_MAX = 16 * 1024 * 1024
"""Memory limit for queued logs if the disk stalls. Further logs are dropped so that runs can continue."""
OVERHEAD_BYTES = 1024
"""Estimated memory overhead per queued log."""


class LogBatcher:
    """A queue that passes small logs to `write` in batches. `write` must not raise. Event loop thread only."""

    def __init__(self, write: Callable[[Sequence[LiveLog]], Awaitable[None]]) -> None:
        self._write = write
        self._queue: deque[LiveLog] = deque()
        self._queued_bytes = 0
        self._skip_delay = asyncio.Event()
        self._is_writing = False

    def add(self, live: LiveLog) -> bool:
        """Queue a finished log. Return False if the queue is full."""
        if self._queued_bytes + _memory_bytes(live) > QUEUE_BYTES_MAX:
            return False
        self._queue.append(live)
        self._queued_bytes += _memory_bytes(live)
        return True

    def claim_writer(self) -> bool:
        """Return True if logs are queued and no writer is running. The caller must then start `write_all`."""
        must_start = bool(self._queue) and not self._is_writing
        self._is_writing = self._is_writing or must_start
        return must_start

    async def write_all(self) -> None:
        """Write batches until the queue is empty."""
        while self._queue:
            await self._wait_for_batch()
            batch = self._batch()
            await self._write(batch)
            self._queued_bytes -= sum(map(_memory_bytes, batch))
        self._is_writing = False

    def skip_delay(self) -> None:
        """Stop waiting to collect batches. Called at shutdown."""
        self._skip_delay.set()

    async def _wait_for_batch(self) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(BATCH_DELAY_S):
                await self._skip_delay.wait()

    def _batch(self) -> list[LiveLog]:
        batch, size = [self._queue.popleft()], 0
        while self._queue and (size := size + batch[-1].retained_bytes) < BATCH_BYTES_MAX:
            batch.append(self._queue.popleft())
        return batch


def _memory_bytes(live: LiveLog) -> int:
    return live.retained_bytes + OVERHEAD_BYTES
