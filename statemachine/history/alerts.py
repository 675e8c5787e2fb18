"""Send the notifications that depend on time: `unhealthy` and its `recovered`, and `overdue`.

A change of health only requests a check (store/job_health.py). The check compares the job's health with what its
destinations were last told, so a new reason for being late needs no code here. See "Alerts" in DESIGN.md.
"""

from collections.abc import Iterator
from contextlib import nullcontext
from itertools import islice, takewhile

from msgspec.structs import replace

from statemachine.history.notifications import has_room
from statemachine.history.rollup import queue_event
from statemachine.model.health import LOST_TICK_DETAILS, WAITING, follows_health, health_of
from statemachine.model.job_spec import Notify
from statemachine.model.limits import (
    ALERT_CHECKS_MAX,
    ALERT_RETRY_MS,
    ATTEMPTS_KEPT_MAX,
    MISSED_GATHER_MS,
    SETTLE_FACTOR,
)
from statemachine.model.records import (
    FINAL_STATES,
    UNAVAILABLE,
    Incident,
    Job,
    JobError,
    JobStats,
    MissedTicks,
    RollupEntry,
    RunState,
    SkipReason,
)
from statemachine.protocol.codec import encode
from statemachine.runs.misdated import is_future
from statemachine.store.apply_context import ApplyContext, read_scheduling
from statemachine.store.checksums import Transaction
from statemachine.store.errors import best_effort
from statemachine.store.interruptions import last_resume_ms
from statemachine.store.job_health import read_error, read_incident, read_stats, watch_overdue
from statemachine.store.keys import U64, alert_key, job_id_of, run_id_of
from statemachine.store.schedule_cursor import last_version, next_tick
from statemachine.store.tables import Tables

_NO_INCIDENT = Incident()
_FAILURE_EVENTS = ("dead", "failed", "unhealthy")


def due_alerts(transaction: Transaction, tables: Tables, now_ms: int) -> Iterator[bytes]:
    """Yield the due keys of `alert_timers`. In a paused cluster, only the checks for a change of health are due."""
    end = alert_key(1 if read_scheduling(transaction, tables).pause is not None else now_ms + 1, "")
    return takewhile(end.__gt__, (key for key, _ in transaction.cursor(db=tables.alert_timers)))


def check_alerts(ctx: ApplyContext) -> None:
    """Run the oldest checks that are due."""
    keys = list(islice(due_alerts(ctx.transaction, ctx.tables, ctx.now_ms), ALERT_CHECKS_MAX))
    for key in ctx.each(keys, _subject_of):
        ctx.transaction.delete(key, db=ctx.tables.alert_timers)
        subject = _subject_of(key)
        with best_effort() if ctx.is_quarantined(subject) else nullcontext():
            if subject == job_id_of(subject):
                _check_job(ctx, subject)
            else:
                _check_run(ctx, subject)


def _subject_of(key: bytes) -> str:
    return key[U64.size :].decode()


def _check_run(ctx: ApplyContext, run_id: str) -> None:
    """Send `overdue` if the run was unfinished at its deadline."""
    run, job = ctx.run(run_id), ctx.job(job_id_of(run_id))
    notify = None if job is None else ctx.notify_of(job)
    if run is None or job is None or notify is None or notify.overdue_s is None:
        return
    deadline_ms = run.due_ms + round(notify.overdue_s * 1000)
    if deadline_ms > ctx.now_ms:  # The setting was raised.
        watch_overdue(ctx, job, run_id, run.due_ms)
        return
    if run.state in FINAL_STATES and (run.state is RunState.SKIPPED or (run.finished_ms or 0) <= deadline_ms):
        return
    stats = _read_stats(ctx, job.job_id)
    if ctx.now_ms < _silent_until_ms(notify, stats, "overdue"):
        return
    detail = f"the run was unfinished {notify.overdue_s:g} s after its due time"
    entry = _entry(ctx, JobError(run_id=run_id, at_ms=deadline_ms, reason=run.state.value, detail=detail))
    _store_stats(ctx, job, queue_event(ctx, job, notify, "overdue", stats, entry))


def _check_job(ctx: ApplyContext, job_id: str) -> None:
    """Notify a change in the job's health, or set a timer for when that is due."""
    transaction, tables, key = ctx.transaction, ctx.tables, job_id.encode()
    before = read_incident(transaction, tables, job_id)
    if before.check_ms is not None:
        transaction.delete(alert_key(before.check_ms, job_id), db=tables.alert_timers)
    live_job = ctx.job(job_id)
    job = live_job or last_version(transaction, tables, job_id)  # Its last run may have recovered and deleted it.
    notify = None if job is None else ctx.notify_of(job)
    after = _NO_INCIDENT
    if job is not None and notify is not None and follows_health(notify):
        stats = _read_stats(ctx, job_id)
        if stats.told_failing:
            after = _check_recovery(ctx, job, notify, stats, before)
        elif live_job is not None:
            after = _check_stop(ctx, job, notify, stats, before)
    elif live_job is not None and notify is not None and "dead" in notify.on:
        # A run that waits for its destination may die only after a day, and a missed tick never does.
        stats = _read_stats(ctx, job_id)
        failure = read_error(transaction, tables.last_failures, job_id)
        if not stats.told_failing and _is_waiting(notify, stats, failure):
            after = _check_stop(ctx, live_job, notify, stats, before)
    if after == _NO_INCIDENT or (live_job is None and after.check_ms is None):
        transaction.delete(key, db=tables.incidents)
        return
    transaction.put(key, encode(after), db=tables.incidents)
    if after.check_ms is not None:
        transaction.put(alert_key(after.check_ms, job_id), b"", db=tables.alert_timers)


