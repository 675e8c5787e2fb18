"""Prometheus metrics. Their names are part of the public API.

Cluster-wide counters are read from the replicated state, so they survive failover and are the same on every node. Start
delays and running attempts are measured per node. Jobs are never used as labels.
"""

import asyncio
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import accumulate, islice

from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, Gauge, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric

from executor.base import watchdog
from node.base.clock import Clock
from node.base.isolation import error_counts
from node.base.keyring import KeyStore
from node.base.version_hold import holders
from node.interface.cluster import ArchiveStatus
from node.interface.explanations import Finding
from node.policy.pending_reasons import unavailable_destinations, unplaceable
from node.runlogs.store import RunLogStats
from node.session.alarms import current_alarms
from node.telemetry.applications import application_gauges
from node.telemetry.log_writer import log_writers
from raftlog.base.interface import LogStatus, Role
from statemachine.model.cluster_version import VERSION_MAX
from statemachine.model.health import HEALTHS
from statemachine.model.records import Counters, DiskUsage, KeyReport, SkipReason
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader
from statemachine.repair.defects import Defect

REBUILDING = ("horae_rebuilding", "1 while this node rebuilds its database. It then exports no other metric.")
START_DELAY_BUCKETS_S = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0, 300.0)
"""Histogram buckets for start delays: fine-grained below the 2 s p99 target, and wide enough for an outage."""
DUE_COUNTED_MAX = 10_000
"""The count of overdue ticks stops here, which bounds the cost of a scrape."""
GROUPS_SHOWN_MAX = 2_000
TEAMS_SHOWN_MAX = 200
"""Teams exported as label values. The API lists all teams."""
OVERDUE_AFTER_MS = 10_000
"""A tick that has no run this long after it was due counts as overdue. Longer than a failover takes."""
LAG_SAMPLE_EVERY_S = 0.05
LAG_IDLE_EVERY_S = 0.5
"""The interval doubles up to this while there is no lag, because waking up is most of an idle node's work."""
LAG_NOTICED_S = 0.005
LAG_KEEP_S = 15.0
"""The worst lag is kept for one to two times this long, so a 15 s scrape interval misses no spike."""


@dataclass(slots=True)
class _Delays:
    """A histogram of start delays. That of prometheus_client costs 6% of a start, because it scans and locks."""

    counts: list[int] = field(default_factory=lambda: [0] * (len(START_DELAY_BUCKETS_S) + 1))
    sum_s: float = 0.0


