"""The public interface of raftlog.

A `Log` is a replicated, durable, ordered log of byte strings. It knows nothing about jobs or runs: the `Applier`
supplied by the caller interprets the bytes.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum, StrEnum
from typing import Any, NamedTuple, Protocol

from msgspec import Struct

from raftlog.base.errors import LogError
from raftlog.base.load import Load

Transaction = Any
"""An open LMDB write transaction. Only the journal and the applier use its methods."""

EVERY_NODE = "*"
"""The event topic that every node receives."""
NOTES = "/notes"
"""The topic of the notes that come with lease renewals. Any other topic is a node ID."""
REASON_LENGTH_MAX = 300
"""Maximum characters in `Damage.reason`."""
STUCK_COMMIT_S = 8.0
"""Duration of one commit from which a disk counts as stuck. Its node stops leading, and requests do not wait for it."""
COMMITS_PER_PROPOSAL = 6
"""Commits that a proposal may wait for: two appends and the apply, each behind a commit in progress."""
EXTRA_DELAY_MAX_S = 18.0
"""Upper limit of `LogStatus.extra_delay_s`. It keeps an API write within the 30 s that a client waits."""
DELAY_PER_SCALE_S = 2.0
"""The part of `LogStatus.extra_delay_s` for each step of the timeout scale above 1."""
SLOW_DISK_REMEDY = "move the data directory to a faster disk, or move other write-heavy workloads off it"


class Role(StrEnum):
    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Lane(IntEnum):
    """The priority class of a command.

    Lanes are served in this order, and each has its own limit in flight. Commands are ordered only within a lane.
    """

    URGENT = 0
    """Small, time-critical commands: lease commands and a limited number of requests to start an attempt."""
    WORK = 1
    """Commands that the node itself generates, as opposed to client requests. They tolerate only short delays."""
    RELAYED = 2
    """Such commands of the workers that are connected to the node. They may outnumber its own."""
    CLIENT = 3
    """Client requests. They are throttled first: by higher latency, then by LogOverloaded."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Proposal:
    """The content of one log entry: commands from one node that are committed and applied together.

    (node, incarnation, seq) is the proposal ID. A retry has the same ID, so the applier can drop duplicates. The
    proposer will never again ask for the result of a seq up to `acknowledged`.
    """

    node: str
    incarnation: int
    seq: int
    acknowledged: int
    commands: Sequence[bytes]


class Event(NamedTuple):
    """A best-effort notification for node processes. `topic` is EVERY_NODE or a node ID; `body` is opaque."""

    topic: str
    body: bytes


@dataclass(frozen=True, kw_only=True, slots=True)
class Applied:
    """The result of applying a proposal: one reply per command, in order, and the events that it produced."""

    replies: Sequence[bytes]
    events: Sequence[Event] = field(default=())
    hint: bytes = b""
    """Data with which the applier of another node gets the same result for less work. It may be empty."""
    used_hint: bool = False
    """True if the result is that of the leader's hint, so that the entry was not executed."""


class Lease(NamedTuple):
    """A lease that is recorded in the state. The applier defines the two numbers that identify its version."""

    holder: str
    incarnation: int
    renewal: int


class StateSnapshot(Protocol):
    """A point-in-time view of the state, read in chunks. Close it promptly: it prevents LMDB from reusing pages."""

    @property
    def index(self) -> int:
        """The index of the last entry included in the snapshot."""
        ...

    def read(self, position: bytes, bytes_max: int) -> tuple[bytes, bytes | None]:
        """Return a chunk of about `bytes_max` bytes and the next position, which is None after the last chunk.

        The first position is b"". The same position and size always return the same chunk.
        """
        ...

    def percent_before(self, position: bytes) -> int:
        """Estimate the share of the snapshot that precedes a position, from 0 to 100."""
        ...

    def close(self) -> None: ...


class Applier(Protocol):
    """The replicated state machine, as used by the log.

    All methods that take the tick's write transaction must not raise on any input.
    An exception is treated as a violated invariant and stops the process before the tick is committed.

    A snapshot from another node is received into a staging area, which is not part of the state until `install`.
    """

    def versions(self) -> tuple[int, int, int]:
        """Return the oldest and newest cluster version supported, and that of the committed state (0 if none)."""
        ...

    def applied_index(self, transaction: Transaction) -> int:
        """Return the index of the last applied entry, or 0 for an empty store."""
        ...

    def unreplayable_index(self, transaction: Transaction, after: int) -> int | None:
        """Return the last index above `after` whose entry other nodes must not replay, if there is one.

        The log is compacted up to that index, so a node that lacks the entry receives a snapshot instead.
        """
        ...

    def incarnation_of(self, transaction: Transaction, node: str) -> int:
        """Return the incarnation of the last applied proposal from `node`, or 0 if there was none."""
        ...

    def apply(
        self,
        transaction: Transaction,
        *,
        index: int,
        proposal: Proposal | None,
        hint: bytes = b"",
        makes_hint: bool = False,
    ) -> Applied:
        """Apply the entry at `index`, which must be applied_index + 1.

        `proposal` is None for a leader's no-op or a membership change; such an entry only advances the index.
        `hint` is the leader's `Applied.hint` for this entry, if it has arrived. Only a leader sets `makes_hint`.
        """
        ...

    def check_leases(self, leases: Sequence[Lease], *, to_renew: bool) -> list[bool]:
        """Return whether the committed state has each lease open if `to_renew`, and otherwise closed.

        Once a version of a lease is closed, it must not open again.
        """
        ...

    def open_snapshot(self) -> StateSnapshot:
        """Open a snapshot of the committed state."""
        ...

    def receive(self, transaction: Transaction, chunk: bytes) -> bool:
        """Stage the next snapshot chunk. Return False if it is malformed or out of order.

        The staging area must be empty before the first chunk.
        """
        ...

    def install(self, transaction: Transaction, *, index: int) -> bool:
        """Replace the state with the staged snapshot. Return False, with no effect, if its index is not `index`."""
        ...

    def discard(self, transaction: Transaction) -> bool:
        """Clear a bounded part of the staging area. Return True once it is empty."""
        ...


