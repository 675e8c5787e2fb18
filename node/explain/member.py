"""Findings that only the member itself can make. node/session/conditions.py sends them to the others."""

from collections.abc import Iterable, Iterator, Mapping

from node.base.clock import rfc3339
from node.base.s3 import S3Store
from node.base.wording import plural
from node.interface.cluster import ArchiveStatus
from node.interface.explanations import Finding, error, warning
from node.session.lag import LagMonitor
from node.session.quorum_probe import QuorumProbe
from node.telemetry.log_writer import log_writers
from raftlog.base.config import MIB
from raftlog.base.interface import LogStatus
from statemachine.model.records import BackupStatus, DiskUsage

GIB = 1024 * MIB
DISK_LOW_BYTES = GIB
"""Four times the reserve at which a node rejects writes."""
DATABASE_FULL_FRACTION = 0.8
ARCHIVE_LAG_MAX_S = 600
ARCHIVE_COPY_S = 15
"""The time that a healthy member may need to fetch a new history file."""
CONNECTED_REMEDY = "Enough members are connected, so see their findings and logs (docs/runbooks/diagnose.md#no-quorum)."
SPACE_REMEDY = "Add disk space, or keep fewer runs and logs (docs/runbooks/disk-space.md)."
START_REMEDY = "Start or reconnect the missing members, and keep every data directory (docs/runbooks/diagnose.md)."
WAIT_REMEDY = "Wait a few seconds, and check again."


def check_raft(
    status: LogStatus, probe: QuorumProbe, not_ready: str | None, *, is_starting: bool = False
) -> Iterator[Finding]:
    """Yield the problems with this member's quorum, readiness and connections."""
    node = status.node
    if probe.is_raft_silent:
        remedy = "The node exits if this lasts. Have a service manager restart it, and check its disk and memory."
        yield error("raft_frozen", f"The Raft process of {node} is not responding.", remedy, node)
    elif not status.waiting_reason and not (status.quorum and (probe.is_current or probe.local_cause)):
        reached = [one for one in status.members if one == node or status.peer_errors.get(one, "") is None]
        counts = f"{len(reached)} of {plural(len(status.members), 'member')} ({', '.join(reached) or 'none'})"
        remedy = CONNECTED_REMEDY if 2 * len(reached) > len(status.members) else START_REMEDY
        yield error("no_quorum", f"Node {node} has no quorum. It reaches {counts}.", remedy, node)
    elif not_ready and node not in status.low_disks:
        remedy = WAIT_REMEDY if is_starting else "Read its log."
        yield error("node_not_ready", f"Node {node} is not ready: {not_ready}.", remedy, node)
    remedy = "Check that it is running. Then check --peers, DNS, the firewall, the certificates and the cluster secret."
    for peer, cause in status.peer_errors.items():
        if cause:
            yield warning("peer_unreachable", f"Node {node} cannot connect to {peer}: {cause}.", remedy, peer)


def check_lag(node: str, lag: LagMonitor) -> Iterator[Finding]:
    """Yield whether this member has given up its work, and why. Raft reports a slow disk to every member itself."""
    if lag.cause is not None:
        # This remedy shows only if no other finding explains the lag.
        remedy = "No cause was measured. Read its log. The node returns by itself once it keeps up."
        yield warning("member_lagging", f"Node {node} fell behind the majority and gave up its work.", remedy, node)
    if lag.cause == "cpu" or lag.is_short_of_cpu:
        remedy = "Raise its CPU limit, add cores, or move other workloads off its machine."
        yield warning("cpu_starved", f"Node {node} does not get enough CPU time.", remedy, node)
    if lag.cause == "network":
        remedy = "Check its bandwidth and latency. For distant members, raise --timeout-scale."
        yield warning("link_slow", f"The network between {node} and the other members is slow.", remedy, node)