class LoopLag:
    """Monitor of event loop lag, which delays every task. `worst_s` is the maximum over the last 15 to 30 seconds."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._current_s = self._previous_s = 0.0
        self._rotate_s = monotonic() + LAG_KEEP_S

    @property
    def worst_s(self) -> float:
        return max(self._current_s, self._previous_s)

    def observe(self, lag_s: float) -> None:
        now_s = self._monotonic()
        if now_s >= self._rotate_s:
            self._previous_s, self._current_s = self._current_s, 0.0
            self._rotate_s = now_s + LAG_KEEP_S
        self._current_s = max(self._current_s, lag_s)

    async def run(self) -> None:
        every_s = LAG_SAMPLE_EVERY_S
        while True:
            slept_from_s = self._monotonic()
            await asyncio.sleep(every_s)
            self.observe(lag_s := self._monotonic() - slept_from_s - every_s)
            every_s = LAG_SAMPLE_EVERY_S if lag_s >= LAG_NOTICED_S else min(2 * every_s, LAG_IDLE_EVERY_S)


@dataclass(kw_only=True, eq=False)
class AttemptMetrics:
    """The metrics of a process that runs attempts. The callbacks run at each scrape."""

    running: Callable[[], Mapping[str, int]]
    waiting: Callable[[], int]
    executors_up: Callable[[], Mapping[str, bool]]
    _delays: defaultdict[int, _Delays] = field(init=False, default_factory=lambda: defaultdict(_Delays))
    """Start delays by priority."""

    def observe_start(self, priority: int, delay_s: float) -> None:
        """Record the delay between a run's release time and its start."""
        delays = self._delays[priority]
        delays.counts[bisect_left(START_DELAY_BUCKETS_S, delay_s)] += 1
        delays.sum_s += max(delay_s, 0.0)

    def text(self) -> tuple[bytes, str]:
        """Return the metrics in Prometheus text format, and the content type."""
        return generate_latest(self), CONTENT_TYPE_LATEST

    def collect(self) -> Iterable[Metric]:
        """Yield the metrics. `generate_latest` calls this at each scrape."""
        text = "Delay from a run's release time to the start of its first attempt."
        histogram = HistogramMetricFamily("horae_run_start_delay_seconds", text, labels=["priority"])
        bounds = [*map(str, START_DELAY_BUCKETS_S), "+Inf"]
        for priority, delays in list(self._delays.items()):
            buckets = list(zip(bounds, accumulate(delays.counts), strict=True))
            histogram.add_metric([str(priority)], buckets, delays.sum_s)
        yield histogram
        yield _labelled(GaugeMetricFamily, "horae_running", "Attempts running on this node.", "kind", self.running())
        text = "Due runs claimed by this node that are waiting for a slot."
        yield GaugeMetricFamily("horae_claims_waiting", text, value=self.waiting())
        up = {kind: float(is_up) for kind, is_up in self.executors_up().items()}
        yield _labelled(GaugeMetricFamily, "horae_executor_up", "1 if this node can run the target type.", "kind", up)
        text = "Stalls of this node's event loop. The log names the team and the job."
        yield CounterMetricFamily("horae_stalls", text, value=watchdog.stall_count())


