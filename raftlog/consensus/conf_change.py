"""The part of the consensus that is about who counts: members, learners, and one becoming the other.

Members change one at a time, by an entry of the log, so any majority before a change meets any majority after it
(Ongaro, Consensus: Bridging Theory and Practice, chapter 4). A node follows leaders and votes for candidates that it
does not know as members, since its own log may be the one that is behind; but it counts only those that it knows.
"""

from __future__ import annotations

import logging

from raftlog.base.errors import MembershipChangeBusy, MembershipChangeRejected, MessageRejected
from raftlog.base.members import MEMBERS_MAX, Members, encode_change, is_members, majority_of
from raftlog.consensus import guards
from raftlog.consensus.outbox import Message
from raftlog.consensus.pysyncobj_bindings import PeerNode
from raftlog.consensus.replication import Follower
from raftlog.consensus.snapshots import StateCopies

logger = logging.getLogger(__name__)


class MemberChanges(StateCopies):
    """See the module's head. No properties: the library's constructor reads every attribute (trap 9)."""

    _wanted: tuple[int, Members] | None = None
    """What the next tick appends, if this node still leads in that term."""

    # What the node asks.

    def has_applied_own_term(self) -> bool:
        """Whether this leader's own no-op is applied: only then does its commit index cover all that was
        acknowledged."""
        return self.is_leader() and self.applied_index() >= int(self._SyncObj__noopIDx)

    def committed_members(self) -> tuple[str, ...]:
        roster = self._journal.roster
        return tuple(roster.changed_members_at(self.commit_index()) or roster.founders)

    def rumoured_members(self) -> Members:
        """Whom the connected nodes take for members: worth a call, and nothing more."""
        return {node: address for one in self._followers.values() for node, address in one.members.items()}

    def change_member(self, node: str, address: str | None) -> None:
        """See `RaftNode.change_member`."""
        # Before an entry of its own is committed, a change of an earlier leader's may be under way unknown to this one.
        if not self.has_applied_own_term() or self.is_handing_over():
            raise MembershipChangeBusy(f"node {self._node} does not lead, or only just does")
        if (node in (self._wanted[1] if self._wanted else self._members)) == (address is not None):
            return  # it is so, or on its way
        if self._wanted is not None or self._is_changing():
            raise MembershipChangeBusy("another change of members is under way")
        members = self._without(node) if address is None else self._with(node, address)
        if not self._could_commit(members):
            silent = ", ".join(member for member in members if not self._keeps_up(member))
            raise MembershipChangeRejected(f"no majority would be left without {silent}; start or remove that first")
        self._wanted = self.term(), members

    def _is_changing(self) -> bool:
        return self._journal.roster.changes_after(self.commit_index())

    def _with(self, node: str, address: str) -> Members:
        if not is_members({node: address}):
            raise MembershipChangeRejected(f"{node!r} at {address!r} is no node id with a host:port")
        if len(self._members) >= MEMBERS_MAX:
            raise MembershipChangeRejected(f"a cluster has {MEMBERS_MAX} members at most; remove one first")
        if not self._keeps_up(node):
            raise MembershipChangeRejected(f"node {node} has not caught up with the log; ask again when it is ready")
        return {**self._members, node: address}

    def _without(self, node: str) -> Members:
        """The library counts the leader itself in every majority."""
        if node == self._node:
            raise MembershipChangeRejected(f"node {node} leads; hand the leadership over first")
        return {member: address for member, address in self._members.items() if member != node}

    def _could_commit(self, members: Members) -> bool:
        """A change that its own majority cannot commit would stop the cluster, and could not be taken back."""
        return sum(map(self._keeps_up, members)) >= majority_of(members)

    def _keeps_up(self, node: str) -> bool:
        if not self.is_connected(node) or not self._followers[node].has_joined:
            return node == self._node
        peer, oldest = self._known[node], self._clock() - self._config.leader_fallback_s
        was_sent_all = guards.may_succeed(self._SyncObj__raftNextIndex[peer], self._journal.last_index)
        return was_sent_all and self._answered_since(peer, oldest)

    # Inputs.

    def peer_connected(self, peer: str) -> None:
        self.snapshots_out.connected(peer)
        if peer not in self._known:
            self._learner_connected(peer)
        elif self._known[peer] in self._peers:
            self._outbox._onNodeConnected(self._known[peer])
        self._followers[peer].connected()
        self._maybe_tell_members(peer)

    def peer_disconnected(self, peer: str) -> None:
        if self._known[peer] in self._peers:
            self._outbox._onNodeDisconnected(self._known[peer])
        else:
            self._learner_disconnected(peer)

    def _learner_connected(self, peer: str) -> None:
        """It is sent what members are sent, and is counted nowhere: the library calls such a node read-only."""
        self._known[peer] = PeerNode(peer)
        self._followers[peer] = Follower(reset_floor=self._append_seq)
        self._outbox._onReadonlyNodeConnected(self._known[peer])

    def _learner_disconnected(self, peer: str) -> None:
        """Nothing is kept for one that has gone: it may never come back, or under another name."""
        node = self._known.pop(peer)
        del self._followers[peer]
        self._catching_up.pop(peer, None)
        self._SyncObj__lastResponseTime.pop(node, None)
        self._outbox._onReadonlyNodeDisconnected(node)

    def _maybe_tell_members(self, peer: str) -> None:
        """Only the leader sends entries, and nobody calls a learner: one that missed the leader's being added would
        never find it."""
        if self._journal.roster.changes_after(0) and self.is_connected(peer):
            self._outbox.put(peer, {"type": "members", "members": self._members})

    def _on_members(self, node: PeerNode, message: Message) -> None:
        self._followers[node.id].members = message["members"]

    def _check_founders(self, peer: str, founders: Members) -> None:
        """Two stores that were bootstrapped with different peers may each find a majority of its own."""
        own = self._journal.roster.founders
        if self._joining.has_joined() and founders.keys() != own.keys():
            raise MessageRejected(
                f"the cluster of {peer} was founded by {', '.join(founders)}, this node's by {', '.join(own)}; "
                "whichever is new must start with an empty data directory, and without --bootstrap"
            )

    def _may_count(self) -> bool:
        """A worker under a member's id never stands: what it helped to commit, nobody might be left to lead."""
        return self._joining.has_joined() and not (self._is_learner and self._node in self._members)

    # In a tick.

    def _maybe_append_change(self) -> None:
        wanted, self._wanted = self._wanted, None
        if wanted is None or wanted[0] != self.term() or not self.is_leader():
            return
        if not self.is_handing_over() and self._could_commit(wanted[1]):
            self._journal.add(encode_change(wanted[1]), self._journal.last_index + 1, self.term())
            self._follow_roster()

    def _must_wait(self, peer: PeerNode) -> bool:
        """Who is removed hears of it only when that is committed. Else it might alone have the entry: it would neither
        stand, nor vote for the others' shorter logs."""
        return peer.id not in self._members and self._is_changing()

    def _follow_roster(self) -> None:
        """After whatever may have appended, cut off or installed: count among those that the log names now."""
        former, self._members = self._members, self._journal.roster.members
        if former is self._members or former.keys() == self._members.keys():
            return
        logger.info("the members are %s", ", ".join(self._members))
        for node in sorted(former.keys() - self._members.keys() - {self._node}):
            self._demote(self._known[node])
        for node in sorted(self._members.keys() - former.keys() - {self._node}):
            self._promote(self._known.setdefault(node, PeerNode(node)))
        self._majority = self._pre_votes.majority = majority_of(self._members)
        self._pre_votes.forget()
        for peer in self._known:
            self._maybe_tell_members(peer)

    def _promote(self, peer: PeerNode) -> None:
        """What is known of it as a learner stays; of one that is not connected nothing is."""
        self._peers.append(peer)
        self._SyncObj__readonlyNodes.discard(peer)
        self._SyncObj__otherNodes.add(peer)
        self._followers.setdefault(peer.id, Follower(reset_floor=self._append_seq))
        self._SyncObj__raftNextIndex.setdefault(peer, self._journal.last_index + 1)
        self._SyncObj__raftMatchIndex.setdefault(peer, 0)
        self._SyncObj__lastResponseTime.setdefault(peer, self._clock())

    def _demote(self, peer: PeerNode) -> None:
        self._peers.remove(peer)
        self._SyncObj__otherNodes.discard(peer)
        self._SyncObj__readonlyNodes.add(peer)
        if not self.is_connected(peer.id):
            self._learner_disconnected(peer.id)
