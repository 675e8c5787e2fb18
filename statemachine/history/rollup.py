"""Roll up run results into job statistics, notifications and post-run actions, off the hot path.

Results are appended to the `ended` table. Each session renewal processes the oldest ones, sorted by job, so each job's
statistics row is written once per batch and neighbouring rows are written together.
"""

from collections import defaultdict
from collections.abc import Sequence
from functools import reduce
from typing import Any

from msgspec.structs import replace

from statemachine.access.sealing import sealed_texts_of
from statemachine.history.activity import NO_TEAM, record_activity
from statemachine.history.missed_ticks import is_expected_loss, joined, missed_in
from statemachine.history.notifications import enqueue_notification, events_of, has_output, with_notified
from statemachine.history.task_results import (
    alerts_by_task,
    count_results,
    end_incident,
    is_repeated_alert,
    task_name_of,
)
from statemachine.jobs.post_run import run_post_run_actions
from statemachine.model.health import health_of, is_failure, job_error_of, lateness_after
from statemachine.model.job_spec import Notify, NotifyEvent
from statemachine.model.limits import RECENT_RUNS_MAX, ROLLUP_BACKLOG_MAX, ROLLUP_MAX
from statemachine.model.records import (
    UNAVAILABLE,
    Attempt,
    Job,
    JobError,
    JobStats,
    MissedTicks,
    Notification,
    RollupEntry,
    Run,
    RunState,
)
from statemachine.model.targets import TaskTarget
from statemachine.protocol.codec import decode_stats, encode
from statemachine.store.apply_context import NO_TIME, ApplyContext
from statemachine.store.errors import best_effort
from statemachine.store.job_health import (
    HealthChange,
    index_health,
    is_watched,
    overdue_key,
    read_error,
    read_incident,
    request_alert_check,
)
from statemachine.store.keys import U64, due_ms_of, job_id_of, node_run_id, prefixes_in
from statemachine.store.rollup_queue import backlog_of, pop_entries
from statemachine.store.schedule_cursor import last_version
from statemachine.store.unfinished import advance_mark

_NO_STATS = JobStats()


def roll_up(ctx: ApplyContext, limit: int) -> None:
    """Process the oldest entries of `ended`, at most `limit`."""
    entries: defaultdict[str, list[RollupEntry]] = defaultdict(list)
    for entry in pop_entries(ctx.transaction, ctx.tables, limit):
        entries[job_id_of(entry.run_id)].append(entry)
    rows, job_ids = [], sorted(entries)
    ctx.expect_jobs(job_ids, ctx.tables.job_stats)
    keys = [ctx.rows(job_id).shelved_id for job_id in job_ids]
    stored = ctx.transaction.get_all(keys, db=ctx.tables.job_stats)
    health = HealthRollup(ctx, job_ids)
    by_team: defaultdict[str, list[RollupEntry]] = defaultdict(list)
    for job_id, key, value in zip(ctx.each(job_ids), keys, stored, strict=True):
        before, own = _NO_STATS if value is None else decode_stats(value), entries[job_id]
        if ctx.is_quarantined(job_id):  # Its record may be unreadable.
            by_team[NO_TEAM] += own
            _update_stats_only(ctx, job_id, before, own, health)
        elif (job := ctx.job(job_id) or last_version(ctx.transaction, ctx.tables, job_id)) is None:
            by_team[NO_TEAM] += own  # Retention has already removed the job.
        else:
            by_team[job.team] += own
            stats = _roll_up_job(ctx, job, before, own)
            if ctx.version >= 8 and _may_have_many_recent_runs(job, before, stats):
                advance_mark(ctx, job)
            health.add(job_id, before, stats, own)
            rows.append((key, encode(stats)))
    ctx.transaction.put_all(rows, db=ctx.tables.job_stats)
    health.finish()
    record_activity(ctx, by_team)


def _may_have_many_recent_runs(job: Job, before: JobStats, stats: JobStats) -> bool:
    """Return True for every RECENT_RUNS_MAX finished runs, or always for node runs, which no statistics count."""
    was = before.succeeded + before.dead + before.cancelled + before.skipped
    now = stats.succeeded + stats.dead + stats.cancelled + stats.skipped
    return job.all_nodes or was // RECENT_RUNS_MAX != now // RECENT_RUNS_MAX