@dataclass(kw_only=True, eq=False)
class Metrics(AttemptMetrics):
    """A member's metrics. `backup_interval_s` is None if it takes no scheduled backups."""

    reader: StateReader
    clock: Clock
    keys: KeyStore
    backup_interval_s: int | None
    log_status: Callable[[], LogStatus]
    skew_s: Callable[[Collection[str]], float | None]
    loop_lag_s: Callable[[], float]
    stale_s: Callable[[], float]
    run_log_stats: Callable[[], RunLogStats]
    archive_status: Callable[[], ArchiveStatus] = ArchiveStatus
    _ticks_deferred = 0

    def count_deferred_tick(self) -> None:
        self._ticks_deferred += 1

    def collect(self) -> Iterable[Metric]:
        yield from super().collect()
        text = "Maximum event loop lag on this node over the last 15 to 30 seconds."
        yield GaugeMetricFamily("horae_loop_lag_seconds", text, value=self.loop_lag_s())
        text = "Log lines that this process dropped because its standard error was blocked."
        yield CounterMetricFamily("horae_log_lines_dropped", text, value=sum(one.dropped for one in log_writers()))
        text = "Maximum age of the replicated state from which this node reports. +Inf until it first reaches a quorum."
        yield GaugeMetricFamily("horae_state_stale_seconds", text, value=self.stale_s())
        text = "Times that this node deferred a job's tick, because the cluster is overloaded and an earlier run waits."
        yield CounterMetricFamily("horae_ticks_deferred", text, value=self._ticks_deferred)
        yield GaugeMetricFamily(*REBUILDING, value=0)
        yield from _raft(self.log_status())
        yield from _logs(self.run_log_stats())
        yield from _archive(self.archive_status())
        space = self.reader.space()
        with self.reader.read_view() as view:
            counters = view.counters()
            metrics = [
                *_counters(counters),
                *_runs(view, counters, self.clock.wall_ms()),
                *_storage(view, space, self.backup_interval_s),
                *_keys(view, self.keys),
                *self._nodes(view),
            ]
        yield from metrics

    def _nodes(self, view: ReadView) -> Iterable[Metric]:
        status, checks, sessions, workers = (
            self.log_status(),
            view.replica_checks(),
            view.sessions(),
            view.worker_totals(),
        )
        live = [session.node for session in sessions if session.live]
        disconnected = workers.disconnected_claims + sum(view.disconnected_claims(one.node) for one in sessions)
        mismatches = sum(not checks[node].matches for node in live if node in checks)
        yield from _gauges(
            (
                "horae_cluster_version",
                "The cluster version, which decides what features are on.",
                view.cluster_version(),
            ),
            ("horae_cluster_version_max", "Newest cluster version that this node supports.", VERSION_MAX),
            (
                "horae_cluster_version_holds",
                "Nodes that hold the cluster version. Restart them without the hold to finish the upgrade.",
                len(holders(sessions, status.members)),
            ),
            ("horae_attempts_disconnected", "Started attempts whose node is down.", disconnected),
            ("horae_workers_live", "Cluster workers that have a session.", workers.live),
            ("horae_workers_available", "Live cluster workers that get new runs.", workers.available),
            ("horae_worker_slots", "Slots of the available cluster workers.", workers.slots),
            ("horae_worker_claims", "Runs that cluster workers hold, started or not.", workers.claims),
            ("horae_state_digest_mismatches", "Live nodes whose state differs from this node's.", mismatches),
        )
        text = "Sessions of the current members that expired, were closed or were replaced by their node."
        ended = sum(session.incarnation for session in sessions) - len(live)
        yield GaugeMetricFamily("horae_member_sessions_ended", text, value=ended)
        alarms = {alarm.node: 1.0 for alarm in current_alarms(view.alarms(), status)}
        text = "1 for each node that has found its database damaged, until the alarm is cleared."
        yield _labelled(GaugeMetricFamily, "horae_corruption_alarm", text, "damaged_node", alarms)
        skew_s = self.skew_s(live)
        if skew_s is not None and status.quorum:
            text = "Offset of this node's clock from the median of the live nodes. Positive means ahead."
            yield GaugeMetricFamily("horae_clock_skew_seconds", text, value=skew_s)


def _logs(stats: RunLogStats) -> Iterable[Metric]:
    text = "Disk space used by run logs on this node."
    yield GaugeMetricFamily("horae_run_log_bytes", text, value=float(stats.disk_bytes))
    text = "Run logs that this node lost because of disk errors."
    yield CounterMetricFamily("horae_run_logs_lost", text, value=float(stats.lost))
    if stats.uploads is None:
        return
    uploads = stats.uploads
    outcomes = {"uploaded": uploads.uploaded, "failed": uploads.failed, "dropped": uploads.dropped}
    text = "Run log uploads from this node to the log store. Failed uploads are retried; dropped ones are not."
    yield _labelled(CounterMetricFamily, "horae_run_log_uploads", text, "outcome", outcomes)
    yield GaugeMetricFamily("horae_run_log_uploads_waiting", "Run logs waiting for upload.", value=uploads.waiting)


def _archive(status: ArchiveStatus) -> Iterable[Metric]:
    yield from _gauges(
        ("horae_archive_files", "Files in the history archive.", status.files),
        ("horae_archive_runs", "Runs in the history archive.", status.runs),
        ("horae_archive_bytes", "Size of one copy of the history archive.", status.size_bytes),
        ("horae_archive_files_missing", "History files that this node lacks or found corrupt.", status.files_missing),
        (
            "horae_archive_lag_seconds",
            "On the leader, the time since archiving last caught up.",
            status.lag_s,
        ),
    )


