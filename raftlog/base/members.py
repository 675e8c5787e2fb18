"""Cluster membership and the log entry that changes it."""

from collections.abc import Collection, Mapping
from typing import Any, Final

import msgpack

from raftlog.base.addresses import parse_address

Members = Mapping[str, str]
"""Node ID to host:port, or to "" if the address is unknown."""

CHANGE: Final = b"\x10"
"""The type byte of a membership change entry, which lists all members. PySyncObj does not use this value."""
MEMBERS_MAX: Final = 9
"""Maximum number of members. A larger quorum makes every commit wait for more disks."""
NODE_ID_LENGTH_MAX: Final = 64


def majority_of(members: Collection[str]) -> int:
    return len(members) // 2 + 1


def encode_change(members: Members) -> bytes:
    return CHANGE + bytes(msgpack.packb(dict(sorted(members.items()))))


def decode_change(payload: bytes) -> Members | None:
    """Return the members in a membership change entry, or None for any other or malformed entry."""
    if not payload.startswith(CHANGE):
        return None
    try:
        members = msgpack.unpackb(payload[len(CHANGE) :])
    except ValueError, msgpack.UnpackException:
        return None
    return members if is_members(members) else None


def is_members(value: Any) -> bool:
    return type(value) is dict and bool(value) and all(_is_member(*member) for member in value.items())


def _is_member(node: Any, address: Any) -> bool:
    if type(node) is not str or type(address) is not str or not 0 < len(node) <= NODE_ID_LENGTH_MAX:
        return False
    try:
        return not address or bool(parse_address(address))
    except ValueError:
        return False
