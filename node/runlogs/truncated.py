"""The stored form of a run log: its head, its tail and the number of bytes omitted between them.

A stored log is a standard gzip file whose header comment records the head length and the omitted byte count.
"""

import re
import struct
import zlib
from dataclasses import dataclass

HEAD_BYTES_MAX = 768 * 1024
"""Bytes retained from the start of the output."""
TAIL_BYTES_MAX = 256 * 1024
"""Bytes retained from the end of the output, which usually explains a failure. About 3,000 lines."""
TEXT_BYTES_MAX = HEAD_BYTES_MAX + TAIL_BYTES_MAX + 100
"""Maximum decompressed size of a log, including the truncation marker."""
COMPRESSION_LEVEL = 6
UNCOMPRESSED_BYTES_MAX = 1024
"""Logs up to this size are not compressed: setting up the compressor is slow and saves little."""
_HEADER = b"\x1f\x8b\x08\x10\0\0\0\0\0\xff"
"""gzip header: deflate, comment present, no timestamp, unknown OS."""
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
        return self.head + truncation_marker(self.cut_bytes) + self.tail

    def read(self, offset: int) -> tuple[int, bytes]:
        """Return (start, data) for the contiguous output from `offset`. An offset in the omitted part moves to the
        tail.
        """
        if offset < len(self.head):
            return offset, self.head[offset:]
        tail_offset = len(self.head) + self.cut_bytes
        start = max(offset, tail_offset)
        return start, self.tail[start - tail_offset :]


def truncation_marker(cut_bytes: int) -> bytes:
    """Return the line that replaces omitted bytes, or b"" if there are none.

    Its length is part of the stored format: `decode_log` uses it to find the tail.
    """
    return f"\n[horae: {cut_bytes} bytes were omitted]\n".encode() if cut_bytes else b""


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
