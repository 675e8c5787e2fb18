"""Outgoing messages, split into those sent before the tick's commit and those sent after it."""

from typing import Final, NamedTuple

from raftlog.base.errors import LogFatalError
from raftlog.base.messages import (
    AppendEntries,
    AppendResponse,
    Hello,
    LatencyReport,
    LeasePoll,
    LeaseVotes,
    MembersReport,
    Message,
    PreVoteRequest,
    PreVoteResponse,
    Propose,
    ProposeResult,
    ReadIndexRequest,
    ReadIndexResponse,
    SnapshotChunk,
    SnapshotOffer,
    SnapshotResponse,
    StoreReport,
    TimeoutNow,
    Vote,
    VoteRequest,
)

IMMEDIATE: Final = frozenset(
    {AppendEntries, PreVoteRequest, PreVoteResponse, TimeoutNow, SnapshotOffer, SnapshotChunk, MembersReport}
    | {Propose, ReadIndexRequest, ReadIndexResponse, Hello, StoreReport, LatencyReport, LeasePoll, LeaseVotes}
)
"""Message types that may be sent before the tick's commit, because they do not depend on this node's unsaved writes:
entries count only once acknowledged, read indexes and snapshots cover committed data, and pre-votes are not binding.
"""
HELD: Final = frozenset({AppendResponse, VoteRequest, Vote, ProposeResult, SnapshotResponse})
"""Message types that are held until the tick's commit, because they promise that something is on this node's disk."""


class Outgoing(NamedTuple):
    """A message for a peer. It is dropped if the peer is not connected."""

    peer: str
    message: Message


class Outbox:
    """The messages of one tick. Sending cannot fail, close a connection or call back ("re-entrant send")."""

    def __init__(self) -> None:
        self.immediate: list[Outgoing] = []
        self.held: list[Outgoing] = []

    def put(self, peer: str, message: Message) -> None:
        kind = type(message)
        if kind in HELD:
            self.held.append(Outgoing(peer, message))
        elif kind in IMMEDIATE:
            self.immediate.append(Outgoing(peer, message))
        else:
            raise LogFatalError(f"message type {kind.__name__} must be listed in IMMEDIATE or HELD")

    def take(self) -> tuple[list[Outgoing], list[Outgoing]]:
        """Return and clear the (immediate, held) messages."""
        taken = self.immediate, self.held
        self.immediate, self.held = [], []
        return taken
