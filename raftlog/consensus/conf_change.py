"""Membership changes and learners.

Membership changes one node at a time, through a log entry, so any quorum before a change overlaps any quorum after it
(Ongaro, "Consensus: Bridging Theory and Practice", chapter 4). A node follows leaders and votes for candidates that it
does not know as members, because its own log may be out of date, but it counts only known members.
"""

import logging

from raftlog.base.errors import MembershipChangeBusy, MembershipChangeRejected, MessageRejected
from raftlog.base.members import MEMBERS_MAX, Members, encode_change, is_members, majority_of
from raftlog.base.messages import MembersReport
from raftlog.consensus import guards
from raftlog.consensus.replication import Progress
from raftlog.consensus.snapshots import Snapshots

logger = logging.getLogger(__name__)


class ConfChanges(Snapshots):
    """The membership layer of `Core`."""

    _pending_change: tuple[int, Members] | None = None
    """The (term, members) to append in the next tick, if this node is still the leader in that term."""

    # Queries and requests.

    def has_applied_own_term(self) -> bool:
        """Return True once this leader has applied the first entry of its term, and therefore all earlier writes."""
        return self.is_leader() and self.last_applied >= self.no_op_index

    def committed_members(self) -> tuple[str, ...]:
        membership = self._journal.membership
        return tuple(membership.changed_members_at(self.commit_index) or membership.initial_members)

    def reported_members(self) -> Members:
        """Return the members reported by connected peers. Use them only as addresses to dial."""
        return {node: address for follower in self._progress.values() for node, address in follower.members.items()}

    def change_member(self, node: str, address: str | None) -> None:
        """See `RaftNode.change_member`."""
        # Until it commits an entry of its own term, a leader may be unaware of an earlier leader's pending change.
        if not self.has_applied_own_term() or self.is_transferring():
            raise MembershipChangeBusy(f"node {self._node} is not the leader, or leadership is changing")
        if (self._pending_change[1] if self._pending_change else self._members).get(node) == address:
            return  # already in effect or in progress
        if self._pending_change is not None or self._has_uncommitted_change():
            raise MembershipChangeBusy("another membership change is in progress")
        members = self._without(node) if address is None else self._with(node, address)
        if not self._could_commit(members):
            lagging = ", ".join(member for member in members if not self._is_caught_up(member))
            raise MembershipChangeRejected(
                f"the change would leave no quorum without {lagging}; start or remove the lagging nodes first"
            )
        self._pending_change = self.current_term, members

    def _has_uncommitted_change(self) -> bool:
        return self._journal.membership.changes_after(self.commit_index)

    def _with(self, node: str, address: str) -> Members:
        if not is_members({node: address}):
            raise MembershipChangeRejected(f"invalid member {node!r} at {address!r}: expected a node ID and host:port")
        if node not in self._members and len(self._members) >= MEMBERS_MAX:
            raise MembershipChangeRejected(f"a cluster can have at most {MEMBERS_MAX} members; remove one first")
        if not self._is_caught_up(node):
            raise MembershipChangeRejected(f"node {node} has not caught up with the log; retry when it is ready")
        return {**self._members, node: address}

    def _without(self, node: str) -> Members:
        """Return the members without `node`. The leader cannot be removed, because it counts itself in every quorum."""
        if node == self._node:
            raise MembershipChangeRejected(f"node {node} is the leader; transfer leadership first")
        return {member: address for member, address in self._members.items() if member != node}

    def _could_commit(self, members: Members) -> bool:
        """Return True if a quorum of `members` is caught up. Otherwise the change would block the cluster for good."""
        return sum(map(self._is_caught_up, members)) >= majority_of(members)

    def _is_caught_up(self, node: str) -> bool:
        if not self.is_connected(node) or not self._progress[node].has_joined:
            return node == self._node
        was_sent_all = guards.was_sent_whole_log(self.next_index[node], self._journal.last_index)
        return was_sent_all and self._responded_since(node, self._clock() - self._config.leader_fallback_s)

    # Inputs.

    def peer_connected(self, peer: str) -> None:
        self.snapshots_out.connected(peer)
        if peer not in self._progress:
            self._add_learner(peer)
        self.connected.add(peer)
        self._progress[peer].connected()
        self._maybe_send_members(peer)

    def peer_disconnected(self, peer: str) -> None:
        if peer == self.leader:
            self._on_leader_disconnected()
        self.connected.discard(peer)
        if peer in self.learners:
            self._learner_disconnected(peer)

    def _add_learner(self, peer: str) -> None:
        self.learners.add(peer)
        self._progress[peer] = Progress(rejection_floor=self._append_seq)
        self.next_index[peer], self.match_index[peer] = self._journal.last_index + 1, 0

    def _learner_disconnected(self, peer: str) -> None:
        """Delete all state for a learner, because it may never return under the same ID."""
        self.learners.remove(peer)
        for state in (self._progress, self._catching_up, self.next_index, self.match_index, self.last_response_at):
            state.pop(peer, None)

    def _maybe_send_members(self, peer: str) -> None:
        """Send the current membership to a peer.

        Only the leader sends entries and no node dials a learner, so a learner that missed the addition of the current
        leader could not otherwise find it.
        """
        if self._journal.membership.changes_after(0) and self.is_connected(peer):
            self._outbox.put(peer, MembersReport(self._members))

    def _on_members(self, peer: str, message: MembersReport) -> None:
        self._progress[peer].members = message.members

    def _check_initial_members(self, peer: str, initial_members: Members) -> None:
        """Raise MessageRejected if `peer` was bootstrapped with different members, which could cause split brain."""
        own = self._journal.membership.initial_members
        if self._joining.has_joined() and initial_members.keys() != own.keys():
            raise MessageRejected(
                f"the cluster of {peer} has initial members {', '.join(initial_members)}, but this node's has "
                f"{', '.join(own)}; move the newer node's data directory away and restart it without --bootstrap"
            )

    def _may_count(self) -> bool:
        """Return True if this node's acknowledgements may count toward a quorum.

        A learner that uses a member's ID must not count. It never campaigns, so entries committed with its help could
        leave the cluster without an electable node.
        """
        return self._may_vote() and not (self._is_learner and self._node in self._members)

    # Tick.

    def _maybe_append_change(self) -> None:
        wanted, self._pending_change = self._pending_change, None
        if wanted is None or wanted[0] != self.current_term or not self.is_leader():
            return
        if not self.is_transferring() and self._could_commit(wanted[1]):
            self._journal.add(encode_change(wanted[1]), self._journal.last_index + 1, self.current_term)
            self._sync_membership()

    def _must_withhold_entries(self, peer: str) -> bool:
        """Return True if `peer` must receive no entries, because it is not a member and a change is uncommitted.

        Otherwise a node being removed could hold the only copy of its removal. It would then neither campaign nor vote
        for a node with a shorter log, which could block elections.
        """
        return peer not in self._members and self._has_uncommitted_change()

    def _sync_membership(self) -> None:
        """Adopt the membership in the log. Called after any append, truncation or snapshot installation."""
        previous, self._members = self._members, self._journal.membership.members
        if previous is self._members or previous.keys() == self._members.keys():
            return
        logger.info("membership changed to %s", ", ".join(self._members))
        for node in sorted(previous.keys() - self._members.keys() - {self._node}):
            self._demote(node)
        for node in sorted(self._members.keys() - previous.keys() - {self._node}):
            self._promote(node)
        self._set_other_voters(self._peers)
        self._majority = self._pre_votes.majority = majority_of(self._members)
        self._pre_votes.reset()
        for peer in self._progress:
            self._maybe_send_members(peer)

    def _promote(self, peer: str) -> None:
        """Turn a learner into a voter, keeping its replication progress if it has any."""
        if peer not in self._progress:
            self._add_learner(peer)
        self._peers.append(peer)
        self.learners.discard(peer)
        self.last_response_at.setdefault(peer, self._clock())

    def _demote(self, peer: str) -> None:
        self._peers.remove(peer)
        self.learners.add(peer)
        if not self.is_connected(peer):
            self._learner_disconnected(peer)
