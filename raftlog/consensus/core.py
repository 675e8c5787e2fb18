"""The consensus core, which corresponds to `raft` in etcd-io/raft. This module is its log replication layer.

`Core` is one object, built in layers: SyncObjAdapter, Elections, Snapshots, ConfChanges and Core. Start at `receive`
and `tick`. An `_on_*` method applies this package's rules to a message, and may then pass it to the `_handle_*` method
of the adapter, which is PySyncObj's part of the algorithm. Defect names in quotes refer to the table in DESIGN.md.
"""

from math import inf
from typing import Final

from raftlog.base.errors import LogFatalError, MessageRejected
from raftlog.base.interface import STUCK_COMMIT_S, Role
from raftlog.base.load import ApplyLag
from raftlog.base.messages import (
    AppendEntries,
    AppendResponse,
    MembersReport,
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
from raftlog.consensus import guards
from raftlog.consensus.conf_change import ConfChanges
from raftlog.consensus.elections import Dependencies
from raftlog.consensus.hints import Hints
from raftlog.consensus.outbox import Outgoing
from raftlog.consensus.replication import Progress, ResponseBuffer
from raftlog.storage.entry_codec import REGULAR, Entry

IDLE_AFTER_S: Final = 1.0
"""Time without a new entry after which the log is idle."""


class Core(ConfChanges):
    """The consensus state of one node. Every call must be made inside its `LibraryContext`."""

    def __init__(self, dependencies: Dependencies, *, applied_index: int) -> None:
        super().__init__(dependencies)
        self._apply = dependencies.apply
        self._take_envelopes = dependencies.take_envelopes
        self._responses = ResponseBuffer()
        self._hints = Hints()
        self.apply_lag = ApplyLag()
        self._request_seq = 0
        self._active_index, self._idle_at = 0, inf
        self.last_applied = applied_index
        if applied_index:
            self._joining.applied(self._journal.entry(applied_index)[2], applied_index)
        self.last_commit_s = 0.0
        self.committed()

    # Queries and requests.

    def committed(self, commit_s: float | None = None) -> None:
        """Record that everything appended and applied so far is durable. `commit_s` is None if nothing was written."""
        self.durable_index = self._journal.last_index
        self.durable_applied_index = self.last_applied
        if commit_s is not None:
            self.last_commit_s = commit_s
            self._adjust_timers(commit_s)

    def join_as_founder(self) -> None:
        self._joining.found()

    def has_caught_up(self) -> bool:
        """Return True once this node has applied every entry that could have been committed before it started."""
        return self._joining.has_caught_up or self.has_applied_own_term()

    def is_settled_at(self, term: int, index: int) -> bool:
        """Return True if the log ends at `index` and is committed, and this node has nothing else to do in `term`."""
        is_at_end = term == self.current_term and index == self.commit_index == self._journal.last_index
        return is_at_end and self.has_caught_up() and not self.is_transferring()

    def has_backlog(self) -> bool:
        """Return True if another tick has work to do even without input."""
        alone = self._majority == 1 and self.is_leader()
        waits = (
            self.snapshots_out.has_more or self._snapshots_in.has_pending_offer() or self._pending_change is not None
        )
        commits = alone and self.commit_index < self.durable_index
        return waits or commits or self.last_applied < self.commit_index

    def has_followers(self) -> bool:
        return self.is_leader() and bool(self.connected)

    def lag_behind_leader_s(self, applied_index: int) -> float:
        """Return the apply lag, or 0 on the leader, whose own backlog already shows in the time that results take."""
        lag_s = self.apply_lag.seconds(applied_index, self._clock())
        return 0.0 if self.is_leader() else lag_s

    def _announced_index(self) -> int:
        """Return the commit index for the followers. They wait for each entry's hint, but not for a slow leader."""
        is_slow = self.apply_lag.seconds(self.last_applied, self._clock()) >= self._config.hint_wait_s
        return self.commit_index if is_slow else self.last_applied

    # Read index.

    def next_append_seq(self) -> int:
        """Return the sequence number that the next append_entries message will carry."""
        return self._append_seq + 1

    def is_echoed(self, seq: int) -> bool:
        """Return True if a quorum, including this leader, has responded to append_entries `seq` or a later one."""
        echoes = sum(self._progress[peer].echoed_seq >= seq for peer in self._peers)
        return 1 + echoes >= self._majority

    def _confirmed_seq(self) -> int:
        """Return the highest append_entries sequence number to which a quorum has responded."""
        echoed = sorted([self._progress[peer].echoed_seq for peer in self._peers], reverse=True)
        return self._append_seq if self._majority == 1 else echoed[self._majority - 2]

    # Inputs.

    def receive(self, peer: str, message: Message) -> None:
        """Handle a message that has passed `guards.check_message`. Raises MessageRejected."""
        match message:
            case AppendEntries():
                self._on_append(peer, message)
            case AppendResponse():
                self._on_append_response(peer, message)
            case PreVoteRequest():
                self._check_initial_members(peer, message.initial_members)
                self._on_pre_vote(peer, message)
            case PreVoteResponse():
                self._on_pre_vote_response(peer, message)
            case VoteRequest():
                self._on_vote_request(peer, message)
            case Vote():
                self._on_vote(peer, message)
            case TimeoutNow():
                self._on_timeout_now(peer, message)
            case SnapshotOffer():
                self._on_snapshot_offer(peer, message)
            case SnapshotChunk():
                self._on_snapshot_chunk(peer, message)
            case SnapshotResponse():
                self._on_snapshot_response(peer, message)
            case MembersReport():
                self._on_members(peer, message)
            case _:
                raise MessageRejected(f"unexpected {message.kind} message")
        self._sync_membership()

    def tick(self) -> None:
        """Run the election timer, advance the commit index, apply entries and append queued proposals."""
        before = self.commit_index
        self._start_forced_campaign()
        self._run_tick()
        self._clear_forced_campaign()
        if self.commit_index > before and not guards.is_durable(self.commit_index, self.durable_index):
            raise LogFatalError(
                f"entry {self.commit_index} was committed before it was durable (durable index {self.durable_index})"
            )
        self._advance_transfer()
        self._snapshots_in.step(self.commit_index)

    # During a commit. These methods write nothing.

    def preview(self, peer: str, message: Message) -> None:
        """Do what cannot wait for a message that `receive` gets after the commit. Raises MessageRejected.

        A follower echoes its leader's request. That acknowledges no entry. It only says that this node has not entered
        a later term, which is all that check quorum and the read index need.
        """
        if not isinstance(message, AppendEntries | AppendResponse):
            return
        if message.term > self.current_term and self.is_leader():
            self._step_down()
        if isinstance(message, AppendEntries) and message.term == self.current_term and self.role() is Role.FOLLOWER:
            if message.initial_members is not None:
                self._check_initial_members(peer, message.initial_members)
            self.leader = self.leader or peer
            self._heard_leader_at = self._clock()
            self._reset_election_timer()
            next_index, joined = self.commit_index + 1, self._may_count()
            echo = AppendResponse(message.term, message.seq, next_index, rejected=False, success=False, joined=joined)
            self._outbox.immediate.append(Outgoing(peer, echo))

    def others_idle_s(self) -> float:
        """Return for how long a quorum without this leader has been in no slow apply or commit."""
        busy_at = sorted(self._progress[peer].busy_at for peer in self._peers)
        return self._clock() - busy_at[self._majority - 1] if len(busy_at) >= self._majority else 0.0

    def tick_during_commit(self, waited_s: float) -> None:
        """As leader, send heartbeats, or step down without a quorum or after waiting too long for the disk."""
        if self.is_leader() and (waited_s >= STUCK_COMMIT_S or not self.has_quorum()):
            self._step_down()
        if self.is_leader() and self._clock() > self.heartbeat_deadline:
            self._broadcast_append()
        self._advance_transfer()

    # Output.

    def send_pending_appends(self, read_seq: int) -> None:
        """Send append_entries to followers that lack entries or the commit index, or must confirm a pending read."""
        if not self.is_leader():
            return
        now = self._clock()
        if read_seq > self._append_seq and now >= self._idle_at:
            self._broadcast_append()  # The read's confirmation replaces the next heartbeat.
        for peer, follower in self._progress.items():
            if follower.sent_commit_index < self._announced_index():
                notice_at = now + self.last_commit_s + self._config.commit_notice_s
                follower.commit_notice_at = min(follower.commit_notice_at, notice_at)
            behind = self._may_send_entries(peer, follower) or now >= follower.commit_notice_at
            if (behind or follower.sent_seq < read_seq) and self.is_connected(peer):
                self._send_append(peer, follower)

    def hasten_commit_notice(self, peer: str) -> None:
        """Send the commit index to a follower with the pending appends, instead of waiting for another entry."""
        follower = self._progress.get(peer)
        if follower is not None and follower.sent_commit_index < self.commit_index:
            follower.commit_notice_at = -inf

    def next_append_at(self) -> float:
        """Return the time of a leader's next heartbeat or commit notice, or infinity on any other node."""
        if not self.is_leader():
            return inf
        notices = (follower.commit_notice_at for peer, follower in self._progress.items() if peer in self.connected)
        return min(self.heartbeat_deadline, min(notices, default=inf))

    def flush_responses(self) -> None:
        """Move the tick's merged responses to the outbox."""
        for peer, message in self._responses.take():
            self._outbox.put(peer, message)
        response = self._snapshots_in.take_response()
        if response is not None:
            self._outbox.put(*response)

    # The follower's side.

    def _on_append(self, peer: str, message: AppendEntries) -> None:
        if message.initial_members is not None:
            self._check_initial_members(peer, message.initial_members)
        term = self.current_term
        self._request_seq = message.seq
        if message.term < term:
            self._reject_stale_leader(peer)
            return
        if message.term == term and (self.is_leader() or self.leader not in (None, peer)):
            raise LogFatalError(f"two leaders in term {term}: {peer} and {self.leader}")
        self._assert_committed_prefix(peer, message)
        if message.initial_members is not None and not self._joining.has_joined():
            self._journal.membership.adopt_initial_members(message.initial_members)
        self._handle_append(peer, message)
        for index, hint in message.hints.items():
            if self.last_applied < index <= self.commit_index:
                self._hints.add(index, hint, self._config.hints_kept_bytes_max)
        self._pre_votes.reset()
        self._heard_leader_at = self._clock()
        self._joining.heard(self.current_term, message.last_index, message.seq, message.confirmed_seq)

    def _assert_committed_prefix(self, peer: str, message: AppendEntries) -> None:
        """Raise LogFatalError if the leader's log conflicts with a committed entry.

        That violates leader completeness. Without this check, the follower would silently reject appends forever.
        """
        previous_index = message.prev_log_index
        if self._journal.first_index <= previous_index <= self.commit_index:
            term = self._journal.entry(previous_index)[2]
            if term != message.prev_log_term:
                raise LogFatalError(
                    f"entry {previous_index} is committed in term {term}, but leader {peer} has a conflicting entry"
                )

    def _reject_stale_leader(self, peer: str) -> None:
        """Send the current term to a deposed leader, which PySyncObj does not do ("ignored stale leader")."""
        response = AppendResponse(self.current_term, self._request_seq, 1, rejected=False, success=False, joined=True)
        self._responses.add(peer, response)

    def _respond_to_append(self, leader: str, *, success: bool, next_index: int) -> None:
        """Queue the response to the current request. On success, `next_index` follows its last entry.

        A rejection asks for the entry after the commit index, which always matches the leader's log. PySyncObj steps
        back one entry per round trip ("slow log backtracking").
        """
        if not success:
            next_index = self.commit_index + 1
        joined = self._may_count()
        if not joined:
            # A node that has not joined must not help commit anything ("wiped-disk vote").
            next_index = min(next_index, self.commit_index + 1)
        response = AppendResponse(
            self.current_term, self._request_seq, next_index, rejected=not success, success=success, joined=joined
        )
        self._responses.add(leader, response)

    # The leader's side.

    def _on_append_response(self, peer: str, message: AppendResponse) -> None:
        if message.term > self.current_term:
            self._become_follower(message.term)
            return
        if not self.is_leader() or not guards.is_current_term(message, self.current_term):
            return
        if message.next_index > self._journal.last_index + 1:
            raise MessageRejected(f"response from {peer} refers to entries beyond the leader's log")
        self._update_progress(peer, message)

    def _update_progress(self, peer: str, message: AppendResponse) -> None:
        follower = self._progress[peer]
        follower.echoed(message)
        if not (message.success or message.rejected):
            follower.busy_at = self._clock()
        if not message.joined:
            self._forget_acknowledgements(peer, message.next_index)
        rewind = message.rejected and guards.is_new_rejection(message, follower.rejection_floor)
        before = self.next_index[peer]
        self._handle_append_response(peer, message, rewind=rewind)
        if rewind:
            follower.rejection_floor = self._append_seq
            follower.clear_in_flight()
        else:
            self.next_index[peer] = guards.next_index_after_ack(self.next_index[peer], before)

    def _forget_acknowledgements(self, peer: str, next_index: int) -> None:
        """Lower the match index of a follower that may have lost its disk ("stale match index")."""
        self.match_index[peer] = min(self.match_index[peer], next_index - 1)

    def _on_elected(self) -> None:
        for peer in self._progress:
            self._progress[peer] = Progress(rejection_floor=self._append_seq)

    def _append_proposals(self) -> None:
        """Append queued envelopes.

        This replaces PySyncObj's command queue, forwarding and callbacks, which lose track of a command after a
        disconnect or leader change ("lost forwarded command").
        """
        self._maybe_append_change()
        if self.is_leader() and not self.is_transferring():
            for envelope in self._take_envelopes():
                self._journal.add(REGULAR + envelope, self._journal.last_index + 1, self.current_term)

    def _broadcast_append(self) -> None:
        """Send a heartbeat, with any missing entries, to every connected peer."""
        self._schedule_heartbeat()
        for peer, follower in self._progress.items():
            if self.is_connected(peer):
                self._send_append(peer, follower)

    def _schedule_heartbeat(self) -> None:
        """Set the time of the next heartbeat. They are most of an idle node's work, so an idle leader sends fewer."""
        now = self._clock()
        if self._journal.last_index != self._active_index:
            self._active_index, self._idle_at = self._journal.last_index, now + IDLE_AFTER_S
        self.heartbeat_deadline = now + self._config.heartbeat_s * (2 if now >= self._idle_at else 1)

    def _send_append(self, peer: str, follower: Progress) -> None:
        """Send one append_entries, then more while the follower lacks entries and is below its in-flight limit."""
        self._send_one_append(peer, follower)
        while self._may_send_entries(peer, follower):
            self._send_one_append(peer, follower)

    def _may_send_entries(self, peer: str, follower: Progress) -> bool:
        has_capacity = follower.in_flight_bytes < self._config.in_flight_bytes_max
        lacks = self.next_index[peer] <= self._journal.last_index
        return has_capacity and lacks and not self._needs_snapshot(peer) and not self._must_withhold_entries(peer)

    def _send_one_append(self, peer: str, follower: Progress) -> None:
        next_index = self._clamped_next_index(peer)
        entries: list[Entry] = []
        if self._may_send_entries(peer, follower):
            entries = self._journal.batch(next_index, self._config.append_batch_bytes)
            self.next_index[peer] = next_index + len(entries)
        self._append_seq += 1
        request = AppendEntries(
            term=self.current_term,
            leader_commit=self._announced_index(),
            entries=entries,
            prev_log_index=next_index - 1,
            prev_log_term=self._journal.entry(next_index - 1)[2],
            seq=self._append_seq,
            last_index=self._journal.last_index,
            confirmed_seq=self._confirmed_seq(),
            initial_members=None if follower.has_joined else self._journal.membership.initial_members,
            hints=follower.hints.take_all(),
        )
        self._outbox.put(peer, request)
        follower.sent(self._append_seq, request.payload_bytes, request.leader_commit)

    def _clamped_next_index(self, peer: str) -> int:
        """Return the next index to send, clamped to the retained log.

        A follower that needs a snapshot therefore still gets heartbeats. PySyncObj would spin, waiting for a snapshot
        of its own ("snapshot busy loop").
        """
        return max(self.next_index[peer], self._journal.first_index + 1)

    # Applying.

    def _apply_committed(self) -> None:
        """Apply committed entries until the time budget is spent.

        Exceptions propagate and no callbacks run. In PySyncObj, a callback that raises makes one node apply the same
        entry again ("double apply").
        """
        if self.last_applied == self.commit_index:
            self._hints.take_all()  # A snapshot has covered their entries.
            return
        self.apply_lag.on_commit_index(self.commit_index, self._clock())
        slice_s = min(max(self._config.apply_slice_s, self.last_commit_s), self._config.apply_slice_max_s)
        slice_end = self._clock() + slice_s
        while self.last_applied < self.commit_index:
            index = self.last_applied + 1
            entry = self._journal.entry(index)
            if hint := self._apply(entry, self._hints.pop(index)):
                self._offer_hint(index, hint)
            self.last_applied = index
            self._joining.applied(entry[2], index)
            if self._clock() >= slice_end:
                break

    def _offer_hint(self, index: int, hint: bytes) -> None:
        """Queue a hint for each follower that has been sent its entry, if its link has room."""
        for peer, follower in self._progress.items():
            if self.is_leader() and self.is_connected(peer) and self.next_index[peer] > index:
                follower.hints.add(index, hint, self._config.hint_bytes_max - follower.in_flight_bytes)
