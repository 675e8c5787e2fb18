"""The members of a cluster as a value, and as the entry of the log that changes them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

import msgpack

from raftlog.base.addresses import parse_address
from raftlog.transport.auth import NODE_ID_LENGTH_MAX

Members = Mapping[str, str]
"""Node id → host:port where the others reach it; "" where that is not known."""

CHANGE: Final = b"\x10"
"""The type byte of an entry that names all members from there on. The library has no such type."""
MEMBERS_MAX: Final = 9
"""None is added beyond so many: each makes every commit wait for more disks."""


def majority_of(members: Collection[str]) -> int:
    return len(members) // 2 + 1


def encode_change(members: Members) -> bytes:
    return CHANGE + bytes(msgpack.packb(dict(sorted(members.items()))))


def decode_change(payload: bytes) -> Members | None:
    """None for an entry that is no change of members, or no sound one."""
    if not payload.startswith(CHANGE):
        return None
    try:
        members = msgpack.unpackb(payload[len(CHANGE) :])
    except (ValueError, msgpack.UnpackException):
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
