"""Raft settings. `RaftConfig` must be the same on every node, except for its timeout scale;
`Identity` is specific to one node.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from raftlog.base.interface import Damage
from raftlog.base.load import BATCHES_MAX

MIB = 1024 * 1024
_SCALED = (
    *("timeout_scale", "election_min_s", "election_max_s", "leader_fallback_s", "startup_wait_s"),
    *("connection_timeout_s", "retry_s", "snapshot_idle_s", "founding_wait_s"),
)

COMMAND_BYTES_MAX = 240 * 1024


@dataclass(frozen=True, kw_only=True, slots=True)
class RaftConfig:
    """Timeouts in seconds and size limits in bytes. A node calls `validate()` before it starts."""

    timeout_scale: int = 1
    """The factor that `scaled` has applied to the timeouts."""
    heartbeat_s: float = 0.1
    """Interval between heartbeats. It doubles while the log is idle."""
    election_min_s: float = 0.6
    """The election timeout is drawn at random between this and `election_max_s`."""
    election_max_s: float = 1.2
    leader_fallback_s: float = 1.5
    """A leader steps down when no quorum has responded for this long (check quorum)."""
    startup_wait_s: float = 1.2
    """After a restart, a node waits this long for all members to confirm its history before it votes. A new database
    waits this long before it starts to join, so that a lost vote has expired. Keep it at least `election_max_s`.
    """
    founding_wait_s: float = 0.0
    """An empty store waits this long for a member of an existing cluster to connect before it founds a new one."""
    connection_timeout_s: float = 4.0
    """A connection that receives nothing for this long is closed."""
    retry_s: float = 0.7
    """Resend interval for a proposal or read index request without a response. Retries keep the same ID."""
    commit_notice_s: float = 0.005
    """Time after its own commit for which a leader waits for an entry to send with a new commit index. A follower then
    applies one entry and stores the next in a single commit.
    """
    apply_slice_s: float = 0.03
    """Time budget for applying entries in one tick, so that applying cannot starve heartbeats."""
    apply_slice_max_s: float = 0.08
    """Upper limit of the apply budget, which grows to match the duration of the last commit. With a fixed budget, a
    node with a slow disk spends most of its time committing and never catches up.
    """
    tick_wait_max_s: float = 0.5
    """Maximum interval between two ticks."""

    command_bytes_max: int = COMMAND_BYTES_MAX
    """Maximum size of one command. It must be below `envelope_bytes_max`."""
    envelope_bytes_max: int = 256 * 1024
    """Maximum size of an envelope: the encoded batch of commands that forms one log entry."""
    envelope_commands_max: int = 1024
    append_batch_bytes: int = MIB
    """Target size of one append_entries message. It must exceed `envelope_bytes_max`, as entries are never split."""
    in_flight_bytes_max: int = 4 * MIB
    """Maximum unacknowledged entry bytes per follower."""
    hint_bytes_max: int = MIB
    """Unacknowledged bytes per follower above which it gets no hints, so that a slow link carries only entries."""
    hints_kept_bytes_max: int = 16 * MIB
    """Maximum size of the hints that a follower keeps for entries that it has not applied."""
    hint_wait_s: float = 2.0
    """Time for which a committed entry may wait for the leader's apply, before followers apply ahead without hints."""
    result_bytes_max: int = MIB
    """Maximum size of the replies that the leader sends back for a forwarded proposal. Larger replies are not sent: the
    proposing node gets them when it applies the entry itself.
    """
    journal_cache_bytes: int = 16 * MIB
    """Size of the cache of recent entries, which lets the leader serve up-to-date followers without disk reads."""

    proposals_in_flight_max: int = BATCHES_MAX
    """Maximum proposals in flight per lane. The load may allow fewer."""
    batch_bytes_max: int = 32 * 1024
    """Maximum size of a batch of several commands. An entry is applied without interruption, so a large one delays
    urgent proposals.
    """
    client_linger_s: float = 0.02
    """Longest wait of client commands for the result of the previous batch, unless they fill half a batch.
    An entry costs every node far more than a command, so concurrent requests should share one.
    """
    client_gather_s: float = 0.004
    """Further wait after that result while several clients are writing, so that their next requests can join."""
    proposals_waiting_max: int = 20_000
    """Maximum commands queued in one lane."""
    waiting_bytes_max: int = 64 * MIB
    """Maximum bytes queued in each lane other than the client lane."""
    client_waiting_bytes_max: int = 4 * MIB
    """Maximum bytes queued in the client lane. Rejecting is better than queueing more than a second of work."""
    proposals_pending_max: int = 64
    """Maximum local proposals without a result."""
    appended_bytes_max: int = 2 * MIB
    """Approximate limit on the bytes that a leader appends per tick, because a long disk write delays heartbeats."""
    forwarded_waiting_max: int = 1024
    """Maximum proposals queued for the leader's next tick. The rest are dropped, and their nodes resend them."""
    reads_pending_max: int = 4096
    """Maximum local read index requests without a result."""

    log_keep_bytes: int = 128 * MIB
    """Log size on disk (in whole pages) above which applied entries are compacted. A node that falls further behind
    receives a snapshot.
    """
    log_keep_entries: int = 1_000_000
    """Number of entries above which the log is compacted, regardless of its size."""
    log_keep_follower_factor: int = 2
    """Factor by which the log may exceed its size and entry limits while a responsive follower needs old entries."""
    log_keep_snapshot_factor: int = 8
    """Factor by which the log may exceed its size and entry limits until a snapshot's recipient has caught up. It is
    bounded so that a follower that dies meanwhile cannot fill the disk.
    """
    compaction_entries_max: int = 512
    """Maximum entries compacted in one tick: less than a millisecond of work."""
    snapshot_chunk_bytes: int = 128 * 1024
    """Size of one snapshot chunk, exceeded by at most one key and value."""
    snapshot_chunk_bytes_max: int = 2 * MIB
    """Size of the largest chunk that a node accepts."""
    snapshot_chunks_in_flight_max: int = 8
    """Maximum unacknowledged chunks per follower."""
    snapshot_slice_s: float = 0.01
    """Time budget for reading chunks in one tick, so that a snapshot cannot delay heartbeats or commits."""
    snapshot_idle_s: float = 30.0
    """A transfer is abandoned when the follower has not responded for this long. Until then, it can resume after a lost
    connection.
    """
    snapshot_lifetime_s: float = 4 * 3600.0
    """Maximum time that a snapshot stays open. Its read transaction prevents LMDB from reusing freed pages. It must
    cover the transfer of the largest state over a slow link, or a wiped node would never rejoin.
    """

    def scaled(self, factor: int) -> RaftConfig:
        """Return these settings with longer timeouts. Heartbeats keep their rate, which a peer may depend on."""
        return replace(self, **{name: getattr(self, name) * factor for name in _SCALED})

    def validate(self) -> None:
        """Raise ValueError naming the first violated constraint."""
        for holds, relation in self._relations():
            if not holds:
                raise ValueError(f"invalid Raft settings: expected {relation}")

    def _relations(self) -> list[tuple[bool, str]]:
        return [
            (self.heartbeat_s > 0, "heartbeat_s > 0"),
            (self.election_min_s > 3 * self.heartbeat_s, "election_min_s > 3 x heartbeat_s"),
            (self.election_max_s > self.election_min_s, "election_max_s > election_min_s"),
            (self.leader_fallback_s > 3 * self.heartbeat_s, "leader_fallback_s > 3 x heartbeat_s"),
            (
                self.leader_fallback_s <= 3.0 * self.timeout_scale,
                "leader_fallback_s <= 3, so that an isolated leader steps down soon",
            ),
            (self.connection_timeout_s >= self.election_max_s, "connection_timeout_s >= election_max_s"),
            (self.retry_s > self.heartbeat_s, "retry_s > heartbeat_s"),
            (0 < self.apply_slice_s <= self.apply_slice_max_s, "0 < apply_slice_s <= apply_slice_max_s"),
            (self.apply_slice_max_s < self.heartbeat_s, "apply_slice_max_s < heartbeat_s"),
            (0 < self.tick_wait_max_s <= self.election_min_s, "0 < tick_wait_max_s <= election_min_s"),
            (
                self.command_bytes_max + 1024 <= self.envelope_bytes_max,
                "command_bytes_max + 1024 <= envelope_bytes_max",
            ),
            (self.envelope_bytes_max < self.append_batch_bytes, "envelope_bytes_max < append_batch_bytes"),
            (self.append_batch_bytes < self.in_flight_bytes_max, "append_batch_bytes < in_flight_bytes_max"),
            (0 < self.batch_bytes_max <= self.envelope_bytes_max, "0 < batch_bytes_max <= envelope_bytes_max"),
            (
                0 < 2 * self.appended_bytes_max <= self.journal_cache_bytes,
                "0 < 2 x appended_bytes_max <= journal_cache_bytes",
            ),
            (
                self.command_bytes_max < self.client_waiting_bytes_max <= self.waiting_bytes_max,
                "command_bytes_max < client_waiting_bytes_max <= waiting_bytes_max",
            ),
            (self.envelope_commands_max >= 1, "envelope_commands_max >= 1"),
            (
                0 < self.proposals_in_flight_max <= self.proposals_pending_max,
                "0 < proposals_in_flight_max <= proposals_pending_max",
            ),
            (
                min(self.log_keep_bytes, self.log_keep_entries, self.compaction_entries_max) > 0,
                "log_keep_bytes, log_keep_entries and compaction_entries_max > 0",
            ),
            (
                1 <= self.log_keep_follower_factor <= self.log_keep_snapshot_factor,
                "1 <= log_keep_follower_factor <= log_keep_snapshot_factor",
            ),
            (
                0 < self.snapshot_chunk_bytes < self.snapshot_chunk_bytes_max,
                "0 < snapshot_chunk_bytes < snapshot_chunk_bytes_max",
            ),
            (self.snapshot_chunks_in_flight_max > 0, "snapshot_chunks_in_flight_max > 0"),
            (0 < self.snapshot_slice_s < self.heartbeat_s, "0 < snapshot_slice_s < heartbeat_s"),
            (
                self.connection_timeout_s < self.snapshot_idle_s < self.snapshot_lifetime_s,
                "connection_timeout_s < snapshot_idle_s < snapshot_lifetime_s",
            ),
        ]