def _counters(counters: Counters) -> Iterable[Metric]:
    runs = {
        "succeeded": counters.runs_succeeded,
        "dead": counters.runs_dead,
        "skipped": counters.runs_skipped,
        "cancelled": counters.runs_cancelled,
    }
    yield _labelled(CounterMetricFamily, "horae_runs", "Finished runs in the cluster.", "outcome", runs)
    skipped = {reason.value: 0 for reason in SkipReason} | counters.ticks_skipped  # Alerts need the zeros too.
    yield _labelled(CounterMetricFamily, "horae_ticks_skipped", "Ticks that were skipped.", "reason", skipped)
    for name, text, value in (
        ("horae_retries", "Retries of failed attempts, and redeliveries after node loss.", counters.attempts_retried),
        ("horae_lease_expired", "Sessions expired by the leader.", counters.sessions_expired),
        ("horae_notifications_sent", "Notifications delivered.", counters.notifications_sent),
        ("horae_notifications_failed", "Notifications dropped without being delivered.", counters.notifications_failed),
        ("horae_fenced_writes", "Results rejected because of a stale fencing token.", counters.fenced_writes),
    ):
        yield CounterMetricFamily(name, text, value=value)
    text = "Stuck runs and inconsistent records fixed by the repair scan."
    repairs = {defect.value: counters.healed.get(defect.value, 0) for defect in Defect}  # Alerts need the zeros too.
    yield _labelled(CounterMetricFamily, "horae_runs_healed", text, "what", repairs)
    dead = counters.dead_by_team
    yield _labelled(CounterMetricFamily, "horae_dead_runs", "Runs that failed permanently.", "team", dead)
    yield GaugeMetricFamily("horae_jobs", "Jobs in the cluster.", value=counters.jobs)
    text = "Jobs that were taken out of service after triggering an internal error."
    yield GaugeMetricFamily("horae_jobs_quarantined", text, value=counters.jobs_quarantined)
    text = "Unexpected exceptions that were contained. `apply` is cluster-wide; the other components are per node."
    errors = {**error_counts, "apply": counters.commands_failed}
    yield _labelled(CounterMetricFamily, "horae_internal_errors", text, "component", errors)


def _runs(view: ReadView, counters: Counters, now_ms: int) -> Iterable[Metric]:
    depth = {str(priority): runs for priority, runs in enumerate(view.queue_depth())}
    text = "Queued runs that no node has claimed. Excludes claimed runs that wait on a node (`horae_claims_waiting`)."
    yield _labelled(GaugeMetricFamily, "horae_queue_depth", text, "priority", depth)
    counts = view.job_index().health_counts()
    healths: dict[str, int] = {health: counts.get(health, 0) for health in HEALTHS}
    text = "Jobs by health, as in `horae job list --health`."
    yield _labelled(GaugeMetricFamily, "horae_jobs_by_health", text, "health", healths)
    text = "Jobs whose stored next tick differs from their schedule and is not corrected yet, up to 10,000."
    yield GaugeMetricFamily("horae_jobs_wrong_next_tick", text, value=view.tick_index().wrong_next_ticks())
    text = "Next ticks that were corrected, normally after a wrong time, new time zone data or a changed calendar."
    yield CounterMetricFamily("horae_next_ticks_corrected", text, value=counters.next_ticks_corrected)
    dead = {team: view.dead_list.count(team) for team in counters.dead_by_team}
    text = "Dead runs that have been neither redriven nor dismissed."
    yield _labelled(GaugeMetricFamily, "horae_dead_list_runs", text, "team", dead)
    with_settings = (name for name in view.team_names() if view.team(name) is not None)
    claims = {name: view.team_use(name).held for name in islice(with_settings, TEAMS_SHOWN_MAX)}
    text = "Claimed or running runs per configured team."
    yield _labelled(GaugeMetricFamily, "horae_team_claims", text, "team", claims)
    yield from _group_gauges(view, now_ms)
    yield from application_gauges(view, now_ms)
    text = "Runs that wait for an unavailable destination, for the destinations that have the most."
    waiting = GaugeMetricFamily("horae_destination_waiting_runs", text, labels=("team", "destination"))
    for known in unavailable_destinations(view, None, TEAMS_SHOWN_MAX):
        waiting.add_metric((known.team, known.name), known.waiting)
    yield waiting
    due_ms = [tick.due_ms for tick in view.due_until(now_ms, DUE_COUNTED_MAX)]
    overdue = sum(at_ms <= now_ms - OVERDUE_AFTER_MS for at_ms in due_ms)
    yield from _gauges(
        ("horae_runs_unplaceable", "Queued runs that no live node can run.", unplaceable(view)),
        ("horae_slow_targets", "Targets throttled because they time out often.", len(view.slow_targets())),
        ("horae_due_not_queued", "Past-due ticks that have no run yet.", len(due_ms)),
        ("horae_jobs_overdue", "Jobs whose next tick is more than 10 seconds overdue.", overdue),
        ("horae_runs_outstanding", "Runs that are queued for a node, claimed or running.", view.outstanding_runs()),
        ("horae_rollup_backlog", "Run results not yet in job statistics and notifications.", view.rollup_backlog()),
        ("horae_cluster_paused", "1 if the whole cluster is paused.", view.scheduling().pause is not None),
        (
            "horae_clock_jump_seconds",
            "Offset of most members' clocks from the cluster time, while the cluster does not follow them. Else 0.",
            jump.offset_ms / 1000 if (jump := view.clock_jump()) else 0,
        ),
        ("horae_notifications_pending", "Notifications waiting for delivery.", view.notifications_pending()),
    )


