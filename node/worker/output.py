"""The output of a worker's attempts, kept in memory until their results are committed.

The member stores the log. After a failover, the next member receives it again from the start.
"""

import asyncio
import logging
from collections.abc import Callable

from executor.base.output_limits import ATTEMPT_LOG_MIB_DEFAULT, MIB, SHARED_HEAD_BYTES, OutputLimits
from executor.supervisor.output_buffer import OutputBuffer
from node.base.worker_protocol import Output

PIECE_BYTES_MAX = 64 * 1024
FINISHED_BYTES_MAX = SHARED_HEAD_BYTES + 128 * MIB
"""Memory for the logs of finished attempts whose results are not yet committed."""
SEND_AFTER_S = 0.2
"""Delay before the output of a running attempt is sent, so that a short attempt needs only one message."""

logger = logging.getLogger(__name__)


class AttemptOutput(OutputBuffer):
    """The OutputSink of one attempt. It passes itself to `enqueue` when it has something to send."""

    def __init__(
        self, run_id: str, attempt: int, enqueue: Callable[[AttemptOutput], None], limits: OutputLimits
    ) -> None:
        super().__init__(self._send_later, limits)
        self.run_id = run_id
        self.attempt = attempt
        self.is_queued = False
        self._enqueue = enqueue
        self._sent = 0
        self._is_repeat = False
        self._ended = False
        self._timer: asyncio.TimerHandle | None = None

    def end(self, *, send: bool) -> None:
        self._ended = True
        self._on_write = lambda: None  # A reference cycle would keep the output until the next, rare, collection.
        if self._timer is not None:
            self._timer.cancel()
        if send:
            self._send()

    def discard(self) -> None:
        """Send no more output."""
        self.end(send=False)
        self._enqueue = lambda output: None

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
    """The run logs of a worker. Implements AttemptLogs."""

    def __init__(
        self, enqueue: Callable[[AttemptOutput], None], attempt_log_mib: int = ATTEMPT_LOG_MIB_DEFAULT
    ) -> None:
        self._enqueue = enqueue
        self._limits = OutputLimits(attempt_log_mib)
        self._kept: dict[str, AttemptOutput] = {}
        self._finished: dict[str, int] = {}
        """The size of each finished log that is still kept, by run ID."""
        self._finished_bytes = 0

    def open(self, run_id: str, attempt: int, team: str = "") -> AttemptOutput:
        self.release(run_id)
        output = self._kept[run_id] = AttemptOutput(run_id, attempt, self._enqueue, self._limits)
        return output

    def close(self, live: AttemptOutput) -> int | None:
        """Finish a log, which is lost if too many are waiting. Return the output's size, or None if it is empty.

        The size includes omitted bytes, because only the member knows how much it stores.
        """
        size, is_kept = live.retained_bytes, self._kept.get(live.run_id) is live
        is_lost = self._finished_bytes + size > FINISHED_BYTES_MAX
        if is_lost:
            message = "dropped the log of run %s: too much output is waiting for the member"
            logger.error(message, live.run_id, extra={"run_id": live.run_id})
        live.end(send=not is_lost)
        if is_kept and size and not is_lost:
            self._finished[live.run_id] = size
            self._finished_bytes += size
        elif is_kept:
            del self._kept[live.run_id]
        return live.total_bytes or None

    def discard(self, run_id: str, attempt: int) -> None:
        if (output := self._kept.get(run_id)) is not None:
            output.discard()
        self.release(run_id)

    def on_reported(self, run_id: str) -> None:
        """Forget a finished log, once the cluster has responded to its attempt's result."""
        if run_id in self._finished:
            self.release(run_id)

    def release(self, run_id: str) -> None:
        """Forget the log of a run whose claim has ended."""
        self._kept.pop(run_id, None)
        self._finished_bytes -= self._finished.pop(run_id, 0)

    def rewind(self) -> list[AttemptOutput]:
        """Return the logs to send on a new connection."""
        return [output for output in self._kept.values() if output.rewind()]
