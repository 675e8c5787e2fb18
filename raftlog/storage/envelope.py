"""The encoding of a proposal in a log entry.

An envelope is the msgpack list [version, node, incarnation, seq, acknowledged, [command, ...]]. In the log, it follows
PySyncObj's type byte.
"""

from typing import Literal

from msgspec import DecodeError, msgpack

from raftlog.base.interface import Proposal
from raftlog.base.members import CHANGE
from raftlog.base.messages import Number
from raftlog.storage.entry_codec import NO_OP, REGULAR

ENVELOPE_VERSION = 1
_DECODER = msgpack.Decoder(tuple[Literal[1], str, Number, Number, Number, list[bytes]])


class EnvelopeMalformed(ValueError):
    """The bytes are not an envelope of a supported version."""


def encode(proposal: Proposal) -> bytes:
    header = ENVELOPE_VERSION, proposal.node, proposal.incarnation, proposal.seq, proposal.acknowledged
    return msgpack.encode([*header, list(proposal.commands)])


def decode(envelope: bytes) -> Proposal:
    """Decode an envelope. Raises EnvelopeMalformed for anything that `encode` would not produce.

    Proposals are fully validated before they enter the log, because every node must be able to apply every entry.
    """
    try:
        _, node, incarnation, seq, acknowledged, commands = _DECODER.decode(envelope)
    except (DecodeError, UnicodeError) as error:
        raise EnvelopeMalformed(f"invalid envelope: {error}") from error
    return Proposal(node=node, incarnation=incarnation, seq=seq, acknowledged=acknowledged, commands=commands)


def proposal_in(payload: bytes) -> Proposal | None:
    """Return the proposal in an entry's payload, or None for a no-op or a membership change."""
    return None if payload == NO_OP or payload.startswith(CHANGE) else decode(payload[len(REGULAR) :])
