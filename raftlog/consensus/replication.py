"""Replication bookkeeping: follower progress and append responses."""

from collections import deque
from dataclasses import dataclass, field
from math import inf

from msgspec.structs import replace

from raftlog.base.members import Members
from raftlog.base.messages import AppendResponse
from raftlog.consensus.hints import Hints


@dataclass(kw_only=True, slots=True)
class Progress:
    """The leader's view of one follower. Each append_entries has a sequence number, which the response echoes."""

    in_flight: deque[tuple[int, int]] = field(default_factory=deque)
    """The (seq, bytes) of each unacknowledged append_entries."""
    in_flight_bytes: int = 0
    hints: Hints = field(default_factory=Hints)
    """The hints for the next append_entries."""
    sent_seq: int = 0
    sent_commit_index: int = 0
    commit_notice_at: float = inf
    """The time by which the follower must be sent a newer commit index."""
    echoed_seq: int = 0
    """The highest sequence number that the follower has responded to. Responses before it has joined are ignored,
    because a node that may have lost its disk cannot confirm leadership.
    """
    rejection_floor: int = 0
    """Rejections of messages up to this sequence number have already been handled."""
    has_joined: bool = False
    """True if the follower has reported, on this connection, that it may count toward a quorum (see `Joining`)."""
    busy_at: float = -inf
    """The time at which the follower last responded from within a slow apply or commit."""
    members: Members = field(default_factory=dict)
    """The membership that this peer last reported. Followers also track it for each other."""

    def connected(self) -> None:
        self.has_joined = False
        self.clear_in_flight()

    def sent(self, seq: int, size: int, commit_index: int) -> None:
        self.sent_seq, self.sent_commit_index, self.commit_notice_at = seq, commit_index, inf
        if size:
            self.in_flight.append((seq, size))
            self.in_flight_bytes += size

    def echoed(self, response: AppendResponse) -> None:
        self.has_joined = response.joined
        if response.joined:
            self.echoed_seq = max(self.echoed_seq, response.seq)
        is_handled = response.success or response.rejected
        while is_handled and self.in_flight and self.in_flight[0][0] <= response.seq:
            self.in_flight_bytes -= self.in_flight.popleft()[1]

    def clear_in_flight(self) -> None:
        """Discard the in-flight messages after a lost connection or a rejection."""
        self.in_flight.clear()
        self.in_flight_bytes = 0


class ResponseBuffer:
    """The append responses of one tick, merged into at most two per leader."""

    def __init__(self) -> None:
        self._pending: dict[str, list[AppendResponse]] = {}

    def add(self, peer: str, response: AppendResponse) -> None:
        self._pending[peer] = _merged(self._pending[peer], response) if peer in self._pending else [response]

    def take(self) -> list[tuple[str, AppendResponse]]:
        """Return and clear the (leader, response) pairs."""
        taken, self._pending = self._pending, {}
        return [(peer, response) for peer, responses in taken.items() for response in responses]


def _merged(earlier: list[AppendResponse], response: AppendResponse) -> list[AppendResponse]:
    """Merge a response into the pending ones.

    An acknowledgement stays valid within a term, so the highest one is kept and supersedes earlier rejections. A later
    rejection is sent as well.
    """
    same_term = [previous for previous in earlier if previous.term == response.term]
    accepted = [previous for previous in same_term if previous.success]
    if response.success:
        furthest = max(previous.next_index for previous in (*accepted, response))
        return [replace(response, next_index=furthest)]
    return [*accepted, response]
