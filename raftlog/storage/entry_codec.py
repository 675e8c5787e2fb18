"""The on-disk format of a log entry: term, checksum and payload.

LMDB has no checksums, so it returns corrupted values unnoticed. Entries are replicated and applied on other nodes, so
each is verified when read from disk to keep corruption from spreading. CRC-32 detects every burst of up to 32 bits and
all but one in four billion larger errors. It is not a defence against tampering.
"""

import struct
from binascii import crc32
from typing import Final

from raftlog.base.errors import LogCorrupted

Entry = tuple[bytes, int, int]
"""(payload, index, term), in PySyncObj's order."""

REGULAR: Final = b"\x00"
NO_OP: Final = b"\x01"
"""The PySyncObj type bytes that a payload may start with. Its other types use pickle and are rejected."""

_HEAD = struct.Struct(">QI")
_NUMBERS = struct.Struct(">QQ")


def stored(entry: Entry) -> bytes:
    command, index, term = entry
    return _HEAD.pack(term, _check(index, term, command)) + command


def read(index: int, value: bytes) -> Entry:
    """Decode the entry stored at `index`. Raises LogCorrupted if it fails verification."""
    if len(value) < _HEAD.size:
        raise LogCorrupted(f"log entry {index} is truncated to {len(value)} bytes")
    term, check = _HEAD.unpack_from(value)
    command = value[_HEAD.size :]
    if not checksum_matches(check, _check(index, term, command)):
        raise LogCorrupted(f"log entry {index} has a checksum mismatch")
    return command, index, term


def checksum_matches(check: int, expected: int) -> bool:
    return check == expected


def _check(index: int, term: int, command: bytes) -> int:
    return crc32(command, crc32(_NUMBERS.pack(index, term)))
