"""Leases that a majority of the members renews in memory, without the leader, the log or a disk write.

A node polls the members, and each votes at once from its committed state and from memory. A member accepts a renewal
while its state has the lease open, and notes the time. It accepts an expiry only if its state has the lease closed and
it has accepted no renewal for the given time. Any two majorities share a member, so a lease cannot expire within that
time of a renewal. See "Leases" in DESIGN.md.
"""

from collections import OrderedDict
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from raftlog.base.errors import MessageRejected
from raftlog.base.interface import Applier
from raftlog.base.messages import LeasePoll, LeaseVotes
from raftlog.consensus.outbox import Outbox

POLLS_PENDING_MAX: Final = 1024
"""Polls that wait for votes. Beyond it the oldest is dropped, and times out in the node process."""
HOLDERS_MAX: Final = 200_000
"""Holders whose last renewal is remembered. The others count as renewed when the last one to be dropped was."""


class PollListener(Protocol):
    """The receiver of a node's poll results and notes. It is called without waiting for the step's commit."""

    def votes_counted(self, poll_id: int, accepted: Sequence[bool], is_final: bool) -> None:
        """Receive, for each lease, whether a majority has accepted it. Unless `is_final`, more votes may follow."""
        ...

    def note_received(self, note: bytes) -> None: ...


@dataclass(slots=True)
class _Tally:
    majority: int
    awaited: set[str]
    """The connected members that have not voted."""
    counts: list[int]
    voters: int = 0


class Leases:
    """One node's polls and votes. `connected` returns the peers that have a connection."""

    def __init__(
        self,
        *,
        node: str,
        applier: Applier,
        outbox: Outbox,
        connected: Callable[[], Collection[str]],
        clock: Callable[[], float],
    ) -> None:
        self._node = node
        self._applier = applier
        self._outbox = outbox
        self._connected = connected
        self._clock = clock
        self.listener: PollListener | None = None
        self._members: tuple[str, ...] = ()
        self._has_caught_up = self._may_vote = False
        self._renewed_s: OrderedDict[str, float] = OrderedDict()
        """The time of each holder's last accepted renewal, oldest first."""
        self._remembers_from_s = clock()
        """Before this time, a renewal may have been forgotten, or accepted by a majority of other members."""
        self._requests: list[LeasePoll] = []
        self._tallies: dict[tuple[int, int], _Tally] = {}

    def committed(self, members: Collection[str], *, has_caught_up: bool, has_applied_members: bool) -> None:
        """Record what is on disk after a commit. `members` is the last membership in the log.

        A node that has not caught up since it started may have lost the entry that closed a lease.
        """
        if (names := tuple(sorted(members))) != self._members:
            self._members, self._remembers_from_s = names, self._clock()
        self._has_caught_up |= has_caught_up
        self._may_vote = self._has_caught_up and has_applied_members

    def request(self, poll: LeasePoll) -> None:
        """Queue a poll of this node for the next step, which fills in its `members`."""
        self._requests.append(poll)

    def step(self) -> None:
        """Send the queued polls to every peer, and cast this node's own votes."""
        requests, self._requests = self._requests, []
        for poll in requests:
            poll.members, peers = self._members, self._connected()
            for peer in peers:
                self._outbox.put(peer, poll)
            voters = {self._node, *peers}.intersection(self._members) | {self._node}
            if len(self._tallies) >= POLLS_PENDING_MAX:
                del self._tallies[next(iter(self._tallies))]
            self._tallies[poll.id] = _Tally(len(self._members) // 2 + 1, voters, [0] * len(poll.leases))
            self.on_votes(self._node, self._vote(poll))

    def on_poll(self, peer: str, poll: LeasePoll) -> None:
        self._outbox.put(peer, self._vote(poll))

    def _vote(self, poll: LeasePoll) -> LeaseVotes:
        if poll.note and self.listener is not None:
            self.listener.note_received(poll.note)
        if not (self._may_vote and poll.members == self._members and self._node in self._members):
            return LeaseVotes(poll.id, [False] * len(poll.leases))
        accepted = self._applier.check_leases(poll.leases, to_renew=poll.silent_s is None)
        holders = [lease.holder for lease in poll.leases]
        if poll.silent_s is None:
            self._remember([holder for holder, is_open in zip(holders, accepted, strict=True) if is_open])
            return LeaseVotes(poll.id, accepted)
        silent = [self._silent_s(holder) >= poll.silent_s for holder in holders]
        return LeaseVotes(poll.id, list(map(all, zip(accepted, silent, strict=True))))

    def _remember(self, holders: Sequence[str]) -> None:
        now_s = self._clock()
        for holder in holders:
            self._renewed_s[holder] = now_s
            self._renewed_s.move_to_end(holder)
        while len(self._renewed_s) > HOLDERS_MAX:
            self._remembers_from_s = max(self._remembers_from_s, self._renewed_s.popitem(last=False)[1])

    def _silent_s(self, holder: str) -> float:
        return self._clock() - max(self._remembers_from_s, self._renewed_s.get(holder, self._remembers_from_s))

    def on_votes(self, voter: str, votes: LeaseVotes) -> None:
        """Count a member's votes. Raises MessageRejected."""
        tally = self._tallies.get(votes.id)
        if tally is None or voter not in tally.awaited:
            return
        if len(votes.accepted) != len(tally.counts):
            raise MessageRejected(f"{len(votes.accepted)} votes on {len(tally.counts)} leases")
        tally.awaited.remove(voter)
        tally.voters += 1
        tally.counts = [count + vote for count, vote in zip(tally.counts, votes.accepted, strict=True)]
        accepted = [count >= tally.majority for count in tally.counts]
        if is_final := all(accepted) or not tally.awaited:
            del self._tallies[votes.id]
        if self.listener is not None and (is_final or tally.voters >= tally.majority):
            self.listener.votes_counted(votes.id[1], accepted, is_final)
