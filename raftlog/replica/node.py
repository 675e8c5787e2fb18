"""A sans-IO Raft node: it takes inputs, and `step()` returns a `Ready` with the outputs.

The driver runs each tick in this order, on input or at `next_deadline()`:

    node.peer_connected / peer_disconnected / receive / propose / request_read_index ...
    ready = node.step()
    send ready.immediate        (these claim nothing about this node's disk)
    node.commit()               (one LMDB commit, with an fsync if anything was written)
    send ready.held             (acknowledgements, votes and results, which are now durable)
    deliver ready.results, ready.read_states, ready.events and ready.status

While an apply or a commit is slow, the driver keeps passing inputs, and calls `step_during_commit()`.

Any exception other than RECOVERABLE_ERRORS aborts the open transaction and closes the node. Every later call raises
LogFatalError, and the process must exit. The peer messages are in base/messages.py.
"""

import logging
import random as random_module
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from math import inf
from types import TracebackType
from typing import Any

from msgspec.structs import replace

from raftlog.base.config import Identity, RaftConfig
from raftlog.base.errors import (
    CommandTooLarge,
    LogFatalError,
    LogOverloaded,
    MembershipChangeBusy,
    MembershipChangeRejected,
    MessageRejected,
)
from raftlog.base.interface import Applied, Applier, LogStatus, Proposal
from raftlog.base.members import Members
from raftlog.base.messages import (
    AppendEntries,
    AppendResponse,
    Hello,
    LatencyReport,
    LeasePoll,
    LeaseVotes,
    Message,
    PositionReport,
    Propose,
    ProposeResult,
    ReadIndexRequest,
    ReadIndexResponse,
    StoreReport,
)
from raftlog.consensus import guards
from raftlog.consensus.adapter import LibraryContext
from raftlog.consensus.core import Core
from raftlog.consensus.elections import Dependencies
from raftlog.consensus.outbox import Outbox, Outgoing
from raftlog.replica.deferred import NEEDS_DISK, DeferredMessages, Received
from raftlog.replica.disk_latency import DiskLatency
from raftlog.replica.founding import Founding
from raftlog.replica.leases import Leases
from raftlog.replica.proposals import LeaderProposals, LocalProposals, Result, Route, id_of
from raftlog.replica.read_index import LeaderReads, LocalReads
from raftlog.replica.ready import AppliedEvents, Ready, grouped
from raftlog.replica.rollback import RollbackDetector, rolled_back
from raftlog.storage.disk import Disk
from raftlog.storage.entry_codec import Entry
from raftlog.storage.envelope import proposal_in
from raftlog.storage.journal import LmdbJournal
from raftlog.storage.meta import INCARNATIONS_SKIPPED, MetaStore
from raftlog.transport.log_throttle import ThrottledLog

logger = logging.getLogger(__name__)

RECOVERABLE_ERRORS = (CommandTooLarge, LogOverloaded, MembershipChangeBusy, MembershipChangeRejected, MessageRejected)
"""Errors that leave the node unchanged and usable."""
TIMER_SLACK_S = 0.001
"""Delay added to each deadline, because PySyncObj's timers fire only after their deadline has passed."""


class CallGuard:
    """A context for every call into the node. It closes the node on an unexpected exception ("partial tick").

    It is entered hundreds of times per second, so it is a reusable object instead of a generator.
    """

    def __init__(self, context: LibraryContext, close: Callable[[], None]) -> None:
        self._context = context
        self._close = close
        self.is_closed = False
        self.has_input = True
        """True if a call may have left work for a step."""

    def __enter__(self) -> None:
        if self.is_closed:
            raise LogFatalError("the log is closed or has failed")
        self.has_input = True
        self._context.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._context.__exit__(kind, error, trace)
        if error is not None and not isinstance(error, RECOVERABLE_ERRORS):
            self._close()


