"""Cluster and node status."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from node.interface.responses import KeyUseResponse, NodeResponse, UnreachableResponse
from statemachine.model.records import Alarm, BackupStatus, ClusterPause, DiskUsage
from statemachine.model.timekeeping import ClockJump
from statemachine.model.workers import WorkerTotals


@dataclass(frozen=True, kw_only=True, slots=True)
class ArchiveStatus:
    """The history archive, as one node sees it. See ArchiveResponse for the fields."""

    files: int = 0
    runs: int = 0
    size_bytes: int = 0
    files_missing: int = 0
    missing_s: float = 0.0
    """The time for which the node has lacked files without a break. It is not in the response."""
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
    cluster_version_held_by: list[str]
    tzdata: str
    tzdata_after_restart: str | None
    tzdata_by_node: Mapping[str, str]
    nodes: Sequence[NodeResponse]
    workers: WorkerTotals
    pause: ClusterPause | None
    database: DiskUsage
    backups: BackupStatus
    archive: ArchiveStatus
    backup_interval_s: int | None
    keys: KeyUseResponse
    alarms: Sequence[Alarm]
    clock_jump: ClockJump | None
    unreachable: Sequence[UnreachableResponse] = ()
