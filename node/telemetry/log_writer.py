"""A log handler that never blocks. A thread writes the lines, and those that do not fit in its buffer are dropped.

The descriptor is not made non-blocking instead: other processes share that flag, and a file ignores it.
"""

import logging
import os
import select
import threading
from collections import deque

from node.base.clock import SystemClock

BUFFER_BYTES_MAX = 1024 * 1024
FLUSH_S = 2.0
"""Time allowed for the remaining lines when the process exits."""
STALLED_S = 5.0
RETRY_S = 1.0


class LogWriter(logging.Handler):
    """A handler that writes to a file descriptor. After dropping lines, it writes a warning with their number."""

    def __init__(self, descriptor: int) -> None:
        super().__init__()
        self.dropped = 0
        """Lines dropped since the process started."""
        self._reported = 0
        self._descriptor = descriptor
        self._lines: deque[bytes] = deque()
        self._unwritten_bytes = 0
        self._changed = threading.Condition()
        self._monotonic = SystemClock().monotonic
        self._writing_since_s: float | None = None
        self._is_closed = False
        threading.Thread(target=self._write_until_closed, name="log-writer", daemon=True).start()

    @property
    def is_behind(self) -> bool:
        """True while lines are being dropped, or one write has taken STALLED_S."""
        since_s = self._writing_since_s
        return self.dropped > self._reported or (since_s is not None and self._monotonic() - since_s >= STALLED_S)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            line = self._encode(record)
        except Exception:  # `handleError` would write to the descriptor from this thread.
            line = self._warning(f"cannot format the message logged at {record.pathname}:{record.lineno}")
        with self._changed:
            # Dropping continues until the buffer is empty, so that the warning marks the place of the gap.
            if self.dropped > self._reported or self._unwritten_bytes >= BUFFER_BYTES_MAX:
                self.dropped += 1
            else:
                self._append(line)

    def flush(self) -> None:
        """Wait up to FLUSH_S until every line is written. `logging.shutdown` calls this."""
        with self._changed:
            self._changed.wait_for(lambda: not self._unwritten_bytes, FLUSH_S)

    def close(self) -> None:
        """Let the thread exit after the remaining lines."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()
        super().close()

    def _encode(self, record: logging.LogRecord) -> bytes:
        return f"{self.format(record)}\n".encode(errors="backslashreplace")

    def _warning(self, message: str) -> bytes:
        return self._encode(logging.LogRecord(__name__, logging.WARNING, __file__, 0, message, None, None))

    def _append(self, line: bytes) -> None:
        self._unwritten_bytes += len(line)
        self._lines.append(line)
        self._changed.notify_all()

    def _write_until_closed(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._lines or self._is_closed)
                if not self._lines:
                    return
                chunk = self._lines.popleft()
                # A pipe does not mix writes of this size with those of the node's other processes.
                while self._lines and len(chunk) + len(self._lines[0]) <= select.PIPE_BUF:
                    chunk += self._lines.popleft()
            self._write(chunk)
            with self._changed:
                self._unwritten_bytes -= len(chunk)
                if not self._lines and (count := self.dropped - self._reported):
                    self._reported = self.dropped
                    self._append(self._warning(f"dropped {count} log lines, because standard error was blocked"))
                self._changed.notify_all()

    def _write(self, chunk: bytes) -> None:
        self._writing_since_s = self._monotonic()
        while chunk:
            try:
                chunk = chunk[os.write(self._descriptor, chunk) :]
            except BlockingIOError:
                select.select([], [self._descriptor], [])
            except OSError:  # A full disk can be freed, and a named pipe can get a new reader.
                threading.Event().wait(RETRY_S)
        self._writing_since_s = None


def log_writers() -> list[LogWriter]:
    """Return this process's writer, or nothing if logging has not been set up."""
    return [handler for handler in logging.getLogger().handlers if isinstance(handler, LogWriter)]
