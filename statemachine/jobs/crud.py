"""PutJob and DeleteJob: a job's definition, its name, its idempotency key and the tick that it stands at."""

from __future__ import annotations

import msgspec

from statemachine.access.grants import missing_grant
from statemachine.jobs.calendars import discharge, enlist, unknown_calendar
from statemachine.jobs.versions import archive, remember_job, repeated
from statemachine.model.concurrency import is_judged
from statemachine.model.records import Job
from statemachine.model.validation import flaw_of
from statemachine.protocol.commands import DeleteJob, JobReply, PutJob
from statemachine.protocol.events import JobDeleted, JobUpdated
from statemachine.recovery.quarantine import clear_quarantine
from statemachine.runs.finished_queue import maybe_note_spent
from statemachine.runs.max_runs import forget_runs_made
from statemachine.runs.overlap import mark_active_runs
from statemachine.runs.skips import collides, is_settled, is_whole_skip, record_skip
from statemachine.runs.supersede import supersede_reserved
from statemachine.store.apply_context import EVERY_NODE, ApplyContext
from statemachine.store.keys import pack_row, pair_key, team_prefix
from statemachine.store.schedule_cursor import first_unrecorded, last_version, leave_tick, stand_at, tell_owner


def put_job(ctx: ApplyContext, command: PutJob) -> JobReply:
    """Create or replace a job."""
    job = command.job
    flaw = flaw_of(job)
    if flaw is None and job.version != command.expected_version + 1:
        flaw = "job.version must be expected_version + 1"
    if flaw is not None:
        return JobReply(code="malformed", detail=flaw)
    answer = repeated(ctx, job.team, command)
    if answer is not None:
        return answer
    if denial := missing_grant(ctx.transaction, ctx.tables, job):
        return JobReply(code="target_not_granted", detail=denial)
    unknown = unknown_calendar(ctx, job)
    if unknown is not None:
        return JobReply(code="unknown_calendar", detail=unknown)
    if ctx.is_clock_skewed(command.now_ms):
        # Its first tick was computed by that clock: the ticks before it would never come.
        return JobReply(code="clock_off")
    return _create(ctx, command) if command.expected_version == 0 else _replace(ctx, command)


def delete_job(ctx: ApplyContext, command: DeleteJob) -> JobReply:
    """Take a job away; its last definition goes to the archive, for its history."""
    job = ctx.job(command.job_id)
    if job is None:
        return JobReply(code="unknown_job")
    if command.expected_version not in (None, job.version):
        return JobReply(code="version_conflict", job_id=job.job_id, version=job.version)
    remove_job(ctx, job)
    return JobReply(job_id=job.job_id, version=job.version)


def remove_job(ctx: ApplyContext, job: Job) -> None:
    """What deleting a live job is, whoever wished it."""
    if job.quarantine is None:
        leave_tick(ctx, job)
    else:
        job = clear_quarantine(ctx, job)
    forget_runs_made(ctx, job)
    _unlist(ctx, job)
    ctx.drop_job(job.job_id)
    archive(ctx, msgspec.structs.replace(job, deleted_ms=ctx.now_ms))
    ctx.count("jobs", -1)
    ctx.usage[job.team].jobs -= 1
    ctx.emit(EVERY_NODE, JobDeleted(job_id=job.job_id))


def _create(ctx: ApplyContext, command: PutJob) -> JobReply:
    job = command.job
    taken = ctx.job(job.job_id)
    if taken is not None or last_version(ctx.transaction, ctx.tables, job.job_id) is not None:
        return JobReply(code="version_conflict", job_id=job.job_id, version=None if taken is None else taken.version)
    if _is_name_taken(ctx, job):
        return JobReply(code="name_taken")
    use, team = ctx.usage[job.team], ctx.team_record(job.team)
    if team is not None and team.max_jobs is not None and use.jobs >= team.max_jobs:
        return JobReply(code="jobs_limit", detail=f"team {job.team} may have {team.max_jobs} jobs")
    use.jobs += 1
    ctx.count("jobs")
    _settle(ctx, job)
    remember_job(ctx, job, command)
    return JobReply(job_id=job.job_id, version=job.version, next_ms=job.first_due_ms)


def _replace(ctx: ApplyContext, command: PutJob) -> JobReply:
    job, before = command.job, ctx.job(command.job.job_id)
    if before is None:
        return JobReply(code="unknown_job")
    if before.version != command.expected_version:
        return JobReply(code="version_conflict", job_id=job.job_id, version=before.version)
    if before.team != job.team:
        return JobReply(code="malformed", detail="a job stays with its team")
    if before.name != job.name and _is_name_taken(ctx, job):
        return JobReply(code="name_taken")
    if not _is_accounted_for(ctx, before, command) or is_settled(ctx, before, job.first_due_ms):
        return JobReply(code="not_due", job_id=job.job_id, version=before.version)
    leave_tick(ctx, before)
    if command.skip is not None:
        record_skip(ctx, before, command.skip, pack_row(before.version, None))
    job = msgspec.structs.replace(job, paused_ms=before.paused_ms, pause_reason=before.pause_reason)
    if job.max_runs is None:
        forget_runs_made(ctx, before)
    _unlist(ctx, before)
    archive(ctx, before)
    _settle(ctx, job)
    if job.max_runs is not None:
        supersede_reserved(ctx, job)
    maybe_note_spent(ctx, job)
    if is_judged(job) and not is_judged(before):
        mark_active_runs(ctx, job)
    remember_job(ctx, job, command)
    ctx.emit(EVERY_NODE, JobUpdated(job_id=job.job_id, version=job.version))
    next_ms = job.first_due_ms if job.paused_ms is None else None
    return JobReply(job_id=job.job_id, version=job.version, next_ms=next_ms)


def _is_accounted_for(ctx: ApplyContext, before: Job, command: PutJob) -> bool:
    """Whether no tick of the definition before is passed over without a word (I2): one whose time is past, so that it
    should have a run, or that came before the job was paused. The new one may stand at that tick itself."""
    tick_ms = first_unrecorded(ctx.transaction, ctx.tables, before)
    until_ms = command.now_ms if before.paused_ms is None else before.paused_ms
    if command.skip is not None:
        return is_whole_skip(command.skip, tick_ms, until_ms) and not collides(ctx, before.job_id, command.skip)
    if tick_ms is None or tick_ms + before.jitter_s * 1000 >= until_ms:
        return True
    return command.job.first_due_ms is not None and command.job.first_due_ms <= tick_ms


def _settle(ctx: ApplyContext, job: Job) -> None:
    """Store the job, list it, and let it stand at its first tick."""
    ctx.put_job(job)
    ctx.transaction.put(pair_key(job.name, job.team), job.job_id.encode(), db=ctx.tables.job_names)
    ctx.transaction.put(team_prefix(job.team) + job.job_id.encode(), b"", db=ctx.tables.team_jobs)
    enlist(ctx, job)
    if job.first_due_ms is not None and job.paused_ms is None:
        stand_at(ctx, job, job.first_due_ms)
        tell_owner(ctx, job.job_id, job.first_due_ms)


def _unlist(ctx: ApplyContext, job: Job) -> None:
    discharge(ctx, job)
    ctx.transaction.delete(pair_key(job.name, job.team), db=ctx.tables.job_names)
    ctx.transaction.delete(team_prefix(job.team) + job.job_id.encode(), db=ctx.tables.team_jobs)


def _is_name_taken(ctx: ApplyContext, job: Job) -> bool:
    return ctx.transaction.get(pair_key(job.name, job.team), db=ctx.tables.job_names) is not None