def roll_up_excess(ctx: ApplyContext) -> None:
    """Keep the backlog near ROLLUP_BACKLOG_MAX when runs finish faster than renewals roll them up."""
    excess = backlog_of(ctx.transaction, ctx.tables) - ROLLUP_BACKLOG_MAX
    if excess > 0 and ctx.now_ms != NO_TIME:
        roll_up(ctx, min(excess, ROLLUP_MAX))


def _roll_up_job(ctx: ApplyContext, job: Job, stats: JobStats, entries: Sequence[RollupEntry]) -> JobStats:
    """Act on the entries of a live or deleted job, and return its new statistics."""
    notify = ctx.notify_of(job)
    if type(job.target) is TaskTarget:
        count_results(ctx, job, entries)
    for entry in entries:
        stats = with_rollup_entry(stats, entry)
        if notify is not None:
            stats = _notify(ctx, job, notify, stats, entry)
        elif stats.told_failing and entry.kind == "ended" and entry.state is RunState.SUCCEEDED:
            stats = replace(stats, told_failing=False)  # Or a later `notify` would report this old recovery.
    if ctx.job(job.job_id) is not None:
        stats = run_post_run_actions(ctx, job, stats)
    if notify is not None and job.after_completion == "delete" and ctx.job(job.job_id) is None:
        stats = _notify_last_loss(ctx, job, notify, stats, entries[-1])
    return stats


def _notify_last_loss(ctx: ApplyContext, job: Job, notify: Notify, stats: JobStats, entry: RollupEntry) -> JobStats:
    """Send `unhealthy` if a job has deleted itself after losing its last tick, because it has no health to follow."""
    lost = lateness_after(None, entry, is_expected=is_expected_loss(ctx, job, entry))
    if lost is None or stats.told_failing or not is_watched(ctx, job):
        return stats
    cause = replace(entry, reason=lost.reason, detail=lost.detail)
    return queue_event(ctx, job, notify, "unhealthy", stats, cause, missed_in(ctx, job, entry))


def _update_stats_only(
    ctx: ApplyContext, job_id: str, before: JobStats, entries: Sequence[RollupEntry], health: HealthRollup
) -> None:
    """Count the results of a quarantined job, without notifications, automatic pause or automatic deletion."""
    with best_effort():
        stats = reduce(with_rollup_entry, entries, before)
        ctx.transaction.put(ctx.rows(job_id).shelved_id, encode(stats), db=ctx.tables.job_stats)
        health.add(job_id, before, stats, entries)


def _notify(ctx: ApplyContext, job: Job, notify: Notify, stats: JobStats, entry: RollupEntry) -> JobStats:
    """Queue the entry's notifications. Return `stats` with them marked as sent, except any that a full outbox drops."""
    wrote_output = "output" in notify.on and has_output(entry, _attempt_of(ctx, entry))
    watched = is_watched(ctx, job)
    missed = missed_in(ctx, job, entry) if entry.state is RunState.SKIPPED else None
    if watched and missed is not None:
        _keep_for_alert(ctx, job, stats, missed)
    for event in list(events_of(notify, stats, entry, ctx.now_ms, wrote_output=wrote_output, is_watched=watched)):
        stats = queue_event(ctx, job, notify, event, stats, entry, missed)
    if entry.kind == "ended" and entry.state is not RunState.SKIPPED:  # A skipped tick may have been re-armed since.
        key = overdue_key(notify, entry.run_id, due_ms_of(entry.run_id))
        if key is not None and entry.at_ms <= U64.unpack_from(key)[0]:
            ctx.transaction.delete(key, db=ctx.tables.alert_timers)
    is_success = entry.kind == "ended" and entry.state is RunState.SUCCEEDED
    if is_success and alerts_by_task(job, notify):
        _notify_task_recovery(ctx, job, notify, entry)
    if (watched or entry.reason == UNAVAILABLE) and is_success == stats.told_failing and entry.kind != "start_delay":
        request_alert_check(ctx, job)  # The entry may contradict the last notification, without a change of health.
    return replace(stats, told_failing=False) if is_success and not watched else stats


def _notify_task_recovery(ctx: ApplyContext, job: Job, notify: Notify, entry: RollupEntry) -> None:
    """Send `recovered` for the call that began the incident, by whose ID a receiver closes it."""
    job_id = end_incident(ctx, job)
    if job_id is not None and "recovered" in notify.on:
        about = replace(job, job_id=job_id, name=task_name_of(job))
        _queue(ctx, about, notify, "recovered", _NO_STATS, entry, None)


