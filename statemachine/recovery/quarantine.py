"""Quarantine: take a job out of service after it triggered a bug in the state machine, or stalled a node.

A quarantined job fires no ticks and can only be edited, released or deleted. Dispatched attempts may finish. Its
other unfinished runs end `dead` when a batch operation reaches them, and can be redriven after the release.
"""

from collections.abc import Callable

from msgspec.structs import replace

from statemachine.model.records import Job, Quarantine, has_concurrency_limit
from statemachine.protocol.commands import JobReply, PlainReply, ReleaseQuarantine, ReportStall
from statemachine.runs.overlap.promotion import abort_parked
from statemachine.runs.ticks.creation import definition_at
from statemachine.store.apply_context import ApplyContext
from statemachine.store.due_keys import tick_key
from statemachine.store.errors import best_effort
from statemachine.store.interruptions import with_interruption
from statemachine.store.job_health import reindex_health
from statemachine.store.keys import job_id_of
from statemachine.store.schedule_cursor import next_tick, notify_bucket_owner, set_next_due
from statemachine.store.walks import start_walk


def quarantine_job(ctx: ApplyContext, job_id: str, reason: str) -> bool:
    """Quarantine a job, or the remaining runs of a deleted one. Return False if it is already quarantined."""
    if not ctx.transaction.put(job_id.encode(), b"", overwrite=False, db=ctx.tables.quarantine):
        return False
    job = ctx.job(job_id)
    if job is not None:
        quarantined = replace(job, quarantine=Quarantine(since_ms=ctx.now_ms, reason=reason))
        ctx.put_job(quarantined)
        with best_effort():
            reindex_health(ctx, job, quarantined)
        ctx.count("jobs_quarantined")
    return True


def unschedule(ctx: ApplyContext, job_id: str) -> None:
    """Remove the job's next tick from the due index, if it is there."""
    job = ctx.job(job_id)
    due_ms = None if job is None else next_tick(ctx.transaction, ctx.tables, job)
    if due_ms is not None:
        ctx.transaction.delete(tick_key(due_ms, job_id), db=ctx.tables.due)


def report_stall(ctx: ApplyContext, command: ReportStall) -> PlainReply:
    """Quarantine the job of a stall, unless it has been deleted. Idempotent."""
    job = ctx.job(job_id_of(command.run_id))
    if job is None or job.deleted_ms is not None:
        return PlainReply(code="unknown_job")
    if quarantine_job(ctx, job.job_id, command.reason):
        unschedule(ctx, job.job_id)
        abort_parked(ctx, job.job_id)
    return PlainReply()


def release_quarantine(ctx: ApplyContext, command: ReleaseQuarantine) -> JobReply:
    """Return a job to service. Its misfire policy decides about the ticks that it missed. Idempotent."""
    job = ctx.job(command.job_id)
    if job is None:
        return JobReply(code="unknown_job")
    if job.quarantine is not None:
        since_ms, reason = job.quarantine.since_ms, job.quarantine.reason
        past = with_interruption(
            job.interruptions, "quarantined", since_ms=since_ms, until_ms=ctx.now_ms, reason=reason
        )
        quarantined, job = job, replace(clear_quarantine(ctx, job), interruptions=past)
        ctx.put_job(job)
        reindex_health(ctx, quarantined, job)
        _walk_again(ctx, job)
        due_ms = next_tick(ctx.transaction, ctx.tables, job)
        if due_ms is not None:
            set_next_due(ctx, job, due_ms)
            notify_bucket_owner(ctx, job.job_id, due_ms)
    return JobReply(job_id=job.job_id, version=job.version)


def _walk_again(ctx: ApplyContext, job: Job) -> None:
    """Start a walk with every duty, because a quarantine ends the job's walks, also those of edits during it."""
    version, target = job.version, (job.whole("target"), job.run_on)
    while earlier := definition_at(ctx, job.job_id, version - 1):
        if (earlier.whole("target"), earlier.run_on) != target:
            break
        version -= 1
    start_walk(ctx, job, counts_active=has_concurrency_limit(job), group=job.group, retarget_version=version)


def edit_in_quarantine(ctx: ApplyContext, job_id: str, edit: Callable[[], JobReply]) -> JobReply:
    """Apply an edit to a job that stays quarantined.

    For the time of the edit, the job has no mark and is in the due index, so the edit needs no special case.
    """
    job = ctx.job(job_id)
    if job is None:  # Only the runs of a deleted job are quarantined.
        return JobReply(code="unknown_job")
    ctx.put_job(replace(job, quarantine=None))
    due_ms = next_tick(ctx.transaction, ctx.tables, job)
    if due_ms is not None:
        set_next_due(ctx, job, due_ms)
    reply = edit()
    ctx.put_job(replace(ctx.listed_job(job_id), quarantine=job.quarantine))
    unschedule(ctx, job_id)
    return replace(reply, next_ms=None)


def clear_quarantine(ctx: ApplyContext, job: Job) -> Job:
    """Remove a job from the quarantine index and return its record without the mark. The caller stores it."""
    ctx.transaction.delete(job.job_id.encode(), db=ctx.tables.quarantine)
    ctx.count("jobs_quarantined", -1)
    return replace(job, quarantine=None)
