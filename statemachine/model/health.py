"""The health of a job, and the errors that explain it. See "Job health" in DESIGN.md."""

from typing import Literal, get_args

from statemachine.model.job_spec import DEFAULT_EVENTS, LATE_DEFAULT_S, Notify
from statemachine.model.limits import ERROR_LENGTH_MAX
from statemachine.model.records import NOT_RETRYABLE, Job, JobError, JobStats, RollupEntry, RunState, SkipReason

Health = Literal["quarantined", "paused", "failing", "late", "new", "healthy"]
HEALTHS: tuple[Health, ...] = get_args(Health)
AUTOMATIC_PAUSE = "pause_on_failure:"
"""The start of the `pause_reason` of a job that was paused because it kept failing."""
WAITING = "waiting"
"""The reason given for a late run that has not started."""
WAITING_DETAIL = "the run is due, but no node has started it"
WRONG_NEXT_TICK = "wrong_next_tick"
"""The reason given for a job whose stored next tick differs from its schedule and cannot be corrected yet."""
REPLACED = "replaced"
"""The reason of a run that `overlap_policy: replace` has stopped."""
UNFIRED = "unfired"
"""The reason given for a tick that was not fired, or a run that was not released."""
UNREPORTED = "unreported"
"""The reason given for a claim whose node has not reported its start or its result."""
CLUSTER_BEHIND = "cluster_behind"
"""The reason given for a tick that waits while the cluster is behind. It is never stored (store/behind.py)."""
CLUSTER_BEHIND_DETAIL = "the tick is due, but the cluster is behind"
LOST_TICK_DETAILS = {
    SkipReason.DEADLINE.value: "the run was skipped because it did not start within start_deadline_s",
    SkipReason.MISFIRE.value: "a tick was missed and skipped",
    REPLACED: "the run was stopped because the next one was due",
    UNFIRED: "a tick or a retry was due, but no node scheduled it",
}
"""The reasons for losing a tick that make its job late, with the detail to show."""


def health_of(job: Job, stats: JobStats, *, is_late: bool) -> Health:
    """Return the first health that applies. A manual pause acknowledges a failure, and an automatic one does not."""
    if job.quarantine is not None:
        return "quarantined"
    if job.paused_ms is not None and not (stats.failed_attempts and _is_paused_automatically(job)):
        return "paused"
    if stats.failed_attempts:
        return "failing"
    if is_late:
        return "late"
    return "new" if stats.last_success_ms is None else "healthy"


def _is_paused_automatically(job: Job) -> bool:
    return (job.pause_reason or "").startswith(AUTOMATIC_PAUSE)


def late_threshold_ms(notify: Notify | None) -> float:
    """Return how long a run may wait before a job with these settings is late."""
    return 1000 * (LATE_DEFAULT_S if notify is None else notify.late_s)


def has_default_events(notify: Notify) -> bool:
    """Return whether `on` is the default list. Stored settings do not show whether a user chose it."""
    return set(notify.on) - {"overdue"} == set(DEFAULT_EVENTS)


def follows_health(notify: Notify) -> bool:
    """Return whether the settings ask for one notification when the job stops."""
    return "unhealthy" in notify.on or has_default_events(notify)


def job_error_of(run_id: str, at_ms: int, reason: str | None, detail: str | None) -> JobError:
    """Build an error from a run's reason, which may carry its own detail, and the detail of its last attempt."""
    code, _, own_detail = (reason or "failed").partition(": ")
    text = (detail or own_detail) if code == NOT_RETRYABLE else (own_detail or detail)
    return JobError(run_id=run_id, at_ms=at_ms, reason=code, detail=text and text[:ERROR_LENGTH_MAX])


def is_failure(entry: RollupEntry) -> bool:
    """Return whether the entry counts towards `JobStats.failed_attempts`."""
    return entry.kind == "retried" or (entry.kind == "ended" and entry.state is RunState.DEAD)


def lateness_after(late: JobError | None, entry: RollupEntry, *, is_expected: bool) -> JobError | None:
    """Return why a job is late after one more rollup entry, or None if it is not.

    A waiting or blocking run keeps the job late until it moves on, and a lost tick until a run succeeds on every node.
    `is_expected` is true if the loss of this run would not be a fault.
    """
    if late is not None and late.reason not in LOST_TICK_DETAILS:
        if entry.run_id != late.run_id or entry.kind in ("waiting", "spent"):
            return late
        late = None
    if entry.kind == "ended" and entry.state is RunState.SUCCEEDED and entry.reason is None:
        return None
    reason = (entry.reason or "").partition(":")[0]
    if entry.kind in ("ended", "node_ended") and reason in LOST_TICK_DETAILS and not is_expected:
        return JobError(run_id=entry.run_id, at_ms=entry.at_ms, reason=reason, detail=LOST_TICK_DETAILS[reason])
    return late
