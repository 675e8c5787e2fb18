"""Combine the many small reads of a query into a few large ones. In S3, each read is a request."""

from __future__ import annotations

import io
import os
from typing import BinaryIO

TAIL_BYTES = 32 * 1024
"""Bytes to read from the end of a file. In a small file, they include the footer and the job index."""


class ReadAhead(io.RawIOBase):
    """A read-only file that holds the end of `file`, and one other range, in memory."""

    def __init__(self, file: BinaryIO, size_bytes: int) -> None:
        self._file, self._size, self._position = file, size_bytes, 0
        self._tail = self._range = self._fetch(max(size_bytes - TAIL_BYTES, 0), size_bytes)

    def load(self, start: int, end: int) -> None:
        """Hold this range in place of the previous one."""
        if start < self._tail[0]:
            self._range = self._fetch(start, end)

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._position = offset + (0, self._position, self._size)[whence]
        return self._position

    def read(self, size: int = -1) -> bytes:
        start = self._position
        end = self._position = self._size if size < 0 else min(start + size, self._size)
        for offset, data in (self._tail, self._range):
            if offset <= start and end <= offset + len(data):
                return data[start - offset : end - offset]
        return self._fetch(start, end)[1]

    def _fetch(self, start: int, end: int) -> tuple[int, bytes]:
        self._file.seek(start)
        return start, self._file.read(max(min(end, self._size) - start, 0))
