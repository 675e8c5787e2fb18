"""Leader election: pre-vote, voting, leader stickiness and leadership transfer.

A node campaigns only after a quorum grants its pre-vote, or when the leader sends it timeout_now. A node that has
recently heard from the leader of its term grants neither pre-votes nor votes, except for a leadership transfer.
Together, these rules prevent a partitioned or restarted node from deposing a healthy leader.
"""

from __future__ import annotations

import logging
from math import inf

from pysyncobj import syncobj

from raftlog.base.config import Identity, RaftConfig
from raftlog.base.interface import Role
from raftlog.base.members import majority_of
from raftlog.base.wire import Message
from raftlog.consensus import guards
from raftlog.consensus.joining import Joining
from raftlog.consensus.leader_transfer import LeaderTransfer
from raftlog.consensus.outbox import Outbox
from raftlog.consensus.pysyncobj_bindings import LibraryContext, PeerNode, library_settings
from raftlog.consensus.replication import VoteTracker
from raftlog.storage.journal import LmdbJournal

logger = logging.getLogger(__name__)

_LEADER: int = syncobj._RAFT_STATE.LEADER
_ROLES = {
    syncobj._RAFT_STATE.FOLLOWER: Role.FOLLOWER,
    syncobj._RAFT_STATE.CANDIDATE: Role.CANDIDATE,
    _LEADER: Role.LEADER,
}


class PreVotes:
    """The pre-votes granted in the current round, counted once per voter.

    Requests are repeated within a round until it is won, reset or expires. Pre-votes need not be durable: they decide
    when to campaign, never who leads.
    """

    def __init__(self, *, majority: int, round_s: float) -> None:
        self.majority = majority
        self._round_s = round_s
        self._round = 0
        self._ends_at = float("-inf")
        self._granted: set[str] = set()

    def current_round(self, now: float) -> int:
        """Return the current round number, starting a new round if the last one has expired."""
        if now >= self._ends_at:
            self._round += 1
            self._granted = set()
            self._ends_at = now + self._round_s
        return self._round

    def grant(self, voter: str, round_number: int, now: float) -> None:
        """Record a pre-vote. Grants for other rounds are ignored."""
        if round_number == self._round and now < self._ends_at:
            self._granted.add(voter)

    def is_won(self) -> bool:
        return 1 + len(self._granted) >= self.majority

    def reset(self) -> None:
        """End the round, for example because this node campaigns, hears from a leader or votes for another node."""
        self._ends_at = float("-inf")
        self._granted = set()


