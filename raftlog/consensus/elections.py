"""Leader election: pre-vote, voting, leader stickiness and leadership transfer.

A node campaigns only after a quorum grants its pre-vote, or when the leader sends it timeout_now. A node that has
recently heard from the leader of its term grants neither pre-votes nor votes, except for a leadership transfer.
Together, these rules prevent a partitioned or restarted node from deposing a healthy leader.
"""

import logging
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from math import inf

from raftlog.base.config import Identity, RaftConfig
from raftlog.base.interface import STUCK_COMMIT_S, Applier, Role
from raftlog.base.members import majority_of
from raftlog.base.messages import PreVoteRequest, PreVoteResponse, TimeoutNow, Vote, VoteRequest
from raftlog.consensus import guards
from raftlog.consensus.adapter import LibraryContext, SyncObjAdapter
from raftlog.consensus.joining import Joining
from raftlog.consensus.outbox import Outbox
from raftlog.storage.disk import Disk
from raftlog.storage.entry_codec import Entry
from raftlog.storage.journal import LmdbJournal
from raftlog.storage.meta import MetaStore

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, slots=True)
class Dependencies:
    """The objects and callbacks that `RaftNode` provides to the layers of `Core`."""

    identity: Identity
    config: RaftConfig
    context: LibraryContext
    journal: LmdbJournal
    meta: MetaStore
    disk: Disk
    applier: Applier
    outbox: Outbox
    apply: Callable[[Entry, bytes], bytes]
    """Applies the next committed entry, with the leader's hint or b"". Returns this node's hint, or b""."""
    take_envelopes: Callable[[], Iterable[bytes]]
    """Returns the envelopes that this node, as leader, should append."""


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


class VoteTracker:
    """The nodes that voted for this node in the current round, so that each counts only once ("duplicate vote").

    A campaign has more than one round only if votes arrive too late to count.
    """

    def __init__(self) -> None:
        self.round = 0
        self._voters: set[str] = set()
        self.timeout_scale = inf
        """The lowest timeout scale among the voters."""

    def start(self, round_number: int) -> None:
        self.round, self._voters, self.timeout_scale = round_number, set(), inf

    def is_first(self, voter: str) -> bool:
        if voter in self._voters:
            return False
        self._voters.add(voter)
        return True


class LeaderTransfer:
    """A leadership transfer.

    While it is in progress, the leader appends nothing so that the target can catch up. It ends when the leader steps
    down, or on timeout, after which the leader resumes.
    """

    def __init__(self) -> None:
        self.target: str | None = None
        """The follower to transfer to, or None if no transfer is in progress."""
        self.timeout_now_sent = False
        """True once the target has been told to campaign. This is not repeated: it campaigns immediately or never."""
        self.ends_at = inf

    def start(self, target: str, ends_at: float) -> None:
        self.target, self.timeout_now_sent, self.ends_at = target, False, ends_at

    def end(self) -> None:
        self.target, self.ends_at = None, inf

    def in_progress(self) -> bool:
        return self.target is not None


