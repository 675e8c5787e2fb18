"""Explanations of a job's state, of a tick and of a run."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from statemachine.model.records import WaitCause

Severity = Literal["ok", "info", "warning", "error"]
FindingCode = Literal[
    # The job or the cluster is stopped.
    "job_paused", "paused_on_failure", "cluster_paused", "quarantined", "job_deleted",
    # The schedule
    "no_tick", "before_creation", "not_started", "schedule_ended", "max_runs", "calendar", "dst", "jitter",
    "wrong_next_tick",
    # Missed ticks
    "outage", "tick_overdue", "fired_late", "misfire", "start_deadline", "superseded", "history_expired", "no_record",
    # Waits
    WaitCause, "node_run_limit", "started_late", "waiting", "retry_backoff", "running", "unconfirmed",
    # Results
    "cancelled", "replaced", "node_lost", "run_timeout", "node_runs_failed", "missing_secret", "target_not_granted",
    "dns_error", "connection_refused", "connection_error", "tls_error", "http_status", "exit_code", "timeout",
    "attempt_failed", "target_unreachable", "sandbox", "not_retryable", "failing_since_edit",
]  # fmt: skip
"""Each code is documented in docs/reference/health.md."""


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
