"""The consensus core: a subclass of PySyncObj's SyncObj that replaces its unsafe parts.

The class is built in layers: Elections, Snapshots, ConfChanges and Core, which adds log replication. Only those four
modules use PySyncObj's private names, and `verify_library` checks each name at startup. Defect names in quotes refer to
the table in DESIGN.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from raftlog.base.config import Identity, RaftConfig
from raftlog.base.errors import LogFatalError, MessageRejected
from raftlog.base.interface import Applier
from raftlog.base.wire import Message
from raftlog.consensus import guards
from raftlog.consensus.conf_change import ConfChanges
from raftlog.consensus.outbox import Outbox
from raftlog.consensus.pysyncobj_bindings import LibraryContext, PeerNode
from raftlog.consensus.replication import AppendResponse, Progress, ResponseBuffer, is_actionable_rejection
from raftlog.storage.disk import Disk
from raftlog.storage.entry_codec import REGULAR, Entry
from raftlog.storage.journal import LmdbJournal
from raftlog.storage.meta import MetaStore


@dataclass(frozen=True, kw_only=True, slots=True)
class Hooks:
    """Callbacks from the core into `RaftNode`, made during a tick."""

    apply: Callable[[Entry], None]
    """Apply the next committed entry. An exception stops the process."""
    take_envelopes: Callable[[], Iterable[bytes]]
    """Return the envelopes that this node, as leader, should append."""


class Core(ConfChanges):
    """The consensus state of one node. Every call must be made inside its `LibraryContext`.

    No layer may define properties, because PySyncObj's constructor reads every attribute before the subclass is
    initialized ("constructor introspection").
    """

    def __init__(
        self,
        *,
        identity: Identity,
        config: RaftConfig,
        context: LibraryContext,
        journal: LmdbJournal,
        meta: MetaStore,
        disk: Disk,
        applier: Applier,
        outbox: Outbox,
        hooks: Hooks,
        applied_index: int,
    ) -> None:
        self._hooks = hooks
        self._responses = ResponseBuffer()
        self._request_seq = 0
        self._in_tick = False
        self._elected_in_tick = False
        super().__init__(
            identity=identity,
            config=config,
            context=context,
            journal=journal,
            meta=meta,
            disk=disk,
            applier=applier,
            outbox=outbox,
        )
        self._SyncObj__raftLastApplied = applied_index
        if applied_index:
            self._joining.applied(journal.entry(applied_index)[2], applied_index)
        self.committed()
        self.last_commit_s = 0.0

    # Queries and requests.

    def committed(self) -> None:
        """Record that everything appended and applied so far is durable."""
        self.durable_index = self._journal.last_index
        self.durable_applied_index = self.applied_index()

    def join_as_founder(self) -> None:
        self._joining.found()

    def has_caught_up(self) -> bool:
        """Return True once this node has applied every entry that could have been committed before it started."""
        return self._joining.has_caught_up or self.has_applied_own_term()

    def has_backlog(self) -> bool:
        """Return True if another tick has work to do even without input."""
        alone = self._majority == 1 and self.is_leader()
        waits = (
            self.snapshots_out.has_more or self._snapshots_in.has_pending_offer() or self._pending_change is not None
        )
        commits = alone and self.commit_index() < self.durable_index
        return waits or commits or self.applied_index() < self.commit_index()

    # Read index.

    def next_append_seq(self) -> int:
        """Return the sequence number that the next append_entries message will carry."""
        return self._append_seq + 1

    def is_echoed(self, seq: int) -> bool:
        """Return True if a quorum, including this leader, has responded to append_entries `seq` or a later one."""
        echoes = sum(self._followers[peer.id].echoed_seq >= seq for peer in self._peers)
        return 1 + echoes >= self._majority

    def _confirmed_seq(self) -> int:
        """Return the highest append_entries sequence number to which a quorum has responded."""
        echoed = sorted([self._followers[peer.id].echoed_seq for peer in self._peers], reverse=True)
        return self._append_seq if self._majority == 1 else echoed[self._majority - 2]

    # Inputs.

    def receive(self, peer: str, message: Message) -> None:
        if "founders" in message:
            self._check_initial_members(peer, message["founders"])
        self._outbox._onMessageReceived(self._known[peer], message)
        self._sync_membership()

    def tick(self) -> None:
        """Run the election timer, advance the commit index, apply entries and append queued proposals."""
        before, term = self.commit_index(), self.term()
        self._start_forced_campaign()
        self._in_tick = True
        self._onTick(0.0)
        self._in_tick = False
        self._clear_forced_campaign()
        if self.term() != term:
            self._candidacy_ends_at = self._clock() + self._config.election_max_s
        if self.commit_index() > before and not guards.is_durable(self.commit_index(), self.durable_index):
            raise LogFatalError(
                f"entry {self.commit_index()} was committed before it was durable (durable index {self.durable_index})"
            )
        if self._elected_in_tick:
            self._elected_in_tick = False
            super()._SyncObj__onBecomeLeader()
        self._advance_transfer()
        self._snapshots_in.step(self.commit_index())

    def send_pending_appends(self, read_seq: int) -> None:
        """Send append_entries to followers that lack entries or the commit index, or must confirm a pending read."""
        if not self.is_leader():
            return
        for peer in self._known.values():
            follower = self._followers[peer.id]
            behind = self._may_send_entries(peer, follower) or follower.sent_commit_index < self.commit_index()
            if (behind or follower.sent_seq < read_seq) and self.is_connected(peer.id):
                self._send_append(peer, follower)

    def flush_responses(self) -> None:
        """Move the tick's merged responses to the outbox."""
        for peer, message in self._responses.take():
            self._outbox.put(peer, message)
        response = self._snapshots_in.take_response()
        if response is not None:
            self._outbox.put(*response)

    # Overrides: messages.

    def _SyncObj__onMessageReceived(self, node: PeerNode, message: Message) -> None:  # noqa: N802
        _HANDLERS[message["type"]](self, node, message)

    def _on_append(self, node: PeerNode, message: Message) -> None:
        term = self.term()
        self._request_seq = message.get("seq", 0)
        if message["term"] < term:
            self._reject_stale_leader(node)
            return
        if message["term"] == term and (self.is_leader() or self.leader() not in (None, node.id)):
            raise LogFatalError(f"two leaders in term {term}: {node.id} and {self.leader()}")
        self._assert_committed_prefix(node, message)
        if "founders" in message and not self._joining.has_joined():
            self._journal.membership.adopt_initial_members(message["founders"])
        self._delegate(node, guards.bounded_append(message))
        self._pre_votes.reset()
        self._heard_leader_at = self._clock()
        confirmed_seq = message.get("confirmed_seq", 0)
        self._joining.heard(self.term(), message.get("last_index", 0), self._request_seq, confirmed_seq)

    def _assert_committed_prefix(self, node: PeerNode, message: Message) -> None:
        """Raise LogFatalError if the leader's log conflicts with a committed entry.

        That violates leader completeness. Without this check, the follower would silently reject appends forever.
        """
        previous_index = message.get("prevLogIdx", 0)
        if self._journal.first_index <= previous_index <= self.commit_index():
            term = self._journal.entry(previous_index)[2]
            if term != message["prevLogTerm"]:
                raise LogFatalError(
                    f"entry {previous_index} is committed in term {term}, but leader {node.id} has a conflicting entry"
                )

    def _reject_stale_leader(self, node: PeerNode) -> None:
        """Send the current term to a deposed leader, which PySyncObj does not do ("ignored stale leader")."""
        self._responses.add(node.id, AppendResponse(self.term(), self._request_seq, 1, False, False))

    def _on_append_response(self, node: PeerNode, message: Message) -> None:
        if message["term"] > self.term():
            self._step_down(message["term"])
            return
        if not self.is_leader() or not guards.is_current_term(message, self.term()):
            return
        if message["next_node_idx"] > self._journal.last_index + 1:
            raise MessageRejected(f"response from {node.id} refers to entries beyond the leader's log")
        self._update_progress(node, message)

    def _update_progress(self, node: PeerNode, message: Message) -> None:
        follower = self._followers[node.id]
        follower.echoed(message["seq"], joined=message["joined"])
        if not message["joined"]:
            self._forget_acknowledgements(node, message["next_node_idx"])
        reset = is_actionable_rejection(follower, message)
        before = self._SyncObj__raftNextIndex[node]
        self._delegate(node, message | {"reset": reset})
        if reset:
            follower.rejection_floor = self._append_seq
            follower.clear_in_flight()
        else:
            self._SyncObj__raftNextIndex[node] = guards.next_index_after_ack(self._SyncObj__raftNextIndex[node], before)

    def _forget_acknowledgements(self, node: PeerNode, next_index: int) -> None:
        """Lower the match index of a follower that may have lost its disk ("stale match index")."""
        self._SyncObj__raftMatchIndex[node] = min(self._SyncObj__raftMatchIndex[node], next_index - 1)

    def _SyncObj__sendNextNodeIdx(  # noqa: N802
        self,
        node: PeerNode,
        reset: bool = False,
        nextNodeIdx: int | None = None,  # noqa: N803
        success: bool = False,
    ) -> None:
        """Queue the response to an append_entries.

        A rejection asks for the entry after the commit index, which always matches the leader's log. PySyncObj steps
        back one entry per round trip ("slow log backtracking").
        """
        next_index = self.commit_index() + 1 if reset else nextNodeIdx or self._journal.last_index + 1
        joined = self._may_count()
        if not joined:
            # A node that has not joined must not help commit anything ("wiped-disk vote").
            next_index = min(next_index, self.commit_index() + 1)
        self._responses.add(node.id, AppendResponse(self.term(), self._request_seq, next_index, reset, success, joined))

    # Overrides: becoming the leader.

    def _SyncObj__onBecomeLeader(self) -> None:  # noqa: N802
        """Become the leader, deferring to the end of the tick if necessary.

        A single-node cluster wins its election in mid-tick, before the commit rule runs. A no-op appended then would be
        committed before it is durable.
        """
        if self._in_tick:
            self._elected_in_tick = True
            return
        for peer_id in self._followers:
            self._followers[peer_id] = Progress(rejection_floor=self._append_seq, echoed_seq=0)
        super()._SyncObj__onBecomeLeader()

    # Overrides: appending, sending, applying.

    def _checkCommandsToApply(self) -> None:  # noqa: N802
        """Append queued envelopes.

        This replaces PySyncObj's command queue, forwarding and callbacks, which lose track of a command after a
        disconnect or leader change ("lost forwarded command").
        """
        self._maybe_append_change()
        if self.is_leader() and not self.is_transferring():
            for envelope in self._hooks.take_envelopes():
                self._journal.add(REGULAR + envelope, self._journal.last_index + 1, self.term())

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        self._SyncObj__newAppendEntriesTime = self._clock() + self._config.heartbeat_s
        for peer in self._known.values():
            if self.is_connected(peer.id):
                self._send_append(peer, self._followers[peer.id])

    def _send_append(self, peer: PeerNode, follower: Progress) -> None:
        """Send one append_entries, then more while the follower lacks entries and is below its in-flight limit."""
        self._send_one_append(peer, follower)
        while self._may_send_entries(peer, follower):
            self._send_one_append(peer, follower)

    def _may_send_entries(self, peer: PeerNode, follower: Progress) -> bool:
        has_capacity = follower.in_flight_bytes < self._config.in_flight_bytes_max
        lacks = self._SyncObj__raftNextIndex[peer] <= self._journal.last_index
        return bool(has_capacity and lacks and not self._needs_snapshot(peer) and not self._must_withhold_entries(peer))

    def _send_one_append(self, peer: PeerNode, follower: Progress) -> None:
        next_index = self._next_index(peer)
        entries: list[Entry] = []
        if self._may_send_entries(peer, follower):
            entries = self._journal.batch(next_index, self._config.append_batch_bytes)
            self._SyncObj__raftNextIndex[peer] = next_index + len(entries)
        self._append_seq += 1
        message = self._append_message(next_index - 1, entries)
        if not follower.has_joined:
            message["founders"] = self._journal.membership.initial_members
        self._outbox.put(peer.id, message)
        follower.sent(self._append_seq, sum(len(entry[0]) for entry in entries), self.commit_index())

    def _next_index(self, peer: PeerNode) -> int:
        """Return the next index to send, clamped to the retained log.

        A follower that needs a snapshot therefore still gets heartbeats. PySyncObj would spin, waiting for a snapshot
        of its own ("snapshot busy loop").
        """
        return max(int(self._SyncObj__raftNextIndex[peer]), self._journal.first_index + 1)

    def _append_message(self, previous_index: int, entries: list[Entry]) -> Message:
        return {
            "type": "append_entries",
            "term": self.term(),
            "commit_index": self.commit_index(),
            "entries": entries,
            "prevLogIdx": previous_index,
            "prevLogTerm": self._journal.entry(previous_index)[2],
            "seq": self._append_seq,
            "last_index": self._journal.last_index,
            "confirmed_seq": self._confirmed_seq(),
        }

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802
        """Apply committed entries until the time budget is spent.

        Exceptions propagate and no callbacks run. In PySyncObj, a callback that raises makes one node apply the same
        entry again ("double apply").
        """
        if self.applied_index() == self.commit_index():
            return False
        slice_s = min(max(self._config.apply_slice_s, self.last_commit_s), self._config.apply_slice_max_s)
        slice_end = self._clock() + slice_s
        while self.applied_index() < self.commit_index():
            index = self.applied_index() + 1
            entry = self._journal.entry(index)
            self._hooks.apply(entry)
            self._SyncObj__raftLastApplied = index
            self._joining.applied(entry[2], index)
            if self._clock() >= slice_end:
                break
        return False

    # Disabled PySyncObj features: pickled commands and its own leadership transfer ("unsafe remote commands").

    def _applyCommand(self, command: bytes, callback: Any, commandType: Any = None) -> None:  # noqa: N802, N803
        raise LogFatalError("PySyncObj commands are disabled; propose an envelope instead")

    def transferLeadership(self, node: Any = None, callback: Any = None) -> None:  # noqa: N802
        raise LogFatalError("PySyncObj's leadership transfer is disabled; use start_transfer")


_HANDLERS: dict[str, Callable[[Core, PeerNode, Message], None]] = {
    "append_entries": Core._on_append,
    "next_node_idx": Core._on_append_response,
    "request_vote": Core._on_vote_request,
    "response_vote": Core._on_vote,
    "pre_vote": Core._on_pre_vote,
    "pre_vote_answer": Core._on_pre_vote_response,
    "members": Core._on_members,
    "timeout_now": Core._on_timeout_now,
    "snapshot_offer": Core._on_snapshot_offer,
    "snapshot_chunk": Core._on_snapshot_chunk,
    "snapshot_answer": Core._on_snapshot_response,
}