def _keep_for_alert(ctx: ApplyContext, job: Job, stats: JobStats, missed: MissedTicks) -> None:
    """Keep missed ticks until alerts.py has reported them. The job's health forgets them at its next success."""
    incident = read_incident(ctx.transaction, ctx.tables, job.job_id)
    if not stats.told_failing:
        incident = replace(incident, succeeded_when_told=stats.succeeded)
    incident = replace(incident, missed=joined(ctx, job, incident.missed, missed))
    ctx.transaction.put(job.job_id.encode(), encode(incident), db=ctx.tables.incidents)
    request_alert_check(ctx, job)


def queue_event(
    ctx: ApplyContext,
    job: Job,
    notify: Notify,
    event: NotifyEvent,
    stats: JobStats,
    entry: RollupEntry,
    missed: MissedTicks | None = None,
) -> JobStats:
    """Queue an event for each destination. Return `stats` with it marked as sent, unless the outbox is full."""
    if alerts_by_task(job, notify):
        if is_repeated_alert(ctx, job, event):
            return with_notified(stats, event, ctx.now_ms)
        job = replace(job, name=task_name_of(job)) if event in ("dead", "unhealthy") else job
    return _queue(ctx, job, notify, event, stats, entry, missed)


def _queue(
    ctx: ApplyContext,
    job: Job,
    notify: Notify,
    event: NotifyEvent,
    stats: JobStats,
    entry: RollupEntry,
    missed: MissedTicks | None,
) -> JobStats:
    for notification in _per_destination(ctx, notify, _notification(job, notify, event, stats, entry), entry):
        # A webhook that lists its events gets each on its own, as before digests existed. Output cannot be summarized.
        may_digest = event != "output" and (notification.to is not None or is_watched(ctx, job))
        sealed = sealed_texts_of(ctx, job, notification)
        if enqueue_notification(ctx, replace(notification, may_digest=may_digest, missed=missed, sealed=sealed)):
            stats = with_notified(stats, event, ctx.now_ms)
    return stats


def _attempt_of(ctx: ApplyContext, entry: RollupEntry) -> Attempt | None:
    """Return the last attempt that had finished at the time of the entry. Only jobs that need it pay for the read."""
    run = ctx.run(entry.run_id)
    attempts = () if run is None else reversed(run.attempts)
    return next((attempt for attempt in attempts if attempt.attempt <= entry.attempt), None)


def _failed_node_run(ctx: ApplyContext, entry: RollupEntry) -> Run | None:
    """Return the first dead node run if the entry is the result of a dead parent."""
    run = ctx.run(entry.run_id) if entry.state is RunState.DEAD else None
    nodes = () if run is None or run.fan_out is None else run.fan_out.failures
    return ctx.run(node_run_id(entry.run_id, min(nodes))) if nodes else None


def _per_destination(
    ctx: ApplyContext, notify: Notify, webhook: Notification, entry: RollupEntry
) -> list[Notification]:
    """Return a notification for each destination, so that each is retried on its own."""
    if not notify.to:
        return [webhook]
    alert = replace(webhook, url="", signing_secret=None, is_whole_log="output" in notify.on)
    if (failed := _failed_node_run(ctx, entry)) is not None:  # A parent has no log, so show that of a failed node.
        alert = replace(alert, run_id=failed.run_id)
        entry = replace(entry, run_id=failed.run_id, attempt=failed.attempt)
    if (attempt := _attempt_of(ctx, entry)) is not None:
        alert = replace(alert, attempt=attempt.attempt, node=attempt.node, log_bytes=attempt.log_bytes)
    alerts = [replace(alert, to=destination) for destination in notify.to]
    return [webhook, *alerts] if notify.url else alerts


def _notification(job: Job, notify: Notify, event: NotifyEvent, stats: JobStats, entry: RollupEntry) -> Notification:
    return Notification(
        event=event,
        url=notify.url,
        team=job.team,
        job_id=job.job_id,
        job_name=job.name,
        run_id=entry.run_id,
        attempt=entry.attempt,
        at_ms=entry.at_ms,
        reason=entry.reason,
        detail=entry.detail,
        failures=stats.consecutive_failures,
        late_ms=entry.late_ms if event == "late" else None,
        signing_secret=notify.signing_secret,
        include_output=notify.include_output or "output" in notify.on,
    )