def _check_stop(ctx: ApplyContext, job: Job, notify: Notify, stats: JobStats, incident: Incident) -> Incident:
    """Send `unhealthy` if the job has stopped, and return the new state of its incident."""
    cause, delay_ms = _cause_of_stop(ctx, job, notify, stats)
    is_only_missed = incident.missed is not None and (cause is None or delay_ms > 0)
    if incident.missed is not None and is_only_missed:
        cause = _missed_cause(ctx, job, incident.missed)
        delay_ms = 0
    if cause is None:
        return _NO_INCIDENT
    since_ms = _since_ms(ctx, incident, stats)
    due_ms = max(since_ms, last_resume_ms(ctx.transaction, ctx.tables)) + delay_ms if delay_ms else 0
    if incident.missed is not None and _has_unrecorded_miss(ctx, job):
        due_ms = since_ms + MISSED_GATHER_MS
    due_ms = max(due_ms, *(_silent_until_ms(notify, stats, event) for event in ("dead", "unhealthy")))
    if due_ms <= ctx.now_ms:
        if has_room(ctx, job.team, len(notify.destinations)):
            stats = queue_event(ctx, job, notify, "unhealthy", stats, _entry(ctx, cause), incident.missed)
        if stats.told_failing:
            _store_stats(ctx, job, stats)
            if is_only_missed:  # A run may have succeeded since the miss, so check for a recovery next.
                return Incident(succeeded_when_told=incident.succeeded_when_told, check_ms=ctx.now_ms)
            return Incident(succeeded_when_told=stats.succeeded)
        due_ms = ctx.now_ms + ALERT_RETRY_MS
    return replace(incident, since_ms=since_ms, check_ms=due_ms, results=_results(stats, is_told=False))


def _has_unrecorded_miss(ctx: ApplyContext, job: Job) -> bool:
    """Return whether more ticks are about to be skipped, which belong in the same message.

    After a pause, a tick that was fired ahead is skipped at once, and the following ones when the job is next fired.
    """
    next_ms = next_tick(ctx.transaction, ctx.tables, job)
    return next_ms is not None and ctx.now_ms - next_ms > 1000 * job.misfire_grace_s


def _missed_cause(ctx: ApplyContext, job: Job, missed: MissedTicks) -> JobError:
    """Return the cause for a job that has missed ticks, and whose health no longer shows that."""
    run_id = run_id_of(job.job_id, missed.spans[-1].first_ms)
    reason = SkipReason.MISFIRE.value
    return JobError(run_id=run_id, at_ms=ctx.now_ms, reason=reason, detail=LOST_TICK_DETAILS[reason])


def _cause_of_stop(ctx: ApplyContext, job: Job, notify: Notify, stats: JobStats) -> tuple[JobError | None, int]:
    """Return why the job has stopped, or None, and for how many milliseconds that must last before it is notified."""
    late = read_error(ctx.transaction, ctx.tables.late_jobs, job.job_id)
    if job.quarantine is not None:
        at_ms, detail = job.quarantine.since_ms, "the job triggered an internal error, and is out of service"
        return JobError(run_id=run_id_of(job.job_id, at_ms), at_ms=at_ms, reason="quarantined", detail=detail), 0
    if health_of(job, stats, is_late=late is not None) not in ("failing", "late"):
        return None, 0
    failure = read_error(ctx.transaction, ctx.tables.last_failures, job.job_id)
    if failure is not None and job.paused_ms is not None:
        return replace(failure, reason="paused", detail=job.pause_reason), 0
    if _is_waiting(notify, stats, failure):
        is_due = late is not None or _has_used_its_retries(ctx, failure)
        return failure, 0 if is_due else min(_retries_ms(job), _settle_ms(notify))
    if late is not None:
        return _with_obstacle(ctx, late), 0
    if stats.consecutive_failures >= notify.threshold:
        return failure, 0
    if stats.consecutive_failures or stats.failed_attempts < notify.threshold:
        return None, 0
    return failure, _settle_ms(notify)  # A run is being retried.


def _is_waiting(notify: Notify, stats: JobStats, failure: JobError | None) -> bool:
    """Return whether the job waits for its destination, and has failed often enough for a notification."""
    return stats.failed_attempts >= notify.threshold and failure is not None and failure.reason == UNAVAILABLE


def _has_used_its_retries(ctx: ApplyContext, failure: JobError | None) -> bool:
    run = None if failure is None else ctx.run(failure.run_id)
    return run is not None and run.outage_retries > 0


