"""Cluster and node status."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from statemachine.model.records import Alarm, BackupStatus, ClusterPause, DiskUsage, KeyReport
from statemachine.model.workers import WorkerTotals


@dataclass(frozen=True, kw_only=True, slots=True)
class NodeView:
    node: str
    http: str
    raft: str
    role: str
    live: bool | None
    """True if the node has a session. None if unknown: the state is stale, and no connection proves that it is up."""
    reachable: bool | None
    """True if the responding node has a Raft connection to it. None between workers, which do not connect."""
    connection_error: str | None
    buckets: int
    running: int
    slots: int
    applied_index: int | None
    skew_s: float | None
    version: str
    tzdata: str
    cluster_version_min: int | None = None
    cluster_version_max: int | None = None
    """The cluster versions that the node's release supports. None if it never had a session."""
    claims: int = 0
    """Runs that the node holds, started or not. A node that is down holds its started attempts for their lease."""
    draining: bool = False
    """True if the node takes no new claims or buckets, because it is drained or shutting down."""
    disk_low: bool = False
    """True if the node's disk is nearly full, as far as the responding node knows."""
    digest_matches: bool | None = None
    """Whether the node's state digest at `digest_index` equals the responding node's. None if not compared yet."""
    digest_index: int | None = None
    scrubbed_ms: int | None = None
    """When the node last finished verifying all of its rows."""
    kind_slots: Mapping[str, int] = field(default_factory=dict)
    """Slot limits by target type. 0 means that the node cannot run that type."""
    tags: Mapping[str, str] = field(default_factory=dict)
    keys: KeyReport | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class KeyUse:
    """The encryption keys that stored secrets need, at `checked_ms` on the responding node's clock."""

    checked_ms: int
    secrets_by_key: Mapping[str, int]
    secrets_without_key: int


@dataclass(frozen=True, kw_only=True, slots=True)
class ArchiveStatus:
    """The history archive, as one node sees it. See ArchiveResponse for the fields."""

    files: int = 0
    runs: int = 0
    size_bytes: int = 0
    files_missing: int = 0
    lag_s: float = 0.0
    last_error: str | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class ClusterView:
    cluster_id: str
    node: str
    leader: str | None
    term: int
    applied_index: int
    quorum: bool
    stale_s: float | None
    """Upper bound on the age of the data. None if the node has no data."""
    requires_tokens: bool
    disk_free_bytes: int | None
    cluster_version: int
    tzdata: str
    nodes: Sequence[NodeView]
    workers: WorkerTotals = field(default_factory=WorkerTotals)
    pause: ClusterPause | None = None
    database: DiskUsage = field(default=DiskUsage(0, 0, 0, 0))
    backups: BackupStatus = field(default_factory=BackupStatus)
    archive: ArchiveStatus = field(default_factory=ArchiveStatus)
    backup_interval_s: int | None = None
    keys: KeyUse
    alarms: Sequence[Alarm] = ()