class Elections(SyncObjAdapter):
    """The election layer of `Core`."""

    def __init__(self, dependencies: Dependencies) -> None:
        identity, config, journal = dependencies.identity, dependencies.config, dependencies.journal
        super().__init__(identity.node, config)
        self._config = config
        self._clock = dependencies.context.clock
        self._random = dependencies.context.random
        self._journal = journal
        self._joining = Joining(dependencies.meta, self._clock, 0.0 if identity.learner else config.startup_wait_s)
        self._outbox = dependencies.outbox
        self._members = journal.membership.members
        self._majority = majority_of(self._members)
        self._votes = VoteTracker()
        self._pre_votes = PreVotes(majority=self._majority, round_s=config.election_max_s)
        self._transfer_failed_at = -inf
        self._leader_transfer = LeaderTransfer()
        self.wants_reset = False
        """True if the node must ask its driver to reset the connections (`Ready.resets_connections`)."""
        self._forced_campaign = False
        self._is_transfer = False
        """True if the current campaign is part of a leadership transfer."""
        self._heard_leader_at = -inf
        self._requested_at = self._postponed_to = -inf
        self._durable_vote = journal.current_term, journal.voted_for
        self._requested_round = 0
        """The round of the vote request that is being handled."""
        has_history = journal.current_term > 0 and len(self._members) > 1
        self.abstains_until = self._clock() + config.startup_wait_s if has_history else -inf
        """Until this time, the node does not vote or count: a peer may yet report that its disk was rolled back."""
        self._is_learner = identity.learner
        self._peers = [peer for peer in sorted(self._members) if peer != identity.node]
        """The other voters."""
        self._set_other_voters(self._peers)

    # Queries.

    def is_connected(self, peer: str) -> bool:
        return peer in self.connected

    def disconnected_members(self) -> tuple[str, ...]:
        return tuple(peer for peer in self._peers if not self.is_connected(peer))

    def unresponsive_members(self) -> tuple[str, ...]:
        if not self.is_leader():
            return ()
        oldest = self._clock() - self._config.leader_fallback_s
        return tuple(peer for peer in self._peers if not self._responded_since(peer, oldest))

    def has_quorum(self) -> bool:
        """Return True if this leader heard from a quorum, or this follower from its leader, in `leader_fallback_s`."""
        oldest = self._clock() - self._config.leader_fallback_s
        if not self.is_leader():
            return self.leader is not None and self._heard_leader_at > oldest
        return 1 + sum(self._responded_since(peer, oldest) for peer in self._peers) >= self._majority

    def next_deadline(self) -> float:
        """Return the time of the next heartbeat, election or transfer timeout, or infinity if there is none."""
        if self.is_leader():
            return min(self.heartbeat_deadline, self._leader_transfer.ends_at)
        return self.election_deadline if self._may_campaign() else inf

    def _responded_since(self, peer: str, oldest: float) -> bool:
        return self.last_response_at.get(peer, -inf) > oldest

    def _may_vote(self) -> bool:
        return self._joining.has_joined() and self._clock() >= self.abstains_until

    # Campaigning.

    def _may_campaign(self) -> bool:
        """Return True if this node is a voter and is connected to a quorum."""
        if self._is_learner or self._node not in self._members or not self._may_vote():
            return False
        return 1 + sum(self.is_connected(peer) for peer in self._peers) >= self._majority

    def _on_leader_disconnected(self) -> None:
        """Request pre-votes soon, because the leader has probably crashed. Nodes that still hear it refuse them."""
        soon = self._clock() + self._config.heartbeat_s * (1.0 + self._random.random())
        self.election_deadline = min(self.election_deadline, soon)

    def _pre_vote(self) -> bool:
        """Handle an election timeout. Return True to campaign now; otherwise request pre-votes if eligible."""
        if not self._may_campaign():
            self._pre_votes.reset()
            return False
        if self._forced_campaign or self._pre_votes.is_won():
            self._pre_votes.reset()
            self._votes.start(0)
            self._is_transfer = self._forced_campaign
            return True
        self._send_pre_votes()
        return False

    def _send_pre_votes(self) -> None:
        """Send pre-vote requests and schedule a retry.

        The retry comes soon, because pre-votes are harmless and other nodes may have heard the old leader slightly
        later. Its jitter makes split votes unlikely.
        """
        now = self._clock()
        self.election_deadline = now + self._config.heartbeat_s * (1.0 + self._random.random())
        self.leader = None
        round_number = self._pre_votes.current_round(now)
        last_term, last_index = self._last_entry()
        request = PreVoteRequest(
            term=self.current_term,
            round=round_number,
            initial_members=self._journal.membership.initial_members,
            last_log_index=last_index,
            last_log_term=last_term,
        )
        for peer in self._peers:
            self._outbox.put(peer, request)

    def _request_vote(self, voter: str) -> None:
        last_term, last_index = self._last_entry()
        request = VoteRequest(self.current_term, last_index, last_term, self._is_transfer, self._votes.round)
        self._outbox.put(voter, request)

    def _adjust_timers(self, commit_s: float) -> None:
        """Adjust the election's timers after a commit of `commit_s` seconds.

        After a vote, the election needs another node's commit, which may be as slow. A timer that expired during a slow
        commit gets new jitter, once, because nodes that commit in step would otherwise campaign at the same moment.
        """
        now = self._clock()
        if (vote := (self.current_term, self._journal.voted_for)) != self._durable_vote:
            self._durable_vote = vote
            self._requested_at = now  # The requests leave now.
            self.election_deadline += 2 * min(commit_s, STUCK_COMMIT_S)
        elif commit_s > self._config.heartbeat_s and self._postponed_to < self.election_deadline < now:
            self.election_deadline = self._postponed_to = now + self._config.election_min_s * self._random.random()

    def _request_votes_again(self) -> None:
        """Discard the votes, and start another round. A voter whose vote is durable repeats it without a commit."""
        self._votes.start(self._votes.round + 1)
        self.vote_count = 1
        self._requested_at = self._clock()
        self._pre_votes.reset()
        self._reset_election_timer()
        for peer in self._peers:
            self._request_vote(peer)

    def _last_entry(self) -> tuple[int, int]:
        """Return the last entry's (term, index). The log with the greater pair is more up to date."""
        return self._journal.last_entry[2], self._journal.last_index

    def _start_forced_campaign(self) -> None:
        """Expire the election timer if timeout_now was received. Called before the tick."""
        if self._forced_campaign and self._may_campaign():
            self.election_deadline = -inf

    def _clear_forced_campaign(self) -> None:
        """Discard a timeout_now after the tick, whether or not it started a campaign."""
        self._forced_campaign = False

    # Voting.

    def _has_active_leader(self) -> bool:
        """Return True if this node is the leader or is connected to the leader of its term and heard it recently.

        A leader of an older term does not count, because it can no longer lead this node ("ignored stale leader").
        """
        has_recent_contact = self._heard_leader_at > self._clock() - self._config.election_min_s
        return self.is_leader() or (has_recent_contact and self.leader in self.connected)

    def _on_vote_request(self, peer: str, message: VoteRequest) -> None:
        """Handle a vote request, or ignore it without adopting its term.

        A request is ignored if this node is still catching up from an empty disk ("wiped-disk vote"), or if it has an
        active leader and the request is not part of a leadership transfer ("disruptive node").
        """
        if not self._may_vote() or (self._has_active_leader() and not message.transfer):
            return
        self._pre_votes.reset()
        self._requested_round = message.round
        is_repeat = (message.term, peer) == (self.current_term, self._journal.voted_for) and message.round > 0
        if is_repeat and (message.last_log_term, message.last_log_index) >= self._last_entry():
            self._reset_election_timer()
            self._grant_vote(peer)
        else:
            self._handle_vote_request(peer, message)

    def _grant_vote(self, candidate: str) -> None:
        self._outbox.put(candidate, Vote(self.current_term, self._requested_round, self._config.timeout_scale))

    def _is_voter(self, voter: str) -> bool:
        return voter in self._members

    def _has_candidacy_expired(self) -> bool:
        """Return True if votes no longer count, because a voter may have lost its disk and may vote again.

        The lowest timeout scale of the candidate and its voters applies. This assumes that a voter does not both lose
        its disk and get a lower scale within that time.
        """
        share = min(self._votes.timeout_scale / self._config.timeout_scale, 1.0)
        return self._clock() > self._requested_at + share * self._config.election_max_s

    def _on_vote(self, peer: str, message: Vote) -> None:
        is_current = (message.term, message.round) == (self.current_term, self._votes.round)
        if not (is_current and self._is_voter(peer) and self.role() is Role.CANDIDATE):
            return
        self._votes.timeout_scale = min(self._votes.timeout_scale, message.timeout_scale)
        if self._has_candidacy_expired():
            self._request_votes_again()
        elif self._votes.is_first(peer):
            self._handle_vote(peer, message)

    def _on_pre_vote(self, peer: str, message: PreVoteRequest) -> None:
        self._outbox.put(peer, PreVoteResponse(self.current_term, message.round, granted=self._would_vote(message)))

    def _would_vote(self, message: PreVoteRequest) -> bool:
        if not self._may_vote() or self._has_active_leader() or message.term < self.current_term:
            return False
        return (message.last_log_term, message.last_log_index) >= self._last_entry()

    def _on_pre_vote_response(self, peer: str, message: PreVoteResponse) -> None:
        """Count a granted pre-vote, or adopt the responder's higher term.

        If the responder has a higher term but an older log, no node can win an election until this node adopts that
        term.
        """
        if self._has_active_leader():
            return
        if message.term > self.current_term:
            self._pre_votes.reset()
            self._become_follower(message.term)
        elif message.granted and self._is_voter(peer):
            self._pre_votes.grant(peer, message.round, self._clock())
            if self._pre_votes.is_won():
                self.election_deadline = -inf

    # Leadership transfer.

    def start_transfer(self, among: Collection[str] | None) -> None:
        """Start transferring leadership to the most up-to-date follower of `among`, or of all.

        Does nothing if this node is not the leader, a transfer is in progress, or no responsive follower has been sent
        the whole log.
        """
        if not self.is_leader() or self._leader_transfer.in_progress():
            return
        now = self._clock()
        eligible = [
            follower
            for follower in self._peers
            if (among is None or follower in among)
            and self.is_connected(follower)
            and self._responded_since(follower, now - self._config.election_min_s)
            and guards.was_sent_whole_log(self.next_index[follower], self._journal.last_index)
        ]
        if eligible:
            target = max(eligible, key=lambda follower: (self.match_index[follower], follower))
            self._leader_transfer.start(target, now + self._config.election_min_s)
            logger.info("%s started transferring leadership to %s in term %d", self._node, target, self.current_term)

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
            if self.is_leader():
                self._on_transfer_timeout()
        elif not self._leader_transfer.timeout_now_sent and self._has_all_entries(target):
            self._leader_transfer.timeout_now_sent = True
            self._outbox.put(target, TimeoutNow(self.current_term))

    def _on_transfer_timeout(self) -> None:
        """Step down if an immediate retry has failed too. Over a congested link, no transfer finishes in time."""
        before, self._transfer_failed_at = self._transfer_failed_at, self._clock()
        if self._transfer_failed_at - before < 3 * self._config.election_min_s:
            self._step_down()
            self.wants_reset = True  # The followers would hold no election while its queued appends keep arriving.

    def _has_all_entries(self, peer: str) -> bool:
        return self.match_index[peer] == self._journal.last_index

    def _on_timeout_now(self, peer: str, message: TimeoutNow) -> None:
        """Campaign in this tick if the current leader requests it.

        A deferred campaign could depose a leader that has already abandoned the transfer.
        """
        if message.term == self.current_term and self.leader == peer:
            self._forced_campaign = True
