"""The output of a running attempt: bounded in size, flushed to disk periodically and streamed to readers.

The head is moved from memory to a file. The tail stays in memory and is saved every few seconds. Bytes between them are
dropped and counted. If the disk stalls or fails, the head stays in memory, and ends when that is full.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable
from pathlib import Path

from executor.base.output_limits import TAIL_BYTES_MAX, OutputLimits
from node.interface.runs import LogPiece
from node.runlogs.threads import in_order
from node.runlogs.truncated import TruncatedLog
from raftlog.base.files import replace_file

FLUSH_BYTES = 64 * 1024
"""Buffered bytes at which the start of the output (the head) is written to disk."""
FLUSH_AFTER_S = 2.0
"""Maximum flush delay, which bounds the output lost in a crash. Most attempts finish sooner and need no live file."""
PIECE_BYTES_MAX = 64 * 1024
"""Maximum size of a piece returned to a reader."""
HEAD, TAIL = ".head", ".tail"

logger = logging.getLogger(__name__)


class LiveFiles:
    """Files with the start and end of a running attempt's output, for recovery after a crash.

    They are not fsynced. A power failure may lose the last seconds of a log, but never a run's result. Methods block,
    and all but `remove` may raise OSError.
    """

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
        self._folder.mkdir(parents=True, exist_ok=True)
        replace_file(self._tail, offset.to_bytes(8, "big") + data, is_durable=False)

    def read_head(self, offset: int, size: int) -> bytes:
        with self._head.open("rb") as file:
            file.seek(offset)
            return file.read(size)

    def recover(self) -> TruncatedLog:
        """Read the log that a crashed process left in these files."""
        head, tail, tail_offset = b"", b"", 0
        with contextlib.suppress(FileNotFoundError):
            head = self._head.read_bytes()
        with contextlib.suppress(FileNotFoundError):
            saved = self._tail.read_bytes()
            tail_offset, tail = int.from_bytes(saved[:8], "big"), saved[8 : 8 + TAIL_BYTES_MAX]
        return TruncatedLog(head=head, tail=tail, cut_bytes=max(tail_offset - len(head), 0))

    def remove(self) -> None:
        for path in (self._head, self._tail):
            with contextlib.suppress(OSError):
                path.unlink(missing_ok=True)


class LiveLog:
    """The OutputSink of a running attempt. Use it only from the event loop thread."""

    def __init__(self, run_id: str, attempt: int, files: LiveFiles, limits: OutputLimits, team: str = "") -> None:
        self.team = team
        self.run_id = run_id
        self.attempt = attempt
        self.files = files
        self.total_bytes = 0
        """Bytes written, including truncated ones."""
        self.ended = False
        self.is_discarded = False
        self._limits = limits
        self._flushed = 0
        """Bytes of the head that have moved from memory to the file."""
        self._head = bytearray()
        """The unflushed part of the head."""
        self._tail = bytearray()
        self._saved = 0
        """Output offset up to which the tail has been saved."""
        self._changed: asyncio.Event | None = None
        """Created by the first reader, because most logs have none."""
        self._timer: asyncio.TimerHandle | None = None
        self._writing: asyncio.Future[None] | None = None
        self._write_failed = False
        """True after a failed disk write. No more writes are tried until the attempt finishes."""
        self._is_suspended = False

    def write(self, data: bytes) -> None:
        free_bytes = 0
        if self.total_bytes == self._flushed + len(self._head):  # The head has not ended.
            size = min(len(data), self._limits.head_bytes_max - self.total_bytes)
            free_bytes = self._limits.fitting_bytes(self, self._head, size)
        self.total_bytes += len(data)
        if free_bytes:
            self._head += data[:free_bytes]
        if len(data) > free_bytes:
            self._tail += data[free_bytes:] if len(data) - free_bytes <= TAIL_BYTES_MAX else data[-TAIL_BYTES_MAX:]
            if len(self._tail) > 2 * TAIL_BYTES_MAX:  # trim only occasionally, because it copies the rest
                del self._tail[:-TAIL_BYTES_MAX]
        if self._changed is not None:
            self._changed.set()
        if len(self._head) >= FLUSH_BYTES:
            self._flush_head()
        self._flush_later()

    def skip(self, size: int) -> None:
        """Count bytes that were dropped before they reached this log. They end the head, and a write must follow."""
        self.total_bytes += size
        self._tail.clear()

    def end(self) -> None:
        """Mark the output as complete."""
        self.ended = True
        if len(self._tail) > TAIL_BYTES_MAX:
            del self._tail[:-TAIL_BYTES_MAX]  # readers now see exactly what will be stored
        if self._changed is not None:
            self._changed.set()
        if self._timer is not None:
            self._timer.cancel()

    def discard(self) -> None:
        """End the log and delete its files. Later output is not written to them."""
        self.end()
        self.is_discarded = self._is_suspended = True
        in_order(self.run_id, self.files.remove)

    async def suspend(self) -> None:
        """Stop writing in the background, because the process is exiting. From now on, only `save` writes."""
        self._is_suspended = True
        while self._writing is not None:
            await asyncio.wait([self._writing])

    def save(self) -> None:
        """Write a suspended log to its live files, from which the next start recovers it. Blocks. Raises OSError."""
        if self._write_failed:
            raise OSError("an earlier write failed")
        self._write_failed = True  # a partial append cannot be repeated
        if self._head:
            self.files.append_head(bytes(self._head))
            self._on_flushed(len(self._head))
        if tail := bytes(self._tail[-TAIL_BYTES_MAX:]):
            self.files.save_tail(self.total_bytes - len(tail), tail)
        self._write_failed = False

    @property
    def retained_bytes(self) -> int:
        head_bytes = self._flushed + len(self._head)
        return head_bytes + min(len(self._tail), TAIL_BYTES_MAX) if self._tail else head_bytes

    @property
    def memory_bytes(self) -> int:
        return len(self._head) + len(self._tail)

    @property
    def is_in_memory(self) -> bool:
        """True if the whole log is in memory and no disk write is in progress or has failed."""
        return self._flushed == 0 and self._writing is None and not self._write_failed

    async def contents(self) -> TruncatedLog:
        """Return the log so far. Raises OSError."""
        load = await self.loader()
        return await in_order(self.run_id, load) if self._flushed else load()

    async def loader(self) -> Callable[[], TruncatedLog]:
        """Return a function that reads the log as it is now. It blocks and may raise OSError."""
        while self._writing is not None:
            await asyncio.wait([self._writing])
        flushed, total_bytes = self._flushed, self.total_bytes
        rest, tail = bytes(self._head), bytes(self._tail[-TAIL_BYTES_MAX:])
        return lambda: _truncated((self.files.read_head(0, flushed) if flushed else b"") + rest, tail, total_bytes)

    def contents_in_memory(self) -> TruncatedLog:
        assert self.is_in_memory, "part of the log is on disk"
        return _truncated(bytes(self._head), bytes(self._tail[-TAIL_BYTES_MAX:]), self.total_bytes)

    async def follow(self, offset: int) -> AsyncIterator[LogPiece]:
        """Yield the output from `offset` until the attempt finishes. A slow reader misses truncated bytes.

        Raises FileNotFoundError if the log has moved to permanent storage.
        """
        while True:
            piece = await self._read(offset)
            if piece.data:
                offset = piece.offset + len(piece.data)
                yield piece
            elif self.ended:
                return
            else:
                await self._wait_beyond(max(offset, self.total_bytes))  # Skipped bytes are nothing to read.

    async def _wait_beyond(self, offset: int) -> None:
        self._changed = self._changed or asyncio.Event()
        while self.total_bytes <= offset and not self.ended:
            self._changed.clear()
            await self._changed.wait()

    async def _read(self, offset: int) -> LogPiece:
        """Read up to PIECE_BYTES_MAX bytes. The piece is empty if there is no new output."""
        if offset < self._flushed:
            size = min(self._flushed - offset, PIECE_BYTES_MAX)
            return LogPiece(offset=offset, data=await in_order(self.run_id, self.files.read_head, offset, size))
        if not self._tail or offset < self._flushed + len(self._head):
            start = offset - self._flushed
            return LogPiece(offset=offset, data=bytes(self._head[start : start + PIECE_BYTES_MAX]))
        tail_offset = self.total_bytes - len(self._tail)
        offset = max(offset, tail_offset)
        start = offset - tail_offset
        return LogPiece(offset=offset, data=bytes(self._tail[start : start + PIECE_BYTES_MAX]))

    def _flush_later(self) -> None:
        if self._timer is None and not self._write_failed and not self.ended:
            self._timer = asyncio.get_running_loop().call_later(FLUSH_AFTER_S, self._flush)

    def _flush(self) -> None:
        self._timer = None
        if self._head:
            self._flush_head()
        elif self._tail and self._writing is None:
            tail = bytes(self._tail[-TAIL_BYTES_MAX:])
            end = self.total_bytes
            self._write(lambda: self.files.save_tail(end - len(tail), tail), lambda: self._on_saved(end))

    def _flush_head(self) -> None:
        """Start flushing the head, unless a write is in progress. Later output goes into the next write."""
        if self._writing is None and not self._write_failed:
            data = bytes(self._head)
            self._write(lambda: self.files.append_head(data), lambda: self._on_flushed(len(data)))

    def _on_flushed(self, size: int) -> None:
        del self._head[:size]
        self._flushed += size

    def _on_saved(self, end: int) -> None:
        self._saved = end

    def _write(self, operation: Callable[[], None], on_success: Callable[[], None]) -> None:
        if self._is_suspended:
            return

        def done(writing: asyncio.Future[None]) -> None:
            self._writing = None
            error = None if writing.cancelled() else writing.exception()
            if error is None:
                on_success()
                if self._head or (self._tail and self._saved < self.total_bytes):
                    self._flush_later()
            else:
                self._write_failed = True
                fields = {"run_id": self.run_id, "attempt": self.attempt}
                logger.error("failed to flush the live log of run %s: %s", self.run_id, error, extra=fields)

        self._writing = in_order(self.run_id, operation)
        self._writing.add_done_callback(done)


def _truncated(head: bytes, tail: bytes, total_bytes: int) -> TruncatedLog:
    return TruncatedLog(head=head, tail=tail, cut_bytes=total_bytes - len(head) - len(tail))
