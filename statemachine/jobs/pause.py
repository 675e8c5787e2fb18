"""Pause and resume a job's schedule.

Each creates a new job version. Due ticks wait for the resume, while retries, manual runs and backfills continue.
"""

from typing import Any

import msgspec

from statemachine.access.grants import missing_grant
from statemachine.jobs.indexes import index_pause, unindex_pause
from statemachine.jobs.skips import collides, is_skip_from, record_skip, revisits_skipped_range
from statemachine.jobs.versions import archive, replay_idempotent, store_idempotency_key
from statemachine.model.records import PAUSE_FIELDS, EarlierSchedule, Job, JobChange, SkipReason
from statemachine.protocol.commands import JobReply, PauseJob, ResumeJob
from statemachine.protocol.events import JobUpdated
from statemachine.runs.finished_queue import maybe_request_completion_check
from statemachine.runs.ticks.withdrawals import withdraw_undue_ticks
from statemachine.store.apply_context import EVERY_NODE, ApplyContext
from statemachine.store.interruptions import with_interruption
from statemachine.store.job_health import reindex_health
from statemachine.store.job_rows import pack_row
from statemachine.store.schedule_cursor import clear_next_due, next_tick, notify_bucket_owner, set_next_due
from statemachine.store.walks import start_walk


def pause_job(ctx: ApplyContext, command: PauseJob) -> JobReply:
    """Pause a job. Of a paused job, only the end of the pause can be changed."""
    job = ctx.job(command.job_id)
    if job is None:
        return JobReply(code="unknown_job")
    reply = replay_idempotent(ctx, job.team, command)
    if reply is not None:
        return reply
    if command.expected_version not in (None, job.version):
        return JobReply(code="version_conflict", job_id=job.job_id, version=job.version)
    if job.paused_ms is None:
        job = pause(ctx, job, command.reason, by=ctx.caller, until_ms=command.until_ms)
    elif job.paused_until_ms != command.until_ms:
        reason = command.reason or job.pause_reason
        job = put_next_version(ctx, job, "pause", ctx.caller, paused_until_ms=command.until_ms, pause_reason=reason)
    store_idempotency_key(ctx, job, command)
    return JobReply(job_id=job.job_id, version=job.version)


def resume_job(ctx: ApplyContext, command: ResumeJob) -> JobReply:
    """Resume a job. A job that is not paused is left unchanged."""
    job = ctx.job(command.job_id)
    if job is None:
        return JobReply(code="unknown_job")
    reply = replay_idempotent(ctx, job.team, command)
    if reply is not None:
        return reply
    if command.expected_version != job.version:
        return JobReply(code="version_conflict", job_id=job.job_id, version=job.version)
    if job.paused_ms is not None:
        # A pause that has run out always ends. Without a grant, the job's runs then fail, which its team notices.
        if _end_ms(ctx, job) is None and (denial := missing_grant(ctx.transaction, ctx.tables, job)):
            return JobReply(code="target_not_granted", detail=denial)
        if not _is_accounted_for(job, command):
            # a `max_runs` refund may have changed the next tick since the proposer read it
            if job.max_runs is not None:
                return JobReply(code="not_due", job_id=job.job_id, version=job.version)
            return JobReply(code="malformed", detail="a resume must skip or schedule every paused tick")
        if revisits_skipped_range(ctx, job, command.first_due_ms) or collides(ctx, job.job_id, command.skip):
            return JobReply(code="not_due", job_id=job.job_id, version=job.version)
        if ctx.is_clock_skewed(command.now_ms):
            # The proposer's skewed clock computed the next tick, so ticks could be lost.
            return JobReply(code="clock_off")
        job = _resume(ctx, job, command)
    store_idempotency_key(ctx, job, command)
    next_ms = next_tick(ctx.transaction, ctx.tables, job)
    return JobReply(job_id=job.job_id, version=job.version, next_ms=next_ms)


