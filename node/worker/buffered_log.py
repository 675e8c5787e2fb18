"""An attempt's output, buffered until its run log is needed. A short call then opens its log only after it ends."""

from __future__ import annotations

from typing import Any, Protocol

import msgspec

from executor.base.interface import OutputSink
from statemachine.protocol.events import RunClaimed

BUFFER_BYTES_MAX = 512
"""Small, because a burst keeps one buffer for each held result."""


class AttemptLogs(Protocol):
    """The destination of attempts' output: a member's RunLogs, or the link of a stateless worker."""

    def open(self, run_id: str, attempt: int, team: str) -> OutputSink: ...

    def close(self, log: Any, /) -> int | None:
        """Finish a log that `open` returned. Return its retained size in bytes, or None if it is empty."""
        ...

    def discard(self, run_id: str, attempt: int) -> None:
        """Drop what exists of an attempt's log, because it will be written again from its start."""
        ...


class BufferedLog(msgspec.Struct, gc=False):
    """The OutputSink of the attempt of `claim`."""

    logs: AttemptLogs
    claim: RunClaimed
    _buffer: bytes = b""
    _log: OutputSink | None = None
    _kept_bytes: int | None = None

    def write(self, data: bytes) -> None:
        if self._log is None and len(self._buffer) + len(data) <= BUFFER_BYTES_MAX:
            self._buffer += data
        else:
            self.open().write(data)

    def skip(self, size: int) -> None:
        self.open().skip(size)

    def open(self) -> OutputSink:
        """Stop buffering, so that readers see the output as it arrives. Idempotent."""
        if self._log is None:
            self._log = self.logs.open(self.claim.run_id, self.claim.attempt, self.claim.team)
            if self._buffer:
                self._log.write(self._buffer)
        return self._log

    def discard(self) -> None:
        """Drop the output. Nothing that is written afterwards is stored."""
        self.open()
        self.logs.discard(self.claim.run_id, self.claim.attempt)

    @property
    def is_open(self) -> bool:
        return self._log is not None

    def close(self) -> int | None:
        """Store the log. Return its retained size in bytes, or None if it is empty. Idempotent."""
        if self._buffer or self._log is not None:
            self._kept_bytes = self.logs.close(self.open())
            self._buffer, self._log = b"", None
        return self._kept_bytes
