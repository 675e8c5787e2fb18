"""The output of a worker's attempts, kept in memory until their claims have ended.

The member stores the log. After a failover, the next member receives it again from the start.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from executor.supervisor.output_buffer import OutputBuffer
from node.base.worker_protocol import Output

PIECE_BYTES_MAX = 64 * 1024
SEND_AFTER_S = 0.2
"""Delay before the output of a running attempt is sent, so that a short attempt needs only one message."""


class AttemptOutput(OutputBuffer):
    """The OutputSink of one attempt. It passes itself to `enqueue` when it has something to send."""

    def __init__(self, run_id: str, attempt: int, enqueue: Callable[[AttemptOutput], None]) -> None:
        super().__init__(self._send_later)
        self.run_id = run_id
        self.attempt = attempt
        self.is_queued = False
        self._enqueue = enqueue
        self._sent = 0
        self._is_repeat = False
        self._ended = False
        self._timer: asyncio.TimerHandle | None = None

    def end(self) -> None:
        self._ended = True
        if self._timer is not None:
            self._timer.cancel()
        self._send()

    def rewind(self) -> bool:
        """Start again for a new connection. Return whether there is something to send, which the caller queues."""
        self._is_repeat |= self._sent > 0
        self._sent, self.is_queued = 0, self.total_bytes > 0
        return self.is_queued

    def next_piece(self) -> Output:
        """Return the next message, and clear `is_queued` if no more is waiting."""
        offset, data = self.read(self._sent)
        data = data[:PIECE_BYTES_MAX]
        self._sent = offset + len(data)
        self.is_queued = self._sent < self.total_bytes
        is_last = self._ended and not self.is_queued
        return Output(
            run_id=self.run_id,
            attempt=self.attempt,
            offset=offset,
            data=data,
            is_last=is_last,
            is_repeat=self._is_repeat,
        )

    def _send_later(self) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(SEND_AFTER_S, self._send)

    def _send(self) -> None:
        self._timer = None
        if self.total_bytes and not self.is_queued:
            self.is_queued = True
            self._enqueue(self)


class OutputQueue:
    """The run logs of a worker, with the `open` and `close` methods of RunLogs."""

    def __init__(self, enqueue: Callable[[AttemptOutput], None]) -> None:
        self._enqueue = enqueue
        self._kept: dict[str, AttemptOutput] = {}

    def open(self, run_id: str, attempt: int, team: str = "") -> AttemptOutput:
        output = self._kept[run_id] = AttemptOutput(run_id, attempt, self._enqueue)
        return output

    def close(self, live: AttemptOutput) -> int | None:
        """Finish a log. Return the size that the member retains, or None if it is empty."""
        live.end()
        if not live.total_bytes and self._kept.get(live.run_id) is live:
            del self._kept[live.run_id]
        return live.retained_bytes or None

    def release(self, run_id: str) -> None:
        """Forget the log of a run whose claim has ended."""
        self._kept.pop(run_id, None)

    def rewind(self) -> list[AttemptOutput]:
        """Return the logs to send on a new connection."""
        return [output for output in self._kept.values() if output.rewind()]
