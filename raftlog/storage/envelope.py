"""The encoding of a proposal in a log entry.

An envelope is the msgpack list [version, node, incarnation, seq, acknowledged, [command, ...]]. In the log, it follows
PySyncObj's type byte.
"""

from __future__ import annotations

from typing import Any

import msgpack

from raftlog.base.interface import Proposal
from raftlog.base.members import CHANGE
from raftlog.storage.entry_codec import NO_OP, REGULAR

ENVELOPE_VERSION = 1
NUMBER_MAX = 2**63 - 1
"""The upper bound of every integer sent between nodes."""
_FIELDS = 6


class EnvelopeMalformed(ValueError):
    """The bytes are not an envelope of a supported version."""


def encode(proposal: Proposal) -> bytes:
    content = [
        ENVELOPE_VERSION,
        proposal.node,
        proposal.incarnation,
        proposal.seq,
        proposal.acknowledged,
        list(proposal.commands),
    ]
    packed: bytes = msgpack.packb(content, use_bin_type=True)
    return packed


def decode(envelope: bytes) -> Proposal:
    """Decode an envelope. Raises EnvelopeMalformed for anything that `encode` would not produce.

    Proposals are fully validated before they enter the log, because every node must be able to apply every entry.
    """
    content = _unpacked(envelope)
    if type(content) is not list or len(content) != _FIELDS or content[0] != ENVELOPE_VERSION:
        raise EnvelopeMalformed("unsupported envelope format or version")
    _, node, incarnation, seq, acknowledged, commands = content
    if type(node) is not str or not all(type(number) is int and 0 <= number <= NUMBER_MAX for number in content[2:5]):
        raise EnvelopeMalformed("invalid proposal ID: expected a node ID and non-negative integers")
    if type(commands) is not list or not all(type(command) is bytes for command in commands):
        raise EnvelopeMalformed("commands must be a list of bytes")
    return Proposal(node=node, incarnation=incarnation, seq=seq, acknowledged=acknowledged, commands=commands)


def proposal_in(payload: bytes) -> Proposal | None:
    """Return the proposal in an entry's payload, or None for a no-op or a membership change."""
    return None if payload == NO_OP or payload.startswith(CHANGE) else decode(payload[len(REGULAR) :])


def _unpacked(envelope: bytes) -> Any:
    try:
        return msgpack.unpackb(envelope, raw=False)
    except (ValueError, msgpack.UnpackException) as error:
        raise EnvelopeMalformed(f"invalid msgpack: {type(error).__name__}") from error
