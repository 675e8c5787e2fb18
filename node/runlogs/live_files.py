"""Files that hold a running attempt's output, for recovery after a crash.

They are not fsynced. A power failure may lose the last seconds of a log, but never a run's result.
"""

from __future__ import annotations

import contextlib
from pathlib import Path

from node.runlogs.truncated import HEAD_BYTES_MAX, TAIL_BYTES_MAX, TruncatedLog

HEAD, TAIL = ".head", ".tail"


class LiveFiles:
    """Files with the start and end of an attempt's output. Methods block, and all but `remove` may raise OSError."""

    def __init__(self, folder: Path, name: str) -> None:
        # Build the paths lazily: most attempts never need them, and they doubled the cost of opening a log.
        self._folder = folder
        self._name = name

    @property
    def _head(self) -> Path:
        return self._folder / (self._name + HEAD)

    @property
    def _tail(self) -> Path:
        return self._folder / (self._name + TAIL)

    def append_head(self, data: bytes) -> None:
        self._folder.mkdir(parents=True, exist_ok=True)
        with self._head.open("ab") as file:
            file.write(data)

    def save_tail(self, offset: int, data: bytes) -> None:
        """Replace the tail file atomically. `offset` is the tail's position in the full output."""
        temporary = self._folder / (self._name + TAIL + ".new")
        self._folder.mkdir(parents=True, exist_ok=True)
        temporary.write_bytes(offset.to_bytes(8, "big") + data)
        temporary.replace(self._tail)

    def read_head(self, offset: int, size: int) -> bytes:
        with self._head.open("rb") as file:
            file.seek(offset)
            return file.read(size)

    def recover(self) -> TruncatedLog:
        """Read the log that a crashed process left in these files."""
        head, tail, tail_offset = b"", b"", 0
        with contextlib.suppress(FileNotFoundError):
            head = self.read_head(0, HEAD_BYTES_MAX)
        with contextlib.suppress(FileNotFoundError):
            saved = self._tail.read_bytes()
            tail_offset, tail = int.from_bytes(saved[:8], "big"), saved[8 : 8 + TAIL_BYTES_MAX]
        return TruncatedLog(head=head, tail=tail, cut_bytes=max(tail_offset - len(head), 0))

    def remove(self) -> None:
        for path in (self._head, self._tail):
            with contextlib.suppress(OSError):
                path.unlink(missing_ok=True)