class Elections(syncobj.SyncObj):  # type: ignore[misc]  # the library is untyped
    """The election layer of `Core`. Do not add `@property`: PySyncObj reads every attribute before initialization."""

    _SyncObj__raftState: int
    _SyncObj__raftCurrentTerm: int
    _SyncObj__raftElectionDeadline: float
    _SyncObj__raftLeader: PeerNode | None

    def __init__(
        self,
        *,
        identity: Identity,
        config: RaftConfig,
        context: LibraryContext,
        journal: LmdbJournal,
        joining: Joining,
        outbox: Outbox,
    ) -> None:
        self._config = config
        self._clock = context.clock
        self._random = context.random
        self._journal = journal
        self._joining = joining
        self._outbox = outbox
        self._node = identity.node
        self._members = journal.membership.members
        self._majority = majority_of(self._members)
        self._votes = VoteTracker()
        self._pre_votes = PreVotes(majority=self._majority, round_s=config.election_max_s)
        self._leader_transfer = LeaderTransfer()
        self._forced_campaign = False
        self._heard_leader_at = -inf
        self._candidacy_ends_at = -inf
        has_history = journal.getCurrentTerm() > 0 and len(self._members) > 1
        self.abstains_until = self._clock() + config.startup_wait_s if has_history else -inf
        """Until this time, the node does not vote or count: a peer may yet report that its disk was rolled back."""
        self._is_learner = identity.learner
        self._peers = [PeerNode(peer) for peer in sorted(self._members) if peer != identity.node]
        self._known = {peer.id: peer for peer in self._peers}
        """The other members and the connected learners."""
        super().__init__(PeerNode(identity.node), self._peers, library_settings(config), transport=outbox)

    # Queries.

    def role(self) -> Role:
        return _ROLES[self._SyncObj__raftState]

    def is_leader(self) -> bool:
        return self._SyncObj__raftState == _LEADER

    def leader(self) -> str | None:
        leader = self._SyncObj__raftLeader
        return None if leader is None else leader.id

    def term(self) -> int:
        return self._SyncObj__raftCurrentTerm

    def is_connected(self, peer: str) -> bool:
        return peer in self._known and self._known[peer] in self._SyncObj__connectedNodes

    def disconnected_members(self) -> tuple[str, ...]:
        return tuple(peer.id for peer in self._peers if not self.is_connected(peer.id))

    def has_quorum(self) -> bool:
        """Return True if this leader heard from a quorum, or this follower from its leader, in `leader_fallback_s`."""
        oldest = self._clock() - self._config.leader_fallback_s
        if not self.is_leader():
            return self.leader() is not None and self._heard_leader_at > oldest
        return 1 + sum(self._responded_since(peer, oldest) for peer in self._peers) >= self._majority

    def next_deadline(self) -> float:
        """Return the time of the next heartbeat, election or transfer timeout, or infinity if there is none."""
        if self.is_leader():
            return min(float(self._SyncObj__newAppendEntriesTime), self._leader_transfer.ends_at)
        return float(self._SyncObj__raftElectionDeadline) if self._may_campaign() else inf

    def _responded_since(self, peer: PeerNode, oldest: float) -> bool:
        return bool(self._SyncObj__lastResponseTime.get(peer, -inf) > oldest)

    def _may_vote(self) -> bool:
        return self._joining.has_joined() and self._clock() >= self.abstains_until

    # Campaigning.

    def _may_campaign(self) -> bool:
        """Return True if this node is a voter and is connected to a quorum."""
        if self._is_learner or self._node not in self._members or not self._may_vote():
            return False
        return 1 + sum(self.is_connected(peer.id) for peer in self._peers) >= self._majority

    def _on_leader_disconnected(self) -> None:
        """Request pre-votes soon, because the leader has probably crashed. Nodes that still hear it refuse them."""
        soon = self._clock() + self._config.heartbeat_s * (1.0 + self._random.random())
        self._SyncObj__raftElectionDeadline = min(self._SyncObj__raftElectionDeadline, soon)

    def _SyncObj__connectedToAnyone(self) -> bool:  # noqa: N802
        """Run the pre-vote. PySyncObj calls this on an election timeout and campaigns if it returns True."""
        if not self._may_campaign():
            self._pre_votes.reset()
            return False
        if self._forced_campaign or self._pre_votes.is_won():
            self._pre_votes.reset()
            self._outbox.for_transfer = self._forced_campaign
            return True
        self._send_pre_votes()
        return False

    def _send_pre_votes(self) -> None:
        """Send pre-vote requests and schedule a retry.

        The retry comes soon, because pre-votes are harmless and other nodes may have heard the old leader slightly
        later. Its jitter makes split votes unlikely.
        """
        now = self._clock()
        self._SyncObj__raftElectionDeadline = now + self._config.heartbeat_s * (1.0 + self._random.random())
        self._SyncObj__raftLeader = None
        round_number = self._pre_votes.current_round(now)
        last_term, last_index = self._last_entry()
        for peer in self._peers:
            self._outbox.put(
                peer.id,
                {
                    "type": "pre_vote",
                    "term": self.term(),
                    "round": round_number,
                    "founders": self._journal.membership.initial_members,
                    "last_log_index": last_index,
                    "last_log_term": last_term,
                },
            )

    def _last_entry(self) -> tuple[int, int]:
        """Return the last entry's (term, index). The log with the greater pair is more up to date."""
        return self._journal.entry(self._journal.last_index)[2], self._journal.last_index

    def _start_forced_campaign(self) -> None:
        """Expire the election timer if timeout_now was received. Called before the tick."""
        if self._forced_campaign and self._may_campaign():
            self._SyncObj__raftElectionDeadline = -inf

    def _clear_forced_campaign(self) -> None:
        """Discard a timeout_now after the tick, whether or not it started a campaign."""
        self._forced_campaign = self._outbox.for_transfer = False

    def _SyncObj__setState(self, newState: int) -> None:  # noqa: N802, N803
        """Change the role. A leader that steps down restarts its election timer, which expired long ago."""
        if self.is_leader() and newState != _LEADER:
            self._SyncObj__raftElectionDeadline = self._clock() + self._SyncObj__generateRaftTimeout()
        super()._SyncObj__setState(newState)

    def _step_down(self, term: int) -> None:
        self._SyncObj__setCurrentTerm(term, None)
        self._SyncObj__setState(syncobj._RAFT_STATE.FOLLOWER)
        self._SyncObj__raftLeader = None

    # Voting.

    def _delegate(self, node: PeerNode, message: Message) -> None:
        super()._SyncObj__onMessageReceived(node, message)

    def _has_active_leader(self) -> bool:
        """Return True if this node is the leader or is connected to the leader of its term and heard it recently.

        A leader of an older term does not count, because it can no longer lead this node ("ignored stale leader").
        """
        has_recent_contact = self._heard_leader_at > self._clock() - self._config.election_min_s
        leader = self.leader()
        return self.is_leader() or (leader is not None and has_recent_contact and self.is_connected(leader))

    def _on_vote_request(self, node: PeerNode, message: Message) -> None:
        """Pass a vote request to PySyncObj, or ignore it without adopting its term.

        A request is ignored if this node is still catching up from an empty disk ("wiped-disk vote"), or if it has an
        active leader and the request is not part of a leadership transfer ("disruptive node").
        """
        if not self._may_vote() or (self._has_active_leader() and not message["transfer"]):
            return
        self._pre_votes.reset()
        self._delegate(node, message)

    def _is_voter(self, voter: PeerNode) -> bool:
        return voter.id in self._members

    def _has_candidacy_expired(self) -> bool:
        """Return True if votes no longer count, because a voter may have lost its disk and may vote again."""
        return self._clock() > self._candidacy_ends_at

    def _on_vote(self, node: PeerNode, message: Message) -> None:
        if self._has_candidacy_expired():
            return
        if self._is_voter(node) and message["term"] == self.term() and self._votes.is_first(message["term"], node.id):
            self._delegate(node, message)

    def _on_pre_vote(self, node: PeerNode, message: Message) -> None:
        response = {"type": "pre_vote_answer", "term": self.term(), "round": message["round"]}
        self._outbox.put(node.id, response | {"granted": self._would_vote(message)})

    def _would_vote(self, message: Message) -> bool:
        if not self._may_vote() or self._has_active_leader() or message["term"] < self.term():
            return False
        return (message["last_log_term"], message["last_log_index"]) >= self._last_entry()

    def _on_pre_vote_response(self, node: PeerNode, message: Message) -> None:
        """Count a granted pre-vote, or adopt the responder's higher term.

        If the responder has a higher term but an older log, no node can win an election until this node adopts that
        term.
        """
        if self._has_active_leader():
            return
        if message["term"] > self.term():
            self._pre_votes.reset()
            self._step_down(message["term"])
        elif message["granted"] and self._is_voter(node):
            self._pre_votes.grant(node.id, message["round"], self._clock())
            if self._pre_votes.is_won():
                self._SyncObj__raftElectionDeadline = -inf

    # Leadership transfer.

    def start_transfer(self, peer: str | None) -> None:
        """Start transferring leadership to `peer`, or to the most up-to-date follower.

        Does nothing if this node is not the leader, a transfer is in progress, or no responsive follower has been sent
        the whole log.
        """
        if not self.is_leader() or self._leader_transfer.in_progress():
            return
        now = self._clock()
        eligible = [
            follower
            for follower in self._peers
            if peer in (None, follower.id)
            and self.is_connected(follower.id)
            and self._responded_since(follower, now - self._config.election_min_s)
            and guards.was_sent_whole_log(self._SyncObj__raftNextIndex[follower], self._journal.last_index)
        ]
        if eligible:
            target = max(eligible, key=lambda follower: (self._SyncObj__raftMatchIndex[follower], follower.id))
            self._leader_transfer.start(target.id, now + self._config.election_min_s)
            logger.info("%s started transferring leadership to %s in term %d", self._node, target.id, self.term())

    def is_transferring(self) -> bool:
        """Return True during a leadership transfer, when the leader appends nothing."""
        return self._leader_transfer.in_progress()

    def _advance_transfer(self) -> None:
        """Send timeout_now once the target has every entry, or end the transfer on timeout. Called after the tick."""
        target = self._leader_transfer.target
        if target is None:
            return
        if not self.is_leader() or self._clock() >= self._leader_transfer.ends_at:
            self._leader_transfer.end()
        elif not self._leader_transfer.timeout_now_sent and self._has_all_entries(self._known[target]):
            self._leader_transfer.timeout_now_sent = True
            self._outbox.put(target, {"type": "timeout_now", "term": self.term()})

    def _has_all_entries(self, peer: PeerNode) -> bool:
        return bool(self._SyncObj__raftMatchIndex[peer] == self._journal.last_index)

    def _on_timeout_now(self, node: PeerNode, message: Message) -> None:
        """Campaign in this tick if the current leader requests it.

        A deferred campaign could depose a leader that has already abandoned the transfer.
        """
        if message["term"] == self.term() and self.leader() == node.id:
            self._forced_campaign = True