class Damage(NamedTuple):
    """The detection of a damaged database: its wall-clock time and a one-line reason."""

    at_ms: int
    reason: str


class LinkQuality(Struct, frozen=True, kw_only=True):
    """The kernel's measurements of the link to a peer."""

    loss: float = 0.0
    """The part of the recent packets to the peer that were lost, or 0 unless the loss is high and lasts."""
    round_trip_s: float = 0.0
    """0 without a connection."""


class LogStatus(Struct, frozen=True, kw_only=True):
    """This node's view of the cluster. It may be stale as soon as it is read."""

    node: str
    role: Role
    leader: str | None
    term: int
    commit_index: int
    applied_index: int
    last_index: int
    quorum: bool
    """True if this leader heard from a quorum, or this follower from its leader, within `leader_fallback_s`."""
    members: tuple[str, ...]
    """The committed membership."""
    cluster_id: str = ""
    """The random ID that the cluster got when it was founded. Empty until a new node has found its cluster."""
    waiting_reason: str = ""
    """The reason why this node belongs to no cluster yet or applies no entries. Otherwise empty."""
    is_empty: bool = False
    """True while this node's store belongs to no cluster, and is neither restored nor being rebuilt."""
    finds_no_data: bool = False
    """True if every configured member and every other node that this one has met is empty, and none may bootstrap."""
    is_receiving_snapshot: bool = False
    """True while this node receives the state from the leader. `waiting_reason` then gives the progress."""
    proposals_pending: int = 0
    apply_lag_s: float = 0.0
    """Time since the leader announced the oldest committed entry that this node has not applied, or 0."""
    commit_seconds: float = 0.0
    """Duration of the last LMDB commit, including its syncs, or of the commit in progress once that is longer."""
    slow_disks: Mapping[str, float] = frozendict()
    """The seconds that a commit takes, for this node and each connected node whose disk is slow or stuck."""
    timeout_scale: int = 1
    """This node's `RaftConfig.timeout_scale`."""
    first_index: int = 1
    """Index of the oldest entry that has not been compacted."""
    log_bytes: int = 0
    """Size of the log on this node's disk."""
    hints_used: int = 0
    """Entries that this node has stored from the leader's hints since it started, instead of executing them."""
    snapshots_sent: int = 0
    """Snapshots that other nodes have installed from this node since it started."""
    snapshots_received: int = 0
    """Snapshots installed on this node since it started. The entries that a snapshot covers produce no events here, so
    event consumers must reload the state when this changes.
    """
    disk_free_bytes: int | None = None
    """Space available for this node's data, including free LMDB pages. None before the first measurement."""
    low_disks: tuple[str, ...] = ()
    """Members known to be low on disk space."""
    left_with_low_disks: tuple[str, ...] = ()
    """Members that were low on disk space when they disconnected, as a member with a full disk does."""
    rejects_clients: bool = False
    """True if client writes are rejected because this node, or too many members, is low on disk space."""
    disconnected: tuple[str, ...] = ()
    """The other members to which this node has no connection."""
    unresponsive: tuple[str, ...] = ()
    """On the leader, the members whose Raft process has not responded for `leader_fallback_s`."""
    peer_errors: dict[str, str | None] = {}
    """Last connection error by peer, or None if connected. A learner is listed only while it is connected."""
    links: dict[str, LinkQuality] = {}
    """The quality of the link to each peer."""
    dns_error: str = ""
    """The DNS error for the name of a connected peer, or empty."""
    joined: bool = True
    """False until a node with a new database has caught up and may vote."""
    damaged_peers: Mapping[str, Damage] = frozendict()
    """The connected nodes that are rebuilding a damaged database."""

    @property
    def has_backlog(self) -> bool:
        """True if this node has committed entries to apply. A node that is only cut off has none."""
        return self.applied_index < self.commit_index

    @property
    def extra_delay_s(self) -> float:
        """The time that slow disks and links may add to a proposal or a read. Their timeouts grow by this much."""
        link_delay_s = DELAY_PER_SCALE_S * (self.timeout_scale - 1)
        if not self.slow_disks:
            return link_delay_s
        latencies = {node: seconds for node, seconds in self.slow_disks.items() if seconds < STUCK_COMMIT_S}
        available = sorted(latencies.get(member, 0.0) for member in self.members if member not in self.disconnected)
        quorum = available[: len(self.members) // 2 + 1]
        slowest_s = max(latencies.get(self.node, 0.0), latencies.get(self.leader or "", 0.0), *quorum)
        return min(link_delay_s + COMMITS_PER_PROPOSAL * slowest_s, EXTRA_DELAY_MAX_S)

    def describe_slow_disks(self) -> str:
        """Name the slow disks if they can explain a timeout on this node. Otherwise return ""."""
        if self.node not in self.slow_disks and not (self.slow_disks and (self.quorum or not self.disconnected)):
            return ""
        disks = ", ".join(f"{seconds:.1f} s on {node}" for node, seconds in sorted(self.slow_disks.items()))
        return f"slow disk commits take {disks}"


EventListener = Callable[[int, Sequence[bytes]], None]
"""A callback that receives (applied index, event bodies) after the commit that produced the events."""

StatusListener = Callable[[LogStatus], None]


class Proposer(Protocol):
    """The part of a `Log` that commits commands."""

    @property
    def load(self) -> Load:
        """The current load, which sets how much each producer of commands has in flight."""
        return Load()

    async def propose(
        self, command: bytes, *, lane: Lane = Lane.CLIENT, flow: str = "", timeout_s: float = 10.0
    ) -> bytes:
        """Commit a command and return the applier's reply. The command is retried internally until `timeout_s`.

        Within a lane, commands of one `flow` are sent in order and flows take turns.

        Raises CommandTooLarge, LogOverloaded, DiskFull or LogClosed if the command had no effect, and OutcomeUnknown if
        it may still be committed.
        """
        ...

    async def propose_many(
        self, commands: Sequence[bytes], *, lane: Lane = Lane.CLIENT, flow: str = "", timeout_s: float = 10.0
    ) -> Sequence[bytes | LogError]:
        """Like concurrent calls of `propose`, not atomic. Return each command's reply or error, in order."""

        async def result_of(command: bytes) -> bytes | LogError:
            try:
                return await self.propose(command, lane=lane, flow=flow, timeout_s=timeout_s)
            except LogError as error:
                return error

        return await asyncio.gather(*map(result_of, commands))


class Log(Proposer, Protocol):
    """The replicated log, as used by the node process.

    `LogClient` implements it. tests/support/raftlog/conformance.py tests the contract.
    """

    @property
    def incarnation(self) -> int:
        """A counter that increases with every start of this node's log. It is part of every proposal ID."""
        ...

    @property
    def status(self) -> LogStatus: ...

    async def read_index(self, *, timeout_s: float = 5.0) -> int:
        """Return an index that covers every write acknowledged before this call, for a linearizable read.

        Returns once this node has applied that index and committed it to disk, so a read transaction opened afterwards
        sees it. Raises NoQuorum after `timeout_s`, or LogOverloaded if the Raft process is hung.
        """
        ...

    async def poll_leases(
        self, leases: Sequence[Lease], *, silent_s: float | None = None, note: bytes = b"", timeout_s: float = 2.0
    ) -> Sequence[bool]:
        """Return for each lease whether a majority of the members accepted it in time. Nothing is written to disk.

        Without `silent_s`, this renews the leases that are open. With it, this confirms that they are closed and that
        no renewal succeeded that was requested in the last `silent_s` seconds. Every connected node, including this
        one, gets `note` on the topic NOTES. All nodes must support polls.
        """
        ...

    async def transfer_leadership(self, to: str | None = None, *, timeout_s: float = 2.0) -> bool:
        """Transfer leadership to `to`, or to the most up-to-date member. Proposals are delayed but not lost.

        Returns True if this node is not the leader afterwards, and False if no member took over within `timeout_s`.
        Raises LogClosed, or ValueError if `to` is not another member.
        """
        ...

    async def change_member(self, node: str, address: str | None, *, timeout_s: float = 5.0) -> None:
        """Promote a learner to a member at `address`, or remove a member if `address` is None. Leader only.

        Returns when the change is committed, or immediately if it is already in effect. Raises
        MembershipChangeRejected, MembershipChangeBusy, LogClosed or OutcomeUnknown.
        """
        ...

    def subscribe(self, topic: str, listener: EventListener) -> None:
        """Subscribe to a topic. Events can be lost in a crash, so rebuild from the state at startup."""
        ...

    def unsubscribe(self, topic: str) -> None:
        """Remove all listeners of a topic."""
        ...

    def on_status(self, listener: StatusListener) -> None:
        """Subscribe to status changes.

        Changes of role, leader, term, quorum, members and snapshots_received are reported immediately. Other fields are
        sampled at least once per second.
        """
        ...

    async def close(self) -> None: ...