def _retries_ms(job: Job) -> int:
    """Return how long a run's retries last. `pow` is avoided, because its rounding differs between platforms."""
    total_s, delay_s = 0.0, job.backoff_base_s
    for _ in range(min(job.max_retries, ATTEMPTS_KEPT_MAX)):
        total_s, delay_s = total_s + min(delay_s, job.backoff_max_s), delay_s * job.backoff_multiplier
    return round(total_s * 1000)


def _with_obstacle(ctx: ApplyContext, late: JobError) -> JobError:
    run = ctx.run(late.run_id) if late.reason in (WAITING, SkipReason.MISFIRE) else None
    if run is None or not run.waits:
        return late
    wait = run.waits[-1]
    return replace(late, detail=f"{late.detail} ({' '.join(filter(None, (wait.cause, wait.about)))})")


def _check_recovery(ctx: ApplyContext, job: Job, notify: Notify, stats: JobStats, incident: Incident) -> Incident:
    """Send `recovered` if the job works again, and return the new state of its incident.

    A run must have succeeded, because an edit, a pause or a cancellation also ends lateness, and a dismissal a failure.
    """
    is_late = read_error(ctx.transaction, ctx.tables.late_jobs, job.job_id) is not None
    is_working = not (is_late or stats.failed_attempts or stats.consecutive_failures or job.quarantine)
    unchanged = Incident(succeeded_when_told=incident.succeeded_when_told, missed=incident.missed)
    if not is_working or stats.succeeded <= incident.succeeded_when_told:
        return unchanged
    since_ms = _since_ms(ctx, incident, stats)
    due_ms = since_ms + _settle_ms(notify) if _is_flapping(notify, stats) else 0
    if due_ms <= ctx.now_ms:
        if has_room(ctx, job.team, len(notify.destinations)):
            if "recovered" in notify.on:
                success = JobError(run_id=str(stats.last_success_run_id), at_ms=stats.last_success_ms or 0, reason="")
                entry = replace(_entry(ctx, success), reason=None, at_ms=max(success.at_ms, _told_ms(stats) + 1))
                stats = queue_event(ctx, job, notify, "recovered", stats, entry, incident.missed)
            _store_stats(ctx, job, replace(stats, told_failing=False))
            return _NO_INCIDENT
        due_ms = ctx.now_ms + ALERT_RETRY_MS
    return replace(unchanged, since_ms=since_ms, check_ms=due_ms, results=_results(stats, is_told=True))


def _since_ms(ctx: ApplyContext, incident: Incident, stats: JobStats) -> int:
    """Return since when the job's health has differed from the last notification without a break."""
    if incident.since_ms is None or incident.results != _results(stats, is_told=stats.told_failing):
        return ctx.now_ms
    return min(incident.since_ms, ctx.now_ms)


def _results(stats: JobStats, *, is_told: bool) -> int:
    """Return a number that changes with each result that agrees with the last notification.

    It reveals a break that began and ended within one rollup, and so did not change the job's health.
    """
    return -1 - stats.dead - stats.retried if is_told else stats.succeeded


def _is_flapping(notify: Notify, stats: JobStats) -> bool:
    """Return whether the job stopped again soon after its last recovery."""
    recovered_ms = stats.told_ms.get("recovered")
    return recovered_ms is not None and 0 <= _told_ms(stats) - recovered_ms < _settle_ms(notify)


def _told_ms(stats: JobStats) -> int:
    return max(stats.told_ms.get(event, 0) for event in _FAILURE_EVENTS)


def _settle_ms(notify: Notify) -> int:
    return round(SETTLE_FACTOR * notify.late_s * 1000)


def _silent_until_ms(notify: Notify, stats: JobStats, event: str) -> int:
    told_ms = stats.told_ms.get(event)
    return 0 if told_ms is None or not notify.silence_s else told_ms + round(notify.silence_s * 1000)


def _entry(ctx: ApplyContext, cause: JobError) -> RollupEntry:
    """Return the facts for a notification. The attempt is 0 if the run does not exist, as for an unfired tick."""
    run = ctx.run(cause.run_id)
    return RollupEntry(
        run_id=cause.run_id,
        kind="ended",
        state=RunState.SCHEDULED if run is None else run.state,
        at_ms=cause.at_ms,
        reason=cause.reason,
        detail=cause.detail,
        attempt=0 if run is None else run.attempt,
    )


def _read_stats(ctx: ApplyContext, job_id: str) -> JobStats:
    """Return the job's statistics, without the times of notifications from before the clock was set back."""
    stats = read_stats(ctx.transaction, ctx.tables, job_id)
    told_ms = {event: at_ms for event, at_ms in stats.told_ms.items() if not is_future(at_ms, ctx.now_ms)}
    return replace(stats, told_ms=told_ms)


def _store_stats(ctx: ApplyContext, job: Job, stats: JobStats) -> None:
    ctx.transaction.put(ctx.rows(job.job_id).shelved_id, encode(stats), db=ctx.tables.job_stats)