def _storage(view: ReadView, space: DiskUsage, backup_interval_s: int | None) -> Iterable[Metric]:
    backups = view.backup_status()
    return _gauges(
        ("horae_lmdb_live_bytes", "Space that holds data in the database, with the Raft log.", space.live_bytes),
        ("horae_lmdb_file_bytes", "Size of the database file. Only defragmentation lowers it.", space.file_bytes),
        ("horae_lmdb_map_bytes", "Maximum size of the LMDB database.", space.max_bytes),
        ("horae_backup_failed", "1 if the last scheduled backup failed.", backups.last_error is not None),
        (
            "horae_backup_last_success_timestamp_seconds",
            "Unix time of the cluster's last successful scheduled backup, or 0.",
            (backups.last_success_ms or 0) // 1000,
        ),
        (
            "horae_backup_interval_seconds",
            "Interval between scheduled backups, or 0 if this node takes none.",
            backup_interval_s or 0,
        ),
        (
            "horae_state_scrub_timestamp_seconds",
            "Unix time at which this node last finished verifying all of its stored records, or 0.",
            (view.digest_report().scrubbed_ms or 0) // 1000,
        ),
    )


def _keys(view: ReadView, store: KeyStore) -> Iterable[Metric]:
    keys = store.report() or KeyReport(version=0, cluster_secrets=(), encryption_keys=())
    rotating = len(keys.cluster_secrets) > 1 or len(keys.encryption_keys) > 1
    without_key = sum(store.missing(view.secrets_by_key()).values())
    return _gauges(
        ("horae_keyring_version", "Version of the cluster secret file that this node uses.", keys.version),
        ("horae_keyring_rotating", "1 if this node accepts both an old and a new key.", rotating),
        ("horae_keyring_file_invalid", "1 if the cluster secret file on disk is unusable.", keys.file_invalid),
        ("horae_secrets_without_key", "Stored secrets whose key is not in that file.", without_key),
    )


def findings_text(findings: Iterable[Finding]) -> bytes:
    """Return the cluster's findings in Prometheus text format."""
    registry, text = CollectorRegistry(), "1 for each finding of `horae doctor`. Only a consequence has a `cause`."
    gauge = Gauge("horae_finding", text, ("code", "severity", "node", "team", "cause"), registry=registry)
    for one in findings:
        cause = one.caused_by.code if one.caused_by else ""
        gauge.labels(one.code, one.severity, one.node or "", one.team or "", cause).set(1)
    return generate_latest(registry)


