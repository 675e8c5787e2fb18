"""An attempt's output, buffered until its run log is needed. A short call then opens its log only after it ends."""

from typing import Any, Protocol

import msgspec

from executor.base.interface import OutputSink
from statemachine.protocol.events import RunClaimed

BUFFER_BYTES_MAX = 512
"""Small, because a burst keeps one buffer for each held result."""
KEPT_BYTES_MAX = 1024 * 1024
"""Output of one attempt that can stay in memory while it runs, apart from what all attempts share."""
TEAM_BYTES_MAX = 256 * KEPT_BYTES_MAX
"""The same for all of a team's HTTP attempts, of which there can be thousands. Further output is dropped."""
DROPPED = b"\n[horae: output is omitted from here, because the team's running attempts have too much output]\n"


class AttemptLogs(Protocol):
    """The destination of attempts' output: a member's RunLogs, or the link of a stateless worker."""

    def open(self, run_id: str, attempt: int, team: str) -> OutputSink: ...

    def close(self, log: Any, /) -> int | None:
        """Finish a log that `open` returned. Return its size in bytes, or None if it is empty."""
        ...

    def discard(self, run_id: str, attempt: int) -> None:
        """Drop what exists of an attempt's log, because it will be written again from its start."""
        ...


class BufferedLog(msgspec.Struct, gc=False):
    """The OutputSink of the attempt of `claim`."""

    logs: AttemptLogs
    claim: RunClaimed
    team_bytes: dict[str, int] | None = None
    """The output of running attempts by team, if this attempt counts towards TEAM_BYTES_MAX."""
    counted_bytes: int = 0
    _is_cut: bool = False
    _dropped_bytes: int = 0
    _last_dropped: bytes = b""
    _buffer: bytes = b""
    _log: OutputSink | None = None
    _kept_bytes: int | None = None

    def write(self, data: bytes) -> None:
        if self._log is None and len(self._buffer) + len(data) <= BUFFER_BYTES_MAX:
            self._buffer += data
        elif self.team_bytes is None or self._count(self.team_bytes, len(data)):
            self.open().write(data)
        else:
            self._dropped_bytes += len(data)
            self._last_dropped = (self._last_dropped + data)[-BUFFER_BYTES_MAX:]

    def _count(self, team_bytes: dict[str, int], size: int) -> bool:
        """Count a write towards the team's limit, and return whether it is allowed."""
        size, used = min(size, KEPT_BYTES_MAX - self.counted_bytes), team_bytes.get(self.claim.team, 0)
        if not self._is_cut and used + size > TEAM_BYTES_MAX:
            self._is_cut = True
            self.open().write(DROPPED)
        if size and not self._is_cut:
            team_bytes[self.claim.team] = used + size
            self.counted_bytes += size
        return not self._is_cut

    def stop_counting(self) -> None:
        """Return `counted_bytes` to the team, because the attempt has ended."""
        team_bytes, self.team_bytes = self.team_bytes, None
        if team_bytes is not None and (left := team_bytes.pop(self.claim.team, 0) - self.counted_bytes):
            team_bytes[self.claim.team] = left

    def skip(self, size: int) -> None:
        self.open().skip(size)

    def open(self) -> OutputSink:
        """Stop buffering, so that readers see the output as it arrives. Idempotent."""
        if self._log is None:
            self._log = self.logs.open(self.claim.run_id, self.claim.attempt, self.claim.team)
            if self._buffer:
                self._log.write(self._buffer)
        return self._log

    def _record_cut(self) -> None:
        """Count the dropped output in the log. Its last bytes are kept, because a gap shows only in what follows it."""
        if self._dropped_bytes > len(self._last_dropped):
            self.skip(self._dropped_bytes - len(self._last_dropped))
        if self._last_dropped:
            self.open().write(self._last_dropped)

    def discard(self) -> None:
        """Drop the output. Nothing that is written afterwards is stored."""
        self.open()
        self.logs.discard(self.claim.run_id, self.claim.attempt)

    @property
    def is_open(self) -> bool:
        return self._log is not None

    def close(self) -> int | None:
        """Store the log. Return its size in bytes, or None if it is empty. Idempotent."""
        if self._buffer or self._log is not None:
            if self._is_cut:
                self._record_cut()
            self._kept_bytes = self.logs.close(self.open())
            self._buffer, self._log = b"", None
        return self._kept_bytes
