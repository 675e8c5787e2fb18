"""The peer messages that wait for a commit to finish, because handling them may write to disk."""

from typing import Final, NamedTuple

from raftlog.base.messages import (
    AppendEntries,
    Message,
    PreVoteRequest,
    PreVoteResponse,
    SnapshotChunk,
    SnapshotOffer,
    SnapshotResponse,
    TimeoutNow,
    Vote,
    VoteRequest,
)

NEEDS_DISK: Final = frozenset(
    {AppendEntries, SnapshotOffer, SnapshotChunk, SnapshotResponse}
    | {PreVoteRequest, PreVoteResponse, VoteRequest, Vote, TimeoutNow}
)
"""Message types that are deferred. A pre-vote writes nothing, but a node should not invite an election in which it
cannot vote yet.
"""
MESSAGE_BYTES: Final = 1024
"""The memory assumed for a message, besides its payload."""


class Received(NamedTuple):
    peer: str
    message: Message
    connection: int


class DeferredMessages:
    """A FIFO queue of about `bytes_max`. It drops further messages, which Raft resends."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self.messages: list[Received] = []

    def add(self, received: Received) -> None:
        if self._bytes < self._bytes_max:
            self._bytes += MESSAGE_BYTES + _payload_bytes(received.message)
            self.messages.append(received)

    def take(self) -> list[Received]:
        taken, self.messages, self._bytes = self.messages, [], 0
        return taken


def _payload_bytes(message: Message) -> int:
    if isinstance(message, AppendEntries):
        return message.payload_bytes
    return len(message.data) if isinstance(message, SnapshotChunk) else 0