class ConnectionNumbers:
    """Connection numbers per peer, starting at 1 and increasing with each reconnection."""

    def __init__(self) -> None:
        self._last: dict[str, int] = {}
        self._open: set[str] = set()

    def open(self, peer: str) -> int:
        """Register a connection that replaces any other, and return its number."""
        self._open.add(peer)
        number = self._last[peer] = self.last(peer) + 1
        return number

    def close(self, peer: str, number: int) -> bool:
        """Close a connection. Return True if it was the open one."""
        was_open = self.is_open(peer, number)
        if was_open:
            self._open.discard(peer)
        return was_open

    def is_open(self, peer: str, number: int) -> bool:
        return peer in self._open and number == self._last[peer]

    def peers(self) -> list[str]:
        return sorted(self._open)

    def last(self, peer: str) -> int:
        """Return the number of the latest connection, or 0 if there was none."""
        return self._last.get(peer, 0)


class RaftNode:
    """One Raft node. It is not thread-safe, but one process can run several nodes with separate clocks."""

    def __init__(
        self,
        *,
        identity: Identity,
        config: RaftConfig,
        disk: Disk,
        applier: Applier,
        clock: Callable[[], float],
        random: random_module.Random,
        cpu_wait: Callable[[], float] = float,
    ) -> None:
        """Open the journal on `disk` and durably increment the incarnation. `clock` returns monotonic seconds.

        `cpu_wait` returns the seconds for which the process has waited for a CPU.
        Raises ValueError for invalid settings, LogStartError for a store of another cluster, node or format, and
        LogCorrupted for a damaged one.
        """
        identity.validate()
        config.validate()
        self._identity = identity
        self._config = config
        self._disk = disk
        self._applier = applier
        self._clock = clock
        self._outbox = Outbox()
        self._proposals = LocalProposals(config)
        self._leader_proposals = LeaderProposals(config)
        self._leader_reads = LeaderReads()
        self._results: list[Result] = []
        self._events: list[AppliedEvents] = []
        self._connections = ConnectionNumbers()
        self._deferred = DeferredMessages(4 * config.in_flight_bytes_max)
        self._latency = DiskLatency(identity.node, self._outbox, clock, cpu_wait)
        self._hints_used = 0
        self._hint_warnings = ThrottledLog(logger, clock)
        self.leases = Leases(
            node=identity.node, applier=applier, outbox=self._outbox, connected=self._connections.peers, clock=clock
        )
        self._commit_started_at: float | None = None
        """Set from a step until its commit has finished."""
        self._has_transaction = False
        self._applying: AbstractContextManager[None] = nullcontext()
        self._apply_started_at: float | None = None
        self._has_stepped_during_commit = False
        """True if the last step's status is outdated, and input from during its commit may need another step."""
        try:
            self._core = self._open_store(random)
            self._founding = Founding(identity, self._meta, self._on_founded, clock() + config.founding_wait_s)
            self._founding.step(clock())
            disk.commit()
        except BaseException:
            disk.abort()
            raise
        self._call_guard = CallGuard(self._context, self.close)
        self._core.committed()
        self._reads = LocalReads(config, self._incarnation)
        self._status = self._durable_status = self._current_status()

    def _open_store(self, random: random_module.Random) -> Core:
        meta = MetaStore(self._disk)
        self._journal = LmdbJournal(self._disk, meta, cache_bytes=self._config.journal_cache_bytes)
        self._incarnation = meta.open(self._identity)
        self._journal.membership.open(self._identity)
        self._meta = meta
        self._needs_incarnation = not meta.joined()
        self._may_reuse_incarnation = meta.joined() and self._incarnation > 1
        """True until the state shows that this incarnation is new. Until then, proposals are not sent."""
        self._rollback = RollbackDetector(
            identity=self._identity,
            config=self._config,
            meta=meta,
            outbox=self._outbox,
            clock=self._clock,
            random=random,
        )
        if meta.joined():
            self._rollback.start(self._incarnation)
        self._context = LibraryContext(clock=self._clock, random=random, journal=self._journal)
        dependencies = Dependencies(
            identity=self._identity,
            config=self._config,
            context=self._context,
            journal=self._journal,
            meta=meta,
            disk=self._disk,
            applier=self._applier,
            outbox=self._outbox,
            apply=self._apply_entry,
            take_envelopes=self._leader_proposals.take,
        )
        applied_index = self._journal.checked(self._applier.applied_index(self._disk.transaction))
        with self._context:
            return Core(dependencies, applied_index=applied_index)

    @property
    def incarnation(self) -> int:
        """A durable counter that increases with every start.

        After a disk loss it increases once more when the node joins, before the node accepts any proposal.
        """
        return self._incarnation

    @property
    def status(self) -> LogStatus:
        """The status after the last step."""
        return self._status

    def peers_to_connect(self) -> Members:
        """Return the members to connect to. Without a quorum they may be outdated, so add all other known peers."""
        members = self._journal.membership.members
        return (
            members if self._status.quorum else {**self._identity.addresses, **members, **self._core.reported_members()}
        )

    # Inputs.

    def peer_connected(self, peer: str) -> int:
        """Register a connection that replaces any older one. A peer that is not a member is a learner.

        Returns the connection number to pass to `receive` and `peer_disconnected`.
        """
        with self._call_guard:
            number = self._connections.open(peer)
            self._founding.forget(peer)
            if (greeting := self._founding.message(self._core.current_term)) is not None:
                is_durable = greeting.cluster_id == self._durable_status.cluster_id
                (self._outbox.immediate if is_durable else self._outbox.held).append(Outgoing(peer, greeting))
            self._latency.disconnected(peer)
            self._rollback.connected(peer)
            self._core.peer_connected(peer)
            return number

    def peer_disconnected(self, peer: str, *, connection: int) -> None:
        """Register the loss of a connection and drop its later messages. Ignored if it was already replaced."""
        with self._call_guard:
            if self._connections.close(peer, connection):
                self._founding.forget(peer)
                self._latency.disconnected(peer)
                self._rollback.disconnected(peer)
                self._core.peer_disconnected(peer)

    def receive(self, peer: str, message: Message, *, connection: int) -> None:
        """Handle one message, in connection order. It is dropped if the connection is not open.

        Raises MessageRejected for an invalid message; the caller must then close the connection.
        """
        had_input = self._call_guard.has_input
        with self._call_guard:
            if not self._connections.is_open(peer, connection):
                return
            self._call_guard.has_input = had_input or not self._is_passive(peer, message)
            guards.check_message(message, self._config)
            if type(message) is AppendEntries and peer == self._core.leader:
                self._core.apply_lag.on_commit_index(message.leader_commit, self._clock())
            if self._commit_started_at is None:
                self._handle_deferred()
            elif self._needs_disk(message):
                if self._durable_status.cluster_id and self._founding.admits(peer, message):
                    self._core.preview(peer, message)
                self._deferred.add(Received(peer, message, connection))
                return
            self._handle(peer, message)

    def propose(self, proposal: Proposal) -> None:
        """Accept a local proposal and retry it until a Ready contains its result or it is cancelled.

        Repeating a pending proposal does nothing. Raises CommandTooLarge or LogOverloaded if it was not accepted.
        """
        with self._call_guard:
            if proposal.node != self._identity.node:
                raise LogFatalError(f"node {self._identity.node} was given a proposal of node {proposal.node}")
            self._check_incarnation()
            self._proposals.add(proposal)

    def cancel(self, *, incarnation: int, seq: int) -> None:
        """Stop retrying a proposal and drop its result. If it was already sent, it may still be applied."""
        self._proposals.cancel((self._identity.node, incarnation, seq))

    def request_read_index(self, read_id: int) -> None:
        """Request a read index. A later Ready contains its ReadState once a quorum has confirmed it.

        `read_id` must be unique among pending requests. Raises LogOverloaded.
        """
        with self._call_guard:
            self._check_incarnation()
            self._reads.add(read_id)

    def transfer(self, peer: str | None = None) -> None:
        """Start transferring leadership to `peer`, or to the most up-to-date member. The status shows the outcome.

        The leader stops appending for at most `election_min_s`, and resumes if no member has taken over. It steps down
        if an immediate retry fails too. Does nothing if this node is not the leader or no member is eligible.
        """
        with self._call_guard:
            self._core.start_transfer(None if peer is None else [peer])

    def change_member(self, node: str, address: str | None) -> None:
        """Promote a learner to a member at `address`, or demote a member if `address` is None, in the next step.

        For a member, this records its new address. The status shows when the change is committed.
        Raises MembershipChangeBusy or MembershipChangeRejected.
        """
        with self._call_guard:
            self._core.change_member(node, address)

    # Tick.

    def skip_step(self) -> Sequence[Outgoing] | None:
        """Return the messages to send instead of running a step, or None if the input since the last one needs a step.

        Most of an idle node's input needs none, and a step costs more than handling it.
        """
        if self._call_guard.has_input:
            return None
        self.leases.step()
        self._core.flush_responses()
        immediate, held = self._outbox.take()
        return immediate + held  # Nothing was written since the last commit.

    def step(self, applying: AbstractContextManager[None] | None = None) -> Ready:
        """Run elections, replication and apply. Must be followed by `commit()`.

        Each entry is applied inside `applying`, where another thread may use this node as during a commit.
        """
        with self._call_guard:
            self._applying = applying or nullcontext()
            if self._commit_started_at is not None:
                raise LogFatalError("step() was called before the previous step was committed")
            self._commit_started_at, self._has_stepped_during_commit = self._clock(), False
            self._handle_deferred()
            self._founding.step(self._clock())
            self._announce_cluster()
            self._verify_incarnation()
            self._route_own()
            self._core.tick()
            self._maybe_renew_incarnation()
            self._run_leader_work()
            self._core.send_snapshots()
            self._core.flush_responses()
            has_applied = self._core.last_applied != self._core.durable_applied_index
            self._rollback.step(self._journal.promises(), self._journal.membership.members, has_applied=has_applied)
            self._latency.step()
            ready = self._take_ready(self._current_status(), self._core.last_applied)
            self._has_transaction = self._disk.seal()
            self._commit_started_at = self._clock()
            self._latency.commit_started()
            return ready

    def step_during_commit(self) -> Ready:
        """Run the work that needs no disk: heartbeats, read indexes and forwarding. Handle the whole Ready at once."""
        with self._call_guard:
            if self._apply_started_at is None:
                self._latency.commit_continues()
                waited_s = self._latency.waited_s
            else:
                # The followers apply the same entry. If that takes them as long, an election would gain nothing.
                waited_s = min(self._clock() - self._apply_started_at, self._core.others_idle_s())
            self._route_own()
            self._core.tick_during_commit(waited_s)
            self._run_leader_work()
            self._latency.step()
            held, self._outbox.held = self._outbox.held, []
            ready = self._take_ready(self._with_live_fields(self._durable_status), self._core.durable_applied_index)
            self._outbox.held = held
            self._has_stepped_during_commit = True
            return ready

    def commit(self, waiting: AbstractContextManager[None] | None = None) -> None:
        """Make the step durable with one commit. No fsync occurs if nothing was written.

        The wait for the disk happens inside `waiting`, where another thread may use this node.
        """
        if self._call_guard.is_closed or self._commit_started_at is None:
            raise LogFatalError("commit() was called without a step, or after the log was closed")
        try:
            with waiting if waiting is not None and self._has_transaction else nullcontext():
                wrote = self._disk.commit()
        except BaseException:
            self.close()
            raise
        self._core.committed(self._clock() - self._commit_started_at if wrote else None)
        self._commit_started_at, self._disk.is_sealed = None, False
        self._latency.commit_ended(wrote=wrote)
        self.leases.committed(
            self._journal.membership.members,
            has_caught_up=self._core.has_caught_up() and not self._needs_incarnation,
            has_applied_members=not self._journal.membership.changes_after(self._core.last_applied),
        )
        if self._has_stepped_during_commit:
            self._status = self._current_status()
        self._durable_status = self._status
        self._call_guard.has_input = self._has_stepped_during_commit

    def refreshed(self, ready: Ready) -> Ready:
        """Return a committed step's Ready with the current status, if steps during the commit have outdated its own."""
        return replace(ready, status=self._status, status_changed=True) if self._has_stepped_during_commit else ready

    def next_deadline(self) -> float:
        """Return the time, on `clock`, by which the next step must run. It is now if work remains."""
        now = self._clock()
        if self._commit_started_at is not None:
            return max(now, min(now + self._config.heartbeat_s, self._core.next_append_at() + TIMER_SLACK_S))
        has_input = self._has_stepped_during_commit or self._deferred.messages or self._outbox.held
        has_proposals = self._leader_proposals.waits and not self._core.is_transferring()
        if has_proposals or self._core.has_backlog() or has_input:
            return now
        routed = inf
        if self._route() is not None:
            is_held = self._may_reuse_incarnation and not self._core.has_caught_up()
            routed = min(inf if is_held else self._proposals.next_deadline(), self._reads.next_deadline())
        timer = min(self._core.next_deadline(), self._core.next_append_at()) + TIMER_SLACK_S
        return max(now, min(now + self._config.tick_wait_max_s, routed, timer))

    def close(self) -> None:
        """Abort any open transaction and reject further calls. The caller remains responsible for closing the disk."""
        self._call_guard.is_closed = True
        self._core.snapshots_out.close()
        if self._apply_started_at is None:  # Otherwise the applying thread has the transaction, and will abort it.
            self._disk.abort()

    def _on_founded(self) -> None:
        self._core.join_as_founder()
        self._rollback.start(self._incarnation)
        self._needs_incarnation = False  # a new cluster has seen no proposal IDs

    def _announce_cluster(self) -> None:
        """Tell the peers, after the commit, that this node has entered a cluster."""
        if self._founding.take_changed() and (message := self._founding.message(self._core.current_term)) is not None:
            self._outbox.held += [Outgoing(peer, message) for peer in self._connections.peers()]

    # Proposal IDs after a disk loss.

    def _check_incarnation(self) -> None:
        if self._needs_incarnation:
            catching_up = "this node has a new data directory and is still catching up"
            raise LogOverloaded(self._status.waiting_reason or catching_up)

    def _maybe_renew_incarnation(self) -> None:
        """Skip to an unused incarnation (restart counter) once a node that lost its disk has caught up.

        Otherwise new proposals and reads could have the same IDs as those from before the disk was lost.
        """
        if self._needs_incarnation and self._meta.joined():
            used = self._applier.incarnation_of(self._disk.transaction, self._identity.node)
            used = max(used, self._rollback.incarnation_seen)
            self._incarnation = self._meta.next_incarnation(least=used + INCARNATIONS_SKIPPED)
            self._reads.start(self._incarnation)
            self._rollback.start(self._incarnation)
            self._needs_incarnation = False

    def _verify_incarnation(self) -> None:
        """Raise LogCorrupted if the cluster has already applied proposals of this incarnation or a later one.

        New proposals would be taken for duplicates of those, and would get their stored replies.
        """
        if self._may_reuse_incarnation and self._core.has_caught_up():
            used = self._applier.incarnation_of(self._disk.transaction, self._identity.node)
            if used >= self._incarnation:
                raise rolled_back(f"it is at incarnation {self._incarnation}, but the cluster has seen {used}")
            self._may_reuse_incarnation = False

    # Routing of proposals and read index requests.

    def _route(self) -> Route | None:
        """Return the route to the current leader, which may be this node, or None if no leader is reachable."""
        leader = self._core.leader
        if leader is None or not (self._core.is_leader() or self._core.is_connected(leader)):
            return None
        return leader, self._core.current_term, self._connections.last(leader)

    def _route_own(self) -> None:
        route = self._route()
        if route is None:
            return
        now = self._clock()
        for pending in () if self._may_reuse_incarnation else self._proposals.take_due(now, route):
            if self._core.is_leader():
                self._leader_proposals.offer(self._identity.node, pending.proposal_id, pending.envelope)
            else:
                self._outbox.put(route[0], Propose(pending.envelope))
        self._route_reads(now, route)

    def _route_reads(self, now: float, route: Route) -> None:
        round_number = self._reads.take_round(now, route)
        if round_number is None:
            return
        if self._core.is_leader():
            self._leader_reads.add(self._identity.node, round_number)
        else:
            self._outbox.put(route[0], ReadIndexRequest(round_number))

    def _run_leader_work(self) -> None:
        """Send appends and confirm reads on a leader, or discard the leader's state on any other node."""
        if not self._core.is_leader():
            self._leader_proposals.reset()
            self._leader_reads.reset()
            return
        self._leader_proposals.observe(
            self._clock(),
            commit_index=self._core.commit_index,
            last_index=self._journal.last_index,
            patience_s=self._config.leader_fallback_s + self._status.extra_delay_s,
        )
        if (successors := self._latency.successors(self._status.members)) and not self._core.is_transferring():
            self._core.start_transfer(successors)
            if self._core.is_transferring():
                self._latency.handing_over()
        if self._core.has_applied_own_term():
            self._leader_reads.number(self._core.commit_index, self._core.next_append_seq())
        self._core.send_pending_appends(self._leader_reads.wanted_seq())
        for request in self._leader_reads.take_confirmed(self._core.is_echoed):
            self._respond_to_read(request.origin, request.round_number, request.read_index)

    def _respond_to_read(self, origin: str, round_number: int, read_index: int) -> None:
        if origin == self._identity.node:
            self._reads.confirm(round_number, read_index)
        else:
            self._outbox.put(origin, ReadIndexResponse(round_number, read_index))

    # Message handlers.

    def _is_passive(self, peer: str, message: Message) -> bool:
        """Return True for a message that writes nothing and leaves no work for a step."""
        match message:
            case AppendEntries():
                is_settled = self._core.is_settled_at(message.term, message.prev_log_index)
                is_plain = not (message.entries or message.hints) and message.initial_members is None
                return is_settled and is_plain and peer == self._status.leader and self._status.quorum
            case AppendResponse():
                is_settled = self._core.is_settled_at(message.term, message.next_index - 1)
                return is_settled and message.success and self._status.quorum and not self._leader_reads.wanted_seq()
            case PositionReport():
                return not self._rollback.is_restart(peer, message.position)
        return isinstance(message, LeasePoll | LeaseVotes)

    def _needs_disk(self, message: Message) -> bool:
        if isinstance(message, AppendResponse):
            return message.term > self._core.current_term
        return type(message) in NEEDS_DISK or not self._durable_status.cluster_id

    def _handle_deferred(self) -> None:
        for peer, message, connection in self._deferred.take() if self._deferred.messages else ():
            try:
                if self._connections.is_open(peer, connection):
                    self._handle(peer, message)
            except MessageRejected as error:  # Its sender will repeat it, and then lose the connection.
                logger.debug("dropped a message from %s: %s", peer, error)

    def _handle(self, peer: str, message: Message) -> None:
        if isinstance(message, StoreReport):
            self._founding.receive(peer, message)
        elif self._founding.admits(peer, message):
            self._dispatch(peer, message)

    def _dispatch(self, peer: str, message: Message) -> None:
        match message:
            case PositionReport():
                self._rollback.on_position(peer, message)
            case Hello():
                self._on_hello(peer, message)
            case LatencyReport():
                self._on_latency_report(peer, message)
            case Propose():
                if self._core.is_leader():
                    proposal = guards.forwarded_proposal(peer, message.envelope)
                    self._leader_proposals.offer(peer, id_of(proposal), message.envelope)
            case ProposeResult():
                self._resolve(message.incarnation, message.seq, message.replies)
            case ReadIndexRequest():
                if self._core.is_leader():
                    self._leader_reads.add(peer, message.round)
            case ReadIndexResponse():
                self._reads.confirm(message.round, message.read_index)
            case LeasePoll():
                self.leases.on_poll(peer, message)
            case LeaseVotes():
                self.leases.on_votes(peer, message)
            case _:
                self._core.receive(peer, message)

    def _on_hello(self, peer: str, message: Hello) -> None:
        self._rollback.on_hello(peer, message)
        self._latency.connected(peer)
        if all(map(self._rollback.has_verified, self._journal.membership.members.keys() - {self._identity.node})):
            self._core.abstains_until = -inf

    def _on_latency_report(self, peer: str, message: LatencyReport) -> None:
        """Record a peer's latency. If the leader is slow, test this disk with a write, because it may hand over."""
        is_news = peer not in self._latency.slow_disks and self._identity.node not in self._latency.slow_disks
        self._latency.on_report(peer, message)
        if is_news and message.commit_ms and peer == self._core.leader and not self._disk.is_sealed:
            self._meta.put_commit_index(self._journal.commit_index)

    # Applying.

    def _apply_entry(self, entry: Entry, hint: bytes) -> bytes:
        payload, index, _ = entry
        proposal = proposal_in(payload)
        makes_hint = self._core.has_followers()
        with self._step_suspended() as transaction, self._applying:
            applied = self._applier.apply(transaction, index=index, proposal=proposal, hint=hint, makes_hint=makes_hint)
        if applied.used_hint:
            self._hints_used += 1
        elif hint:
            self._hint_warnings.warning(
                f"rejected the leader's hint for entry {index}: the two nodes differ in state or release;"
                " check `horae cluster alarm list`"
            )
        self._events.extend(grouped(index, applied.events))
        if proposal is not None:
            self._settle(proposal, applied)
        return applied.hint

    @contextmanager
    def _step_suspended(self) -> Iterator[Any]:
        """Yield the write transaction, and let the node be used without it. The step's outputs are not durable yet."""
        transaction, results, events = self._disk.transaction, self._results, self._events
        self._disk.seal()
        self._apply_started_at, self._results, self._events = self._clock(), [], []
        self._context.__exit__(None, None, None)
        try:
            yield transaction
        finally:
            self._context.__enter__()
            self._apply_started_at, self._disk.is_sealed = None, False
            results += self._results
            self._results, self._events = results, events

    def _settle(self, proposal: Proposal, applied: Applied) -> None:
        """Deliver the replies to the local proposer, or to the node that forwarded the proposal to this leader."""
        origin = self._leader_proposals.applied(id_of(proposal))
        if origin is not None:  # Its node is about to read what it has written, and large replies are not sent.
            self._core.hasten_commit_notice(origin)
        if len(applied.replies) != len(proposal.commands):
            # Two proposals used the same ID, so the applier returned the first one's replies. The entry is committed,
            # so raising here would stop every node again on each restart.
            logger.error(
                "proposal from %s reused an ID: %d replies to %d commands",
                proposal.node,
                len(applied.replies),
                len(proposal.commands),
            )
        elif proposal.node == self._identity.node:
            self._resolve(proposal.incarnation, proposal.seq, applied.replies)
        elif origin is not None and sum(map(len, applied.replies)) <= self._config.result_bytes_max:
            self._outbox.put(origin, ProposeResult(proposal.incarnation, proposal.seq, list(applied.replies)))

    def _resolve(self, incarnation: int, seq: int, replies: Sequence[bytes]) -> None:
        if self._may_reuse_incarnation:
            return  # nothing has been sent yet, so this belongs to an earlier start
        result = self._proposals.resolve((self._identity.node, incarnation, seq), replies)
        if result is not None:
            self._results.append(result)

    # Outputs.

    def _take_ready(self, status: LogStatus, applied_index: int) -> Ready:
        self.leases.step()
        immediate, held = self._outbox.take()
        previous, self._status = self._status, status
        status_changed = _key_fields(previous) != _key_fields(self._status)
        status_changed |= (previous.joined, previous.damaged_peers) != (self._status.joined, self._status.damaged_peers)
        if status_changed:
            _log_election_events(previous, self._status)
        results, self._results = self._results, []
        events, self._events = self._events, []
        resets_connections, self._core.wants_reset = self._core.wants_reset, False
        return Ready(
            immediate=immediate,
            held=held,
            results=results,
            read_states=self._reads.take_completed(applied_index),
            events=events,
            status=self._status,
            status_changed=status_changed,
            resets_connections=resets_connections,
        )

    def _with_live_fields(self, status: LogStatus) -> LogStatus:
        """Update the fields of `status` that do not describe the stored state."""
        return replace(
            status,
            role=self._core.role(),
            leader=self._core.leader,
            term=self._core.current_term,
            commit_index=self._core.commit_index,
            quorum=self._core.has_quorum(),
            disconnected=self._core.disconnected_members(),
            unresponsive=self._core.unresponsive_members(),
            apply_lag_s=self._core.lag_behind_leader_s(status.applied_index),
            commit_seconds=max(self._core.last_commit_s, self._latency.waited_s),
            slow_disks=self._latency.slow_disks,
        )

    def _current_status(self) -> LogStatus:
        return LogStatus(
            node=self._identity.node,
            role=self._core.role(),
            leader=self._core.leader,
            term=self._core.current_term,
            commit_index=self._core.commit_index,
            applied_index=self._core.last_applied,
            last_index=self._journal.last_index,
            quorum=self._core.has_quorum(),
            members=self._core.committed_members(),
            disconnected=self._core.disconnected_members(),
            unresponsive=self._core.unresponsive_members(),
            cluster_id=self._founding.cluster_id,
            waiting_reason=self._founding.waiting_reason() or self._core.waiting_reason(),
            is_empty=self._founding.is_empty,
            finds_no_data=self._founding.finds_no_data(),
            is_receiving_snapshot=self._core.is_receiving_snapshot(),
            proposals_pending=len(self._proposals),
            apply_lag_s=self._core.lag_behind_leader_s(self._core.last_applied),
            commit_seconds=self._core.last_commit_s,
            slow_disks=self._latency.slow_disks,
            timeout_scale=self._config.timeout_scale,
            first_index=self._journal.first_index,
            log_bytes=self._core.log_bytes(),
            hints_used=self._hints_used,
            snapshots_sent=self._core.snapshots_out.installed,
            snapshots_received=self._core.snapshots_received,
            joined=not self._needs_incarnation,
            damaged_peers=dict(self._rollback.damaged_peers),
        )


def _key_fields(status: LogStatus) -> tuple[object, ...]:
    """Return the fields whose changes are reported immediately."""
    cluster = status.cluster_id, status.waiting_reason, status.finds_no_data
    peers = status.members, status.disconnected, status.unresponsive, status.slow_disks
    return status.role, status.leader, status.term, status.quorum, peers, status.snapshots_received, cluster


def _log_election_events(before: LogStatus, after: LogStatus) -> None:
    """Log changes of role, term and leader, in the style of etcd."""
    node, term = after.node, after.term
    if (before.role, before.term) != (after.role, term):
        logger.info("%s became %s in term %d", node, after.role.value, term)
    if before.leader == after.leader:
        return
    if after.leader is None:
        logger.info("%s lost leader %s in term %d", node, before.leader, term)
    elif before.leader is None:
        logger.info("%s elected leader %s in term %d", node, after.leader, term)
    else:
        logger.info("%s changed leader from %s to %s in term %d", node, before.leader, after.leader, term)
