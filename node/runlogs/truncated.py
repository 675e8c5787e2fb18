"""The stored form of a run log: its head, its tail and the number of bytes omitted between them.

A stored log is a standard gzip file whose header comment records the head length and the omitted byte count.
"""

import re
import struct
import zlib
from dataclasses import dataclass

from executor.base.output_limits import ATTEMPT_LOG_MIB_MAX, MIB, TAIL_BYTES_MAX

TEXT_BYTES_MAX = ATTEMPT_LOG_MIB_MAX * MIB + 100
"""Maximum decompressed size of a log, including the truncation marker. Its node may have had any setting."""
COMPRESSION_LEVEL = 6
UNCOMPRESSED_BYTES_MAX = 1024
"""Logs up to this size are not compressed: setting up the compressor is slow and saves little."""
_HEADER = b"\x1f\x8b\x08\x10\0\0\0\0\0\xff"
"""gzip header: deflate, comment present, no timestamp, unknown OS."""
_MARKER = re.compile(rb"\n\[horae: ([1-9]\d{0,13}) bytes were omitted\]\n")
_COMMENT = re.compile(rb"horae head=(\d{1,9}) cut=(\d{1,15})\Z")


class CorruptLog(Exception):
    """Stored data is not a valid run log."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TruncatedLog:
    """An attempt's output, with the middle omitted if it exceeds the size limits."""

    head: bytes
    tail: bytes = b""
    cut_bytes: int = 0
    """Bytes omitted between the head and the tail."""

    @property
    def total_bytes(self) -> int:
        """Size of the original output."""
        return len(self.head) + self.cut_bytes + len(self.tail)

    @property
    def retained_bytes(self) -> int:
        return len(self.head) + len(self.tail)

    def text(self) -> bytes:
        """Return the log for display, with a marker line in place of omitted bytes."""
        return b"".join((self.head, truncation_marker(self.cut_bytes), self.tail))

    def shortened(self, bytes_max: int) -> TruncatedLog:
        """Return the log with at most `bytes_max` bytes of output. The end is kept in preference to the start."""
        if self.retained_bytes <= bytes_max:
            return self
        tail_bytes = min(bytes_max, TAIL_BYTES_MAX)
        tail = (self.tail if self.cut_bytes else self.head[-tail_bytes:] + self.tail)[-tail_bytes:]
        head = self.head[: bytes_max - len(tail)]
        return TruncatedLog(head=head, tail=tail, cut_bytes=self.total_bytes - len(head) - len(tail))

    def read(self, offset: int, size: int) -> tuple[int, bytes]:
        """Return (start, data) for up to `size` contiguous bytes. An offset in the omitted part moves to the tail."""
        if offset < len(self.head):
            return offset, self.head[offset : offset + size]
        tail_offset = len(self.head) + self.cut_bytes
        start = max(offset, tail_offset)
        return start, self.tail[start - tail_offset : start - tail_offset + size]


def truncation_marker(cut_bytes: int) -> bytes:
    """Return the line that replaces omitted bytes, or b"" if there are none.

    Its length is part of the stored format: `decode_log` uses it to find the tail.
    """
    return f"\n[horae: {cut_bytes} bytes were omitted]\n".encode() if cut_bytes else b""


def split_at_marker(text: bytes) -> TruncatedLog:
    """Return the log of a sender that has cut its own output, and has written the truncation marker in its place."""
    if (found := _MARKER.search(text)) is None or found.end() == len(text):
        return TruncatedLog(head=text)
    return TruncatedLog(head=text[: found.start()], tail=text[found.end() :], cut_bytes=int(found[1]))


def encode_log(log: TruncatedLog) -> bytes:
    """Encode a log as a gzip file."""
    text = log.text()
    comment = b"horae head=%d cut=%d\0" % (len(log.head), log.cut_bytes)
    body = _uncompressed_block(text) if len(text) <= UNCOMPRESSED_BYTES_MAX else _deflated(text)
    return _HEADER + comment + body + struct.pack("<LL", zlib.crc32(text), len(text))


def _uncompressed_block(text: bytes) -> bytes:
    """Wrap the text in a final, uncompressed deflate block (RFC 1951, section 3.2.4)."""
    return struct.pack("<BHH", 1, len(text), len(text) ^ 0xFFFF) + text


def _deflated(text: bytes) -> bytes:
    deflate = zlib.compressobj(COMPRESSION_LEVEL, zlib.DEFLATED, -zlib.MAX_WBITS)
    return deflate.compress(text) + deflate.flush()


def decode_log(data: bytes) -> TruncatedLog:
    """Decode a gzip file written by `encode_log`. Raises CorruptLog."""
    found = _COMMENT.match(data[len(_HEADER) : data.find(b"\0", len(_HEADER))])
    if not data.startswith(_HEADER) or found is None:
        raise CorruptLog("invalid run log header")
    inflate = zlib.decompressobj(zlib.MAX_WBITS | 16)
    try:
        text = inflate.decompress(data, TEXT_BYTES_MAX)
    except zlib.error as error:
        raise CorruptLog(str(error)) from None
    if not inflate.eof:
        raise CorruptLog("the gzip stream is incomplete or too large")
    head_length, cut_bytes = int(found[1]), int(found[2])
    tail = text[head_length + len(truncation_marker(cut_bytes)) :]
    return TruncatedLog(head=text[:head_length], tail=tail, cut_bytes=cut_bytes)
