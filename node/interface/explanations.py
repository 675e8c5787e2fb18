"""Explanations of a job's state, of a tick and of a run, and the verdict on the cluster."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, get_args

from statemachine.model.records import WaitCause

Severity = Literal["ok", "info", "warning", "error"]
SEVERITIES: tuple[Severity, ...] = get_args(Severity)
"""The least severe first."""
JobCode = Literal[
    # The job or the cluster is stopped.
    "job_paused", "paused_on_failure", "cluster_paused", "quarantined", "job_deleted",
    # The schedule
    "no_tick", "before_creation", "not_started", "schedule_ended", "max_runs", "calendar", "dst", "jitter",
    "wrong_next_tick", "tick_moved", "tick_not_moved", "calendar_ended", "calendar_outdated",
    # Missed ticks
    "outage", "tick_overdue", "fired_late", "misfire", "start_deadline", "superseded", "history_expired", "no_record",
    "made_up",
    # Waits
    WaitCause, "node_run_limit", "started_late", "waiting", "retry_backoff", "running", "unconfirmed",
    # Results
    "cancelled", "replaced", "node_lost", "run_timeout", "node_runs_failed", "missing_secret", "target_not_granted",
    "dns_error", "connection_refused", "connection_error", "tls_error", "http_status", "exit_code", "timeout",
    "attempt_failed", "target_unreachable", "sandbox", "not_retryable", "failing_since_edit",
]  # fmt: skip
"""Each code is documented in docs/reference/health.md."""
ClusterCode = Literal[
    # Members
    "no_quorum", "member_down", "quorum_at_risk", "node_not_ready", "peer_unreachable", "api_unreachable",
    "node_draining", "node_stalled", "runs_held", "workers_unavailable", "clock_skew", "clock_jump",
    "member_lagging", "cpu_starved", "link_slow", "link_lossy", "cluster_starting",
    # Storage
    "disk_full", "disk_low", "disk_slow", "database_filling", "database_fragmented", "state_mismatch", "rebuilding",
    "corruption_alarm", "archive_files_missing", "archive_failed", "archive_behind", "backup_failed", "backup_overdue",
    "run_logs_lost", "audit_stream_stalled", "audit_stream_gap", "data_missing",
    # Dependencies
    "raft_frozen", "dns_unavailable", "s3_unavailable", "log_blocked",
    # Configuration
    "certificate_expiring", "certificate_expired", "key_missing", "key_file_invalid", "key_rotation_unfinished",
    "sso_unavailable", "upgrade_unfinished", "settings_differ", "tzdata_outdated", "target_type_down",
    # Work
    "cluster_paused", "tick_overdue", "started_late", "jobs_late", "runs_unplaceable", "wrong_next_tick", "quarantined",
    "destination_unavailable", "target_unreachable", "no_task_worker", "task_workers_busy", "notification_failed",
    "outage", "calendar_ended", "cluster_behind",
    # The outside view of `horae doctor`
    "server_unavailable", "different_clusters", "no_matching_node",
]  # fmt: skip
"""Each code is documented in docs/runbooks/diagnose.md."""
FindingCode = Literal[JobCode, ClusterCode]


@dataclass(frozen=True, kw_only=True, slots=True)
class FindingKey:
    """The identity of a finding about the cluster."""

    code: FindingCode
    node: str | None = None
    team: str | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class Finding:
    """A cause or a relevant fact. Times in its text are RFC 3339 in UTC, which clients convert for display."""

    code: FindingCode
    severity: Severity
    message: str
    remedy: str | None = None
    commands: Sequence[str] = ()
    run_id: str | None = None
    attempt: int | None = None
    """The attempt of `run_id` whose log may show the cause."""
    node: str | None = None
    team: str | None = None
    caused_by: FindingKey | None = None
    """The root cause, if this finding about the cluster is one of its consequences (node/explain/causes.py)."""

    @property
    def key(self) -> FindingKey:
        return FindingKey(code=self.code, node=self.node, team=self.team)


def warning(code: ClusterCode, message: str, remedy: str, node: str | None = None, team: str | None = None) -> Finding:
    """Return a finding about the cluster that needs attention the same day."""
    return Finding(code=code, severity="warning", message=message, remedy=remedy, node=node, team=team)


def error(code: ClusterCode, message: str, remedy: str, node: str | None = None, team: str | None = None) -> Finding:
    """Return a finding about the cluster that needs attention now."""
    return Finding(code=code, severity="error", message=message, remedy=remedy, node=node, team=team)


@dataclass(frozen=True, kw_only=True, slots=True)
class Verdict:
    """The cluster's root causes, each followed by its consequences. See VerdictResponse for the fields."""

    node: str
    cluster_id: str
    quorum: bool
    findings: Sequence[Finding]

    @property
    def severity(self) -> Severity:
        return self.findings[0].severity if self.findings else "ok"


@dataclass(frozen=True, kw_only=True, slots=True)
class Explanation:
    """A summary of one or two sentences, and the findings that support it, most severe first."""

    summary: str
    severity: Severity
    tick_ms: int | None = None
    run_id: str | None = None
    findings: Sequence[Finding] = ()
    description: str | None = None
    runbook_url: str | None = None