def with_rollup_entry(stats: JobStats, entry: RollupEntry) -> JobStats:
    """Return the statistics with one more rollup entry counted."""
    if entry.kind == "ended":
        return _succeeded(stats, entry) if entry.state is RunState.SUCCEEDED else replace(stats, **_ended(stats, entry))
    if entry.kind == "reopened":
        return replace(stats, **_counted(stats, entry, -1))
    if entry.kind == "retried":
        return replace(stats, retried=stats.retried + 1, failed_attempts=stats.failed_attempts + 1)
    return stats


def _succeeded(stats: JobStats, entry: RollupEntry) -> JobStats:
    return replace(
        stats,
        succeeded=stats.succeeded + 1,
        last_outcome=entry.state,
        last_run_id=entry.run_id,
        last_ms=entry.at_ms,
        last_success_run_id=entry.run_id,
        last_success_ms=entry.at_ms,
        consecutive_failures=0,
        failed_attempts=0,
        failures_answered=0,
    )


def _ended(stats: JobStats, entry: RollupEntry) -> dict[str, Any]:
    counted = _counted(stats, entry, 1)
    if entry.state is RunState.SKIPPED:
        return counted
    last = {"last_outcome": entry.state, "last_run_id": entry.run_id, "last_ms": entry.at_ms}
    return counted | last | (_failure(stats, entry) if entry.state is RunState.DEAD else {})


def _failure(stats: JobStats, entry: RollupEntry) -> dict[str, Any]:
    return {
        "consecutive_failures": stats.consecutive_failures + 1,
        "failed_attempts": stats.failed_attempts + 1,
        "last_failure_run_id": entry.run_id,
        "last_failure_ms": entry.at_ms,
    }


def _counted(stats: JobStats, entry: RollupEntry, change: int) -> dict[str, Any]:
    name = entry.state.value
    counted = {name: getattr(stats, name) + change}
    if entry.state is RunState.SKIPPED:
        counted["ticks_skipped"] = stats.ticks_skipped + change * entry.count
    return counted


class HealthRollup:
    """The changes of health in a rollup of the jobs `job_ids`. Call `finish` at the end."""

    def __init__(self, ctx: ApplyContext, job_ids: Sequence[str]) -> None:
        self._ctx = ctx
        self._changes: list[HealthChange] = []
        keys = prefixes_in(ctx.transaction.cursor(db=ctx.tables.late_jobs), map(str.encode, job_ids))
        self._maybe_late = {key.decode() for key in keys}

    def add(self, job_id: str, before: JobStats, after: JobStats, entries: Sequence[RollupEntry]) -> None:
        """Record a job's entries, given its statistics before and after them.

        Call it after the post-run actions, which see the stored statistics, `before`.
        """
        ctx = self._ctx
        is_routine = after.succeeded - before.succeeded == len(entries) and job_id not in self._maybe_late
        if is_routine and before.succeeded and not before.failed_attempts:
            return
        job = ctx.job(job_id)
        if job is None:
            return
        was_late = is_late = False
        if not is_routine:
            late = read_error(ctx.transaction, ctx.tables.late_jobs, job_id)
            was_late, is_late = late is not None, self._store_errors(job, late, entries)
        old, new = health_of(job, before, is_late=was_late), health_of(job, after, is_late=is_late)
        if old != new:
            self._changes.append((job, old, new))

    def finish(self) -> None:
        if self._changes:
            index_health(self._ctx, self._changes)

    def _store_errors(self, job: Job, stored: JobError | None, entries: Sequence[RollupEntry]) -> bool:
        """Store the job's last failure and why it is late. Return whether it is late."""
        transaction, tables, key, late = self._ctx.transaction, self._ctx.tables, job.job_id.encode(), stored
        if failed := next(filter(is_failure, reversed(entries)), None):
            failure = job_error_of(failed.run_id, failed.at_ms, failed.reason, failed.detail)
            transaction.put(key, encode(failure), db=tables.last_failures)
        for entry in entries:
            late = self._lateness_after(job, late, entry)
        if late is None and stored is not None:
            transaction.delete(key, db=tables.late_jobs)
        elif late != stored:
            transaction.put(key, encode(late), db=tables.late_jobs)
        return late is not None

    def _lateness_after(self, job: Job, before: JobError | None, entry: RollupEntry) -> JobError | None:
        """Return why the job is late after an entry, with the ticks that it has missed since it became late."""
        ctx = self._ctx
        late = lateness_after(before, entry, is_expected=is_expected_loss(ctx, job, entry))
        if late is None:
            return None
        missed_before = None if before is None else before.missed
        return replace(late, missed=joined(ctx, job, missed_before, missed_in(ctx, job, entry)))
