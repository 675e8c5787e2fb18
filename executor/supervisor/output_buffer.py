"""The output of an attempt, kept in memory so that it can be replayed to a restarted node or to another member."""

from collections.abc import Callable

HEAD_BYTES = 768 * 1024
TAIL_BYTES = 256 * 1024
"""At least the head and the tail that a run log keeps, so that a replay gives the same log."""
READ_BYTES = 128 * 1024


class OutputBuffer:
    """An OutputSink that keeps the head and the tail, and calls `on_write` after each write."""

    def __init__(self, on_write: Callable[[], None]) -> None:
        self.total_bytes = 0
        self._on_write = on_write
        self._head = bytearray()
        self._tail = bytearray()

    def write(self, data: bytes) -> None:
        free_bytes = HEAD_BYTES - len(self._head)
        self._head += data[:free_bytes]
        self._tail += data[free_bytes:]
        del self._tail[:-TAIL_BYTES]
        self.total_bytes += len(data)
        self._on_write()

    def skip(self, size: int) -> None:
        self.total_bytes += size
        self._tail.clear()

    @property
    def retained_bytes(self) -> int:
        return len(self._head) + len(self._tail)

    def read(self, offset: int) -> tuple[int, bytes]:
        """Return the first offset from `offset` on that is still kept, and up to READ_BYTES from there."""
        if offset < len(self._head):
            return offset, bytes(self._head[offset : offset + READ_BYTES])
        tail_offset = self.total_bytes - len(self._tail)
        start = max(offset - tail_offset, 0)
        return tail_offset + start, bytes(self._tail[start : start + READ_BYTES])
