"""Length-prefixed msgpack frames, used between nodes and between the node process and the Raft process.

A frame is a four-byte big-endian length followed by that many bytes. Decoding yields only plain msgpack values: no
pickle, no extension types, and only text or bytes as map keys.
"""

import struct
from typing import Any

import msgpack

FRAME_BYTES_MAX = 4 * 1024 * 1024
"""Maximum frame size between authenticated nodes. It is well above the largest append_entries message."""
HANDSHAKE_FRAME_BYTES_MAX = 4 * 1024
"""Maximum frame size before authentication. It limits the memory that an unknown peer can consume."""
LOCAL_FRAME_BYTES_MAX = 64 * 1024 * 1024
"""Maximum frame size on the Unix socket between the node process and the Raft process."""

_LENGTH = struct.Struct(">I")


class WireError(Exception):
    """A malformed frame or message. The connection that carried it is closed."""


class FrameTooLarge(WireError):
    """A frame is longer than its limit."""


class FrameParser:
    """A parser that splits a byte stream into frames.

    Frames are returned one at a time, so `limit_bytes` can be raised between two frames, after authentication.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self._buffer = bytearray()

    def feed(self, data: bytes | bytearray | memoryview) -> None:
        self._buffer += data

    def next_frame(self) -> bytes | None:
        """Return the next complete frame, or None. Raises FrameTooLarge as soon as the length prefix is read."""
        if len(self._buffer) < _LENGTH.size:
            return None
        (length,) = _LENGTH.unpack_from(self._buffer)
        if length > self.limit_bytes:
            raise FrameTooLarge(f"frame of {length} bytes exceeds the limit of {self.limit_bytes}")
        end = _LENGTH.size + length
        if len(self._buffer) < end:
            return None
        with memoryview(self._buffer) as view:
            content = bytes(view[_LENGTH.size : end])
        del self._buffer[:end]  # A bytearray drops a prefix in amortized constant time.
        return content


def frame(content: bytes, limit_bytes: int) -> bytes:
    """Add the length prefix. Raises FrameTooLarge if the receiver would reject the frame."""
    if len(content) > limit_bytes:
        raise FrameTooLarge(f"frame of {len(content)} bytes exceeds the limit of {limit_bytes}")
    return _LENGTH.pack(len(content)) + content


def pack(message: Any) -> bytes:
    packed: bytes = msgpack.packb(message, use_bin_type=True)
    return packed


def unpack(content: bytes) -> Any:
    """Decode a frame into a plain value.

    Raises WireError for truncated or trailing data, extension types, unsupported map keys and excessive nesting.
    msgpack cannot reject timestamps, so they decode as numbers.
    """
    try:
        return msgpack.unpackb(content, raw=False, strict_map_key=True, ext_hook=_reject_extension, timestamp=1)
    except (ValueError, TypeError, OverflowError, RecursionError, msgpack.UnpackException) as error:
        raise WireError(f"malformed message: {type(error).__name__}") from None


def _reject_extension(code: int, data: bytes) -> Any:
    raise ValueError(f"unsupported msgpack extension type {code}")
