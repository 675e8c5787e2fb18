"""PauseJob and ResumeJob: a job's schedule stops, and goes on (I8).

Each is a new version of the definition, so whatever was made of ticks before is superseded by it, as by any update.
What was asked for by hand (a manual run, a backfill) is no tick: it goes on under the new version.
"""

from __future__ import annotations

import msgspec

from statemachine.access.grants import missing_grant
from statemachine.jobs.versions import archive, remember_job, repeated
from statemachine.model.records import Job
from statemachine.protocol.commands import JobReply, PauseJob, ResumeJob
from statemachine.protocol.events import JobUpdated
from statemachine.runs.finished_queue import maybe_note_spent
from statemachine.runs.skips import collides, is_settled, is_whole_skip, record_skip
from statemachine.store.apply_context import EVERY_NODE, ApplyContext
from statemachine.store.keys import pack_row
from statemachine.store.schedule_cursor import leave_tick, next_tick, stand_at, tell_owner


def pause_job(ctx: ApplyContext, command: PauseJob) -> JobReply:
    """Stop a job's schedule; one that is paused stays so."""
    job = ctx.job(command.job_id)
    if job is None:
        return JobReply(code="unknown_job")
    answer = repeated(ctx, job.team, command)
    if answer is not None:
        return answer
    if command.expected_version not in (None, job.version):
        return JobReply(code="version_conflict", job_id=job.job_id, version=job.version)
    if job.paused_ms is None:
        job = pause(ctx, job, command.reason)
    remember_job(ctx, job, command)
    return JobReply(job_id=job.job_id, version=job.version)


def resume_job(ctx: ApplyContext, command: ResumeJob) -> JobReply:
    """Let a job's schedule go on; one that is not paused stays as it is."""
    job = ctx.job(command.job_id)
    if job is None:
        return JobReply(code="unknown_job")
    answer = repeated(ctx, job.team, command)
    if answer is not None:
        return answer
    if command.expected_version != job.version:
        return JobReply(code="version_conflict", job_id=job.job_id, version=job.version)
    if job.paused_ms is not None:
        if denial := missing_grant(ctx.transaction, ctx.tables, job):
            return JobReply(code="target_not_granted", detail=denial)
        if not _is_accounted_for(job, command):
            if job.max_runs is not None:  # a refund may have moved the job's position since the proposer read it
                return JobReply(code="not_due", job_id=job.job_id, version=job.version)
            return JobReply(code="malformed", detail="the ticks of the pause must be accounted for")
        if is_settled(ctx, job, command.first_due_ms) or collides(ctx, job.job_id, command.skip):
            return JobReply(code="not_due", job_id=job.job_id, version=job.version)
        if ctx.is_clock_skewed(command.now_ms):
            # The tick that it goes on at was computed by that clock.
            return JobReply(code="clock_off")
        job = _resume(ctx, job, command)
    remember_job(ctx, job, command)
    next_ms = next_tick(ctx.transaction, ctx.tables, job)
    return JobReply(job_id=job.job_id, version=job.version, next_ms=next_ms)


def pause(ctx: ApplyContext, job: Job, reason: str | None) -> Job:
    """What pausing a job that is not paused is, whoever wished it; the paused job."""
    stands_at_ms = next_tick(ctx.transaction, ctx.tables, job)
    leave_tick(ctx, job)
    return _put_next(
        ctx, job, paused_ms=ctx.now_ms, pause_reason=reason, first_due_ms=stands_at_ms, updated_ms=ctx.now_ms
    )


def _resume(ctx: ApplyContext, job: Job, command: ResumeJob) -> Job:
    due_ms = command.first_due_ms
    resumed = _put_next(ctx, job, paused_ms=None, pause_reason=None, first_due_ms=due_ms, updated_ms=ctx.now_ms)
    if command.skip is not None:
        record_skip(ctx, resumed, command.skip, pack_row(resumed.version, due_ms))
    if due_ms is not None:
        stand_at(ctx, resumed, due_ms)
        tell_owner(ctx, job.job_id, due_ms)
    maybe_note_spent(ctx, resumed)
    return resumed


def _put_next(ctx: ApplyContext, job: Job, **fields: str | int | None) -> Job:
    archive(ctx, job)
    changed = msgspec.structs.replace(job, version=job.version + 1, **fields)
    ctx.put_job(changed)
    ctx.emit(EVERY_NODE, JobUpdated(job_id=job.job_id, version=changed.version))
    return changed


def _is_accounted_for(job: Job, command: ResumeJob) -> bool:
    """Whether no tick falls between the range that is skipped and the tick that the job goes on at (I2)."""
    if command.skip is not None:
        until_ms = command.now_ms if command.first_due_ms is None else command.first_due_ms - 1
        return is_whole_skip(command.skip, job.first_due_ms, until_ms)
    if job.first_due_ms is None:
        return True
    return command.first_due_ms is not None and command.first_due_ms <= job.first_due_ms
