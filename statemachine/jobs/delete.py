"""Delete jobs, on request or once they are complete."""

import msgspec

from statemachine.jobs.calendars import add_calendar_refs, remove_calendar_refs, unknown_calendar
from statemachine.jobs.completed import runs_used_before_deletion
from statemachine.jobs.groups import has_unknown_group
from statemachine.jobs.indexes import index_jobs, job_id_by_name, unindex_job
from statemachine.jobs.versions import archive
from statemachine.model.records import (
    Job,
)
from statemachine.protocol.commands import DeleteJob, JobReply
from statemachine.protocol.events import JobDeleted
from statemachine.recovery.quarantine import clear_quarantine
from statemachine.runs.max_runs import delete_budget, start_budget
from statemachine.store.apply_context import EVERY_NODE, ApplyContext
from statemachine.store.deleted_names import index_deleted, unindex_deleted
from statemachine.store.errors import best_effort
from statemachine.store.job_health import forget_health, index_health, read_health
from statemachine.store.schedule_cursor import (
    clear_next_due,
    first_unrecorded,
)
from statemachine.store.shelves import set_deleted
from statemachine.store.walks import queue_walk, start_walk
from statemachine.successes import forget_successes
lazy from statemachine.upgrade.version_7 import run_scans


def delete_rejection(ctx: ApplyContext, command: DeleteJob) -> JobReply | None:
    """Return the reply with which `delete_job` would reject the command, or None."""
    job = ctx.job(command.job_id)
    if job is None:
        return JobReply(code="unknown_job")
    if command.expected_version not in (None, job.version):
        return JobReply(code="version_conflict", job_id=job.job_id, version=job.version)
    return None


def delete_job(ctx: ApplyContext, command: DeleteJob) -> JobReply:
    """Delete a job. Its last version is archived for its run history."""
    if rejection := delete_rejection(ctx, command):
        return rejection
    job = ctx.job(command.job_id)
    assert job is not None
    remove_job(ctx, job, is_completed=False)
    if ctx.version < 8:
        run_scans.skip_timed_runs(ctx, job)
    elif job.quarantine is None:
        start_walk(ctx, job, group=None)
    else:
        queue_walk(ctx, job, group=None)  # Its runs may be damaged, which must not fail this command.
    return JobReply(job_id=job.job_id, version=job.version)


def remove_job(ctx: ApplyContext, job: Job, *, is_completed: bool) -> None:
    """Delete a live job, and supersede its parked runs."""
    next_ms = None
    if job.quarantine is None:
        next_ms = clear_next_due(ctx, job)
    else:
        with best_effort():  # The rows of a quarantined job may be damaged.
            next_ms = first_unrecorded(ctx.transaction, ctx.tables, job)
    if next_ms is not None:
        job = msgspec.structs.replace(job, stopped_ms=next_ms)
    remove_idle_job(ctx, job, is_completed=is_completed)
    ctx.freed.add(job.job_id)
    ctx.redefined.add(job.job_id)


def remove_idle_job(ctx: ApplyContext, job: Job, *, is_completed: bool) -> None:
    """Delete a live job that has no next tick and no unfinished run."""
    forget_health(ctx, job)
    if job.quarantine is not None:
        job = clear_quarantine(ctx, job)
    delete_budget(ctx, job)
    if job.uses_previous_success:
        forget_successes(ctx, job.job_id)
    remove_calendar_refs(ctx, job)
    unindex_job(ctx, job)
    ctx.drop_job(job.job_id)
    deleted = msgspec.structs.replace(job, deleted_ms=ctx.now_ms, is_completed=is_completed)
    archive(ctx, deleted)
    index_deleted(ctx.transaction, ctx.tables, deleted)
    ctx.count("jobs", -1)
    ctx.usage[job.team].jobs -= 1
    ctx.emit(EVERY_NODE, JobDeleted(job_id=job.job_id))


def restore_job(ctx: ApplyContext, job: Job) -> bool:
    """Undo `remove_job` for a job without a next tick. Return False if it has lost its name, group or a calendar."""
    is_taken = job_id_by_name(ctx.transaction, ctx.tables, job.team, job.name) is not None
    if (
        is_taken
        or unknown_calendar(ctx.transaction, ctx.tables, job)
        or has_unknown_group(ctx.transaction, ctx.tables, job)
    ):
        return False
    if job.max_runs is not None:
        start_budget(ctx, job, runs_used_before_deletion(ctx.transaction, ctx.tables, job))
    unindex_deleted(ctx.transaction, ctx.tables, job)
    set_deleted(ctx.transaction, ctx.tables, job.job_id, is_deleted=False)
    ctx.put_job(job := msgspec.structs.replace(job, deleted_ms=None, is_completed=False))
    index_jobs(ctx, [job])
    add_calendar_refs(ctx, job)
    index_health(ctx, [(job, "new", read_health(ctx.transaction, ctx.tables, job))])
    ctx.count("jobs")
    ctx.usage[job.team].jobs += 1
    return True