def check_dependencies(status: LogStatus, stores: Iterable[S3Store]) -> Iterator[Finding]:
    """Yield the services that this member is running without."""
    node = status.node
    if status.dns_error:
        message = f"Node {node} uses a member's last known address, because it {status.dns_error}."
        yield warning("dns_unavailable", message, "Restore DNS before you restart or move a node.", node)
    if flags := " and ".join(f"--{store.setting}" for store in stores if store.is_down or store.is_upload_failing):
        remedy = "Check the server, the network and the credentials. Uploads resume afterwards."
        yield warning("s3_unavailable", f"Node {node} cannot use the S3 server of {flags}.", remedy, node)
    if any(writer.is_behind for writer in log_writers()):
        message = f"The standard error of {node} is blocked, so log lines are delayed or dropped."
        yield warning("log_blocked", message, "Check the log collector, or the disk of the log file.", node)


def check_storage(status: LogStatus, space: DiskUsage, archive: ArchiveStatus) -> Iterator[Finding]:
    """Yield the problems with this member's free space, database and history files."""
    node, free = status.node, status.disk_free_bytes
    if free is not None and free < DISK_LOW_BYTES and node not in status.low_disks:
        yield warning("disk_low", f"Node {node} has only {free // MIB} MiB free.", SPACE_REMEDY, node)
    if space.live_bytes > DATABASE_FULL_FRACTION * space.max_bytes:
        message = f"The database of {node} is {space.live_bytes / space.max_bytes:.0%} full."
        yield warning("database_filling", message, "Raise --db-max-mib, or keep fewer runs (--keep-days).", node)
    elif (unused := space.file_bytes - space.live_bytes) > max(space.live_bytes, GIB):
        message = f"The database file of {node} has {unused / GIB:.1f} GiB of unused space."
        yield warning("database_fragmented", message, "Defragment it (docs/runbooks/disk-space.md).", node)
    remedy = "See docs/runbooks/archive.md."
    if archive.missing_s > ARCHIVE_COPY_S:
        message = f"Node {node} lacks {plural(archive.files_missing, 'history file')}."
        yield warning("archive_files_missing", message, remedy, node)
    if archive.last_error:
        yield warning("archive_failed", f"Node {node} {archive.last_error}.", remedy, node)
    if archive.lag_s > ARCHIVE_LAG_MAX_S:
        yield error("archive_behind", f"Archiving on {node} has been behind for {archive.lag_s:,.0f} s.", remedy, node)


def check_backups(backups: BackupStatus, interval_s: int, now_ms: int) -> Iterator[Finding]:
    """Yield the problems with scheduled backups. Only a member that takes them knows their interval."""
    remedy = "Check --backup-store, and the logs of the members."
    if backups.last_error:
        message = f"The backup at {rfc3339(backups.last_error_ms or 0)} failed: {backups.last_error}."
        yield warning("backup_failed", message, remedy)
    if backups.last_success_ms is None:
        report = error if backups.last_error else warning
        yield report("backup_overdue", "No scheduled backup has succeeded yet.", remedy)
    elif now_ms - backups.last_success_ms > 2 * interval_s * 1000:
        message = f"The last backup, at {rfc3339(backups.last_success_ms)}, is more than two intervals old."
        yield error("backup_overdue", message, remedy)


def check_installation(node: str, secrets: int, down: Mapping[str, str], tzdata: str | None) -> Iterator[Finding]:
    """Yield findings for a number of undecryptable secrets, unavailable target types, and newly installed tzdata."""
    if secrets:
        message = f"Node {node} lacks the encryption key of {plural(secrets, 'stored secret')}."
        yield error("key_missing", message, "Keep every secret file, and see docs/runbooks/rotate-keys.md.", node)
    for kind, cause in down.items():
        message = f"Node {node} cannot run {kind} targets: {cause}."
        yield warning("target_type_down", message, "Restore the service. Until then, runs go to other nodes.", node)
    if tzdata:
        message = f"Node {node} does not use tzdata {tzdata} yet, which was installed after it started."
        yield warning("tzdata_outdated", message, "Restart the nodes, one at a time.", node)