@dataclass(frozen=True, kw_only=True, slots=True)
class Identity:
    """This node's ID, cluster and members. A data directory created with another node or cluster ID is rejected."""

    node: str
    members: tuple[str, ...]
    """IDs of the configured members, including this node unless it is a learner. They are the initial members of a new
    cluster; after that, the log determines the membership.
    """
    cluster_id: str = ""
    """Empty except in simulations, where a fixed ID replaces the founding of the cluster (see `Founding`)."""
    keyring_id: str = ""
    """The ID of the cluster secret file, which a rotation does not change."""
    addresses: Mapping[str, str] = frozendict()
    """The members' host:port addresses. Empty in simulations."""
    bootstrap: bool = False
    """True if this node may found a new cluster. In an existing cluster, an empty store does not vote, campaign or
    count toward a quorum until it has caught up (see `Joining`).
    """
    learner: bool = False
    """True for a node that replicates the log and proposes, but never votes, campaigns or counts toward a quorum."""
    damage: Damage | None = None
    """The reason why this node is rebuilding its database, which it reports to its peers."""

    def validate(self) -> None:
        """Raise ValueError if the fields are inconsistent."""
        if self.learner and self.node in self.members:
            raise ValueError(f"node {self.node!r} is a learner and must not be among the members")
        if not self.learner and self.node not in self.members:
            raise ValueError(f"node {self.node!r} is not among the members {', '.join(self.members)}")
        if self.learner and self.bootstrap:
            raise ValueError("a learner cannot bootstrap a cluster")
        if not self.members:
            raise ValueError("the member list is empty")
        if len(set(self.members)) != len(self.members):
            raise ValueError("the member list contains a duplicate ID")