def unavailable_metrics(*, is_rebuilding: bool) -> tuple[bytes, str]:
    """Return the metrics of a node without a usable database, in Prometheus text format, and the content type."""
    registry = CollectorRegistry()
    Gauge(*REBUILDING, registry=registry).set(is_rebuilding)
    return generate_latest(registry), CONTENT_TYPE_LATEST


def _raft(status: LogStatus) -> Iterable[Metric]:
    peers = {peer: float(status.peer_errors.get(peer, "") is None) for peer in status.members if peer != status.node}
    text = "1 if this node has a Raft connection to the member."
    yield _labelled(GaugeMetricFamily, "horae_peer_reachable", text, "peer", peers)
    text = "Duration of a disk commit on each node whose disk is slow or stuck."
    yield _labelled(GaugeMetricFamily, "horae_disk_slow_commit_seconds", text, "node", status.slow_disks)
    yield from _gauges(
        ("horae_raft_quorum", "1 if this node can reach a majority of the members.", int(status.quorum)),
        ("horae_raft_term", "Current Raft term.", status.term),
        ("horae_raft_leader", "1 if this node is the Raft leader.", int(status.role is Role.LEADER)),
        ("horae_raft_commit_index", "Index of the last Raft entry known to be committed.", status.commit_index),
        ("horae_raft_applied_index", "Index of the last Raft entry applied on this node.", status.applied_index),
        ("horae_raft_commit_seconds", "Duration of the last or current disk commit.", status.commit_seconds),
        ("horae_raft_proposals_pending", "Proposals from this node awaiting a result.", status.proposals_pending),
        ("horae_raft_first_index", "Index of the oldest entry in this node's Raft log.", status.first_index),
        ("horae_raft_log_bytes", "Disk space used by this node's Raft log.", status.log_bytes),
        ("horae_disk_low", "1 if this node's disk is nearly full.", int(status.node in status.low_disks)),
    )
    for name, text, value in (
        ("horae_raft_hints_used", "Entries stored from the leader's rows instead of executed.", status.hints_used),
        ("horae_raft_snapshots_sent", "Snapshots from this node that other nodes installed.", status.snapshots_sent),
        ("horae_raft_snapshots_received", "Snapshots installed on this node.", status.snapshots_received),
    ):
        yield CounterMetricFamily(name, text, value=value)
    if status.disk_free_bytes is not None:
        text = "Free space for this node's data: on the file system or in the LMDB map, whichever is less."
        yield GaugeMetricFamily("horae_disk_free_bytes", text, value=float(status.disk_free_bytes))


def _gauges(*gauges: tuple[str, str, float]) -> list[Metric]:
    """Return a gauge without labels for each (name, help text, value)."""
    return [GaugeMetricFamily(name, text, value=float(value)) for name, text, value in gauges]


def _group_gauges(view: ReadView, now_ms: int) -> Iterable[GaugeMetricFamily]:
    groups = list(islice(view.groups(), GROUPS_SHOWN_MAX))
    for name, text in (
        ("running", "Claimed or running attempts per concurrency group."),
        ("waiting", "A concurrency group's runs that wait for their turn or their destination."),
        ("paused", "1 if the concurrency group is paused."),
    ):
        family = GaugeMetricFamily(f"horae_group_{name}", text, labels=["team", "group"])
        for group in groups:
            value = view.due_in_group(group, now_ms) if name == "waiting" else getattr(group, name)
            family.add_metric([group.team, group.name], value)
        yield family


def _labelled(
    family: type[CounterMetricFamily] | type[GaugeMetricFamily],
    name: str,
    text: str,
    label: str,
    values: Mapping[str, float],
) -> Metric:
    metric = family(name, text, labels=[label])
    for key, value in values.items():
        metric.add_metric([key], value)
    return metric
