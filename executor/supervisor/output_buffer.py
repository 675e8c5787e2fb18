"""The output of an attempt, kept in memory so that it can be replayed to a restarted node or to another member."""

from collections.abc import Callable

from executor.base.output_limits import TAIL_BYTES_MAX, OutputLimits

READ_BYTES = 128 * 1024


class OutputBuffer:
    """An OutputSink that keeps the head and the tail, and calls `on_write` after each write."""

    def __init__(self, on_write: Callable[[], None], limits: OutputLimits) -> None:
        self.total_bytes = 0
        self._on_write = on_write
        self._limits = limits
        self._head = bytearray()
        self._tail = bytearray()

    def write(self, data: bytes) -> None:
        size = self._head_share(len(data))
        self._head += data[:size]
        self._tail += data[size:]
        del self._tail[:-TAIL_BYTES_MAX]
        self.total_bytes += len(data)
        self._on_write()

    def _head_share(self, size: int) -> int:
        """Return how many of `size` new bytes belong to the head."""
        if self.total_bytes > len(self._head):  # The head has ended.
            return 0
        return self._limits.fitting_bytes(self, self._head, min(size, self._limits.head_bytes_max - len(self._head)))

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
