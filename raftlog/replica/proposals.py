"""Pending proposals: this node's own, and those that it appends as leader."""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from raftlog.base.config import RaftConfig
from raftlog.base.errors import CommandTooLarge, LogOverloaded
from raftlog.base.interface import Proposal
from raftlog.storage.envelope import encode

ProposalId = tuple[str, int, int]
"""A proposal ID: (node, incarnation, seq)."""

Route = tuple[str, int, int]
"""The route to the leader: (leader, term, connection). Anything sent on an earlier route may have been lost."""


class Result(NamedTuple):
    """The applier's replies to a local proposal, one per command. Delivered at most once."""

    incarnation: int
    seq: int
    replies: Sequence[bytes]


def id_of(proposal: Proposal) -> ProposalId:
    return proposal.node, proposal.incarnation, proposal.seq


@dataclass(kw_only=True, slots=True)
class Pending:
    proposal_id: ProposalId
    envelope: bytes
    sent_at: float | None = None


class LocalProposals:
    """This node's proposals without a result.

    Each is sent once there is a leader, and again on every new route and after `retry_s`. The applier drops duplicates
    by ID.
    """

    def __init__(self, config: RaftConfig) -> None:
        self._config = config
        self._pending: dict[ProposalId, Pending] = {}
        self._route: Route | None = None

    def __len__(self) -> int:
        return len(self._pending)

    def add(self, proposal: Proposal) -> None:
        """Add a proposal unless it is already pending. Raises CommandTooLarge or LogOverloaded."""
        proposal_id = id_of(proposal)
        if proposal_id in self._pending:
            return
        if len(self._pending) >= self._config.proposals_pending_max:
            raise LogOverloaded(f"too many pending proposals ({len(self._pending)})")
        self._pending[proposal_id] = Pending(proposal_id=proposal_id, envelope=self._sized_envelope(proposal))

    def cancel(self, proposal_id: ProposalId) -> None:
        self._pending.pop(proposal_id, None)

    def resolve(self, proposal_id: ProposalId, replies: Sequence[bytes]) -> Result | None:
        """Complete a proposal and return its result, or None if it was already completed or cancelled."""
        if self._pending.pop(proposal_id, None) is None:
            return None
        return Result(proposal_id[1], proposal_id[2], replies)

    def take_due(self, now: float, route: Route) -> list[Pending]:
        """Return the proposals that are due to be sent or resent to the leader, and mark them as sent."""
        if route != self._route:
            self._route = route
            for pending in self._pending.values():
                pending.sent_at = None
        due = [pending for pending in self._pending.values() if self._due_at(pending) <= now]
        for pending in due:
            pending.sent_at = now
        return due

    def next_deadline(self) -> float:
        """Return the time at which a proposal is next due to be sent, assuming that a leader is reachable."""
        return min(map(self._due_at, self._pending.values())) if self._pending else inf

    def _due_at(self, pending: Pending) -> float:
        return -inf if pending.sent_at is None else pending.sent_at + self._config.retry_s

    def _sized_envelope(self, proposal: Proposal) -> bytes:
        largest = max(map(len, proposal.commands), default=0)
        if largest > self._config.command_bytes_max:
            raise CommandTooLarge(f"command of {largest} bytes exceeds the limit of {self._config.command_bytes_max}")
        if len(proposal.commands) > self._config.envelope_commands_max:
            raise CommandTooLarge(
                f"batch of {len(proposal.commands)} commands exceeds the limit of {self._config.envelope_commands_max}"
            )
        envelope = encode(proposal)
        if len(envelope) > self._config.envelope_bytes_max:
            raise CommandTooLarge(
                f"batch of {len(envelope)} bytes exceeds the limit of {self._config.envelope_bytes_max}"
            )
        return envelope


class LeaderProposals:
    """The proposals that a leader has queued or appended but not yet applied. Duplicates of them are ignored.

    They are discarded when leadership is lost, and the proposers resend them.
    """

    def __init__(self, config: RaftConfig) -> None:
        self._waiting: deque[bytes] = deque()
        self._waiting_max = config.forwarded_waiting_max
        self._appended_bytes_max = config.appended_bytes_max
        self._origins: dict[ProposalId, str] = {}
        self._awaited: tuple[int, float] | None = None
        """The first uncommitted index and the time since which it has been that, or None if all is committed."""
        self.is_stalled = False
        """True while the log cannot commit, although a quorum may respond."""

    def observe(self, now: float, *, commit_index: int, last_index: int, patience_s: float) -> None:
        """Count the log as stalled once its commit index has stood still, behind the last entry, for `patience_s`."""
        if commit_index == last_index:
            self._awaited = None
        elif self._awaited is None or self._awaited[0] != commit_index + 1:
            self._awaited = commit_index + 1, now
        self.is_stalled = self._awaited is not None and now - self._awaited[1] > patience_s

    def offer(self, origin: str, proposal_id: ProposalId, envelope: bytes) -> None:
        """Queue a proposal unless it is a duplicate, the queue is full or the log is stalled. Its node resends it.

        In a stalled log, a proposal should expire at its node instead of taking effect minutes later.
        """
        if proposal_id not in self._origins and len(self._waiting) < self._waiting_max and not self.is_stalled:
            self._origins[proposal_id] = origin
            self._waiting.append(envelope)

    @property
    def waits(self) -> bool:
        """True if the next step has proposals to append."""
        return bool(self._waiting)

    def take(self) -> list[bytes]:
        """Dequeue the envelopes for one commit, in order."""
        taken: list[bytes] = []
        capacity = self._appended_bytes_max
        while self._waiting and capacity > 0:
            taken.append(self._waiting.popleft())
            capacity -= len(taken[-1])
        return taken

    def applied(self, proposal_id: ProposalId) -> str | None:
        """Remove an applied proposal and return the node that sent it, or None if this leader did not append it."""
        return self._origins.pop(proposal_id, None)

    def reset(self) -> None:
        self._waiting.clear()
        self._origins.clear()
        self._awaited, self.is_stalled = None, False