def pause(
    ctx: ApplyContext, job: Job, reason: str | None, *, by: str | None = None, until_ms: int | None = None
) -> Job:
    """Pause an active job, on request or automatically, and return its new version."""
    withdrawn_ms = withdraw_undue_ticks(ctx, job.job_id, SkipReason.PAUSED)
    job = ctx.listed_job(job.job_id)  # A refund of `max_runs` may have changed it.
    next_ms = clear_next_due(ctx, job)
    if withdrawn_ms is not None:
        next_ms = min(withdrawn_ms, next_ms or withdrawn_ms)
    fields: dict[str, Any] = {
        "paused_ms": ctx.now_ms,
        "pause_reason": reason,
        "paused_by": by,
        "paused_until_ms": until_ms,
    }
    return put_next_version(ctx, job, "pause", by, first_due_ms=next_ms, **fields)


def _end_ms(ctx: ApplyContext, job: Job) -> int | None:
    """Return the time at which the job's pause ran out, or None if it has not. It never precedes the last change."""
    until_ms = job.paused_until_ms
    return None if until_ms is None or until_ms > ctx.now_ms else max(until_ms, job.updated_ms)


def _resume(ctx: ApplyContext, job: Job, command: ResumeJob) -> Job:
    # A late resume counts from the end of the pause, so that the ticks since then are late but not missed.
    due_ms, at_ms = command.first_due_ms, _end_ms(ctx, job) or ctx.now_ms
    assert job.paused_ms is not None
    past = with_interruption(
        job.interruptions,
        "job_paused",
        since_ms=job.paused_ms,
        until_ms=at_ms,
        by=job.paused_by,
        reason=job.pause_reason,
    )
    fields = dict.fromkeys(PAUSE_FIELDS) | {"interruptions": past, "first_due_ms": due_ms, "updated_ms": at_ms}
    if command.skip is not None:
        fields["earlier_schedules"] = _schedules_after(job, command.skip.until_ms)
    resumed = put_next_version(ctx, job, "resume", ctx.caller, **fields)
    if command.skip is not None:
        # The row names the paused version, so that it does not count as the cursor of the new one.
        record_skip(ctx, resumed, command.skip, pack_row(job.version, None))
    if due_ms is not None:
        set_next_due(ctx, resumed, due_ms)
        notify_bucket_owner(ctx, job.job_id, due_ms)
    maybe_request_completion_check(ctx, resumed)
    return resumed


def _schedules_after(job: Job, at_ms: int) -> tuple[EarlierSchedule, ...] | None:
    """Drop the skipped ticks from the timeline, because the cursor may go back to a `run_at` among them."""
    left = []
    for one in job.earlier_schedules or ():
        if _has_run_at(job, one):  # A later edit has made it an earlier schedule, but no resume skips it.
            left.append(one)
        elif one.until_ms > at_ms:
            left.append(one._replace(after_ms=max(one.after_ms, at_ms)))
    return tuple(left) or None


def _has_run_at(job: Job, earlier: EarlierSchedule) -> bool:
    return job.run_at_ms is not None and msgspec.json.decode(earlier.spec).get("run_at_ms") == job.run_at_ms


def put_next_version(ctx: ApplyContext, job: Job, change: JobChange, by: str | None, **fields: Any) -> Job:
    """Store and return a new version of the job with these fields. The caller updates the `due` index."""
    archive(ctx, job)
    stamp = {"change": change, "updated_by": by, "updated_ms": ctx.now_ms, "restored_version": None}
    changed = msgspec.structs.replace(job, version=job.version + 1, **(stamp | fields))
    if job.stopped_ms is not None and changed.first_due_ms is not None:
        changed = msgspec.structs.replace(changed, stopped_ms=None)
    ctx.put_job(changed)
    unindex_pause(ctx, job)
    if changed.paused_ms is not None:
        index_pause(ctx, changed)
    reindex_health(ctx, job, changed)
    start_walk(ctx, changed)
    ctx.emit(EVERY_NODE, JobUpdated(job_id=job.job_id, version=changed.version))
    return changed


def _is_accounted_for(job: Job, command: ResumeJob) -> bool:
    """Return whether the resume skips or schedules every tick since the pause."""
    if command.skip is not None:
        next_ms = None if command.first_due_ms == job.run_at_ms else command.first_due_ms
        return is_skip_from(command.skip, job.first_due_ms, command.now_ms if next_ms is None else next_ms - 1)
    if job.first_due_ms is None:
        return True
    return command.first_due_ms is not None and command.first_due_ms <= job.first_due_ms
