"""Replace a job with its next version. See "Job changes" in DESIGN.md."""

from typing import Any

import msgspec

from statemachine.jobs.calendars import add_calendar_refs, remove_calendar_refs
from statemachine.jobs.indexes import index_jobs, job_id_by_name, unindex_job
from statemachine.jobs.moves import leave_old_time, may_have_started, succession
from statemachine.jobs.skips import record_moved_tick, revisits_skipped_range
from statemachine.jobs.versions import archive, store_idempotency_key
from statemachine.model.limits import CLOCK_SKEW_MAX_MS, TIME_MS_MAX
from statemachine.model.records import (
    PAUSE_FIELDS,
    Job,
    has_concurrency_limit,
    has_same_timeline,
    is_same_definition,
    is_same_for_runs,
)
from statemachine.protocol.commands import JobReply, PutJob
from statemachine.protocol.events import JobUpdated
from statemachine.runs.finished_queue import maybe_request_completion_check
from statemachine.runs.max_runs import delete_budget
from statemachine.runs.scopes import has_active_runs
from statemachine.runs.ticks.withdrawals import withdraw_for_edit
from statemachine.store.apply_context import EVERY_NODE, ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.schedule_cursor import (
    clear_next_due,
    first_unrecorded,
    notify_bucket_owner,
    set_next_due,
)
from statemachine.store.shelves import first_shelf
from statemachine.store.tables import Tables
from statemachine.store.walks import start_walk
from statemachine.successes import forget_successes
lazy from statemachine.upgrade.version_7 import run_scans


def update_rejection(ctx: ApplyContext, command: PutJob) -> JobReply | None:
    """Return why the command cannot replace the job as it is now, or None."""
    job = command.job
    before = ctx.job(job.job_id)
    if before is None:
        return JobReply(code="unknown_job")
    if before.version != command.expected_version:
        return JobReply(code="version_conflict", job_id=job.job_id, version=before.version)
    if before.team != job.team:
        return JobReply(code="malformed", detail="the team of a job cannot be changed")
    if before.name != job.name and job_id_by_name(ctx.transaction, ctx.tables, job.team, job.name) is not None:
        return JobReply(code="name_taken")
    if _hides_active_runs(ctx.transaction, ctx.tables, before, job):
        return JobReply(code="runs_active")
    if command.unless_started and may_have_started(ctx, before):
        return JobReply(code="already_started")
    if not _is_accounted_for(ctx, before, command) or revisits_skipped_range(ctx, before, job.first_due_ms):
        return JobReply(code="not_due", job_id=job.job_id, version=before.version)
    if (job.moves or before.moves) and _may_repeat_tick(ctx, before, job):
        return JobReply(code="not_due", job_id=job.job_id, version=before.version)
    return None


def _may_repeat_tick(ctx: ApplyContext, before: Job, job: Job) -> bool:
    """Return whether an edit of moved ticks decides again on a tick whose run may start before it is withdrawn.

    Any other edit gives such a tick the same run. This one may give it another time, at which it would run again.
    """
    if has_same_timeline(job, before):
        return False
    edit_ms = max(job.updated_ms, job.ticks_after_ms)
    fired_ms = next((due_ms for due_ms, _, _ in ctx.rows(job.job_id).ticks_after(edit_ms)), TIME_MS_MAX)
    return fired_ms <= ctx.now_ms + CLOCK_SKEW_MAX_MS


def _hides_active_runs(transaction: Transaction, tables: Tables, before: Job, job: Job) -> bool:
    """Return whether new runs would not see the active ones, because overlap is checked per job or per node."""
    is_rescoped = before.all_nodes != job.all_nodes and has_concurrency_limit(job)
    return is_rescoped and has_active_runs(transaction, tables, job.job_id)


def _is_accounted_for(ctx: ApplyContext, before: Job, command: PutJob) -> bool:
    """Return whether the update keeps the job's first unfired tick, if its time has come.

    The proposer read the cursor earlier, and a refund of `max_runs` may have moved it back since.
    """
    tick_ms = first_unrecorded(ctx.transaction, ctx.tables, before)
    if tick_ms is None or tick_ms >= command.now_ms or _moves_tick(before, command.job, tick_ms):
        return True
    return command.job.first_due_ms is not None and command.job.first_due_ms <= tick_ms


def _moves_tick(before: Job, job: Job, tick_ms: int) -> bool:
    """Return whether the tick is a one-off job's time, and the edit gives it another."""
    return tick_ms == before.run_at_ms and job.run_at_ms not in (None, tick_ms)


def update_job(ctx: ApplyContext, command: PutJob) -> JobReply:
    """Replace a job. The caller has checked `update_rejection`."""
    before = _stop_firing(ctx, command.job)
    job = _next_version(ctx, command.job, before)
    _forget_unused_state(ctx, job, before)
    _store(ctx, job, before)
    if shelf := first_shelf(command):
        ctx.rows(job.job_id).move_to(shelf)
    next_ms = _start_firing(ctx, job)
    _adapt_runs(ctx, job, before)
    store_idempotency_key(ctx, job, command)
    ctx.emit(EVERY_NODE, JobUpdated(job_id=job.job_id, version=job.version))
    return JobReply(job_id=job.job_id, version=job.version, next_ms=next_ms)


def _stop_firing(ctx: ApplyContext, job: Job) -> Job:
    """Stop firing the version that `job` replaces, take back what it has fired ahead, and return it."""
    if not has_same_timeline(job, ctx.listed_job(job.job_id)):
        withdraw_for_edit(ctx, job)
    before = ctx.listed_job(job.job_id)  # A refund of `max_runs` may have changed it.
    tick_ms = first_unrecorded(ctx.transaction, ctx.tables, before)
    clear_next_due(ctx, before)
    old_ms = before.run_at_ms or 0
    was_unfired = tick_ms is not None and tick_ms <= old_ms <= job.updated_ms
    if was_unfired and _moves_tick(before, job, old_ms):
        record_moved_tick(ctx, before, old_ms)
    return before


def _next_version(ctx: ApplyContext, job: Job, before: Job) -> Job:
    """Return the proposed job with the fields that only the state machine sets."""
    is_described = is_same_for_runs(job, before) and not is_same_definition(job, before)
    kept = {name: getattr(before, name) for name in PAUSE_FIELDS} | succession(ctx, before, job)
    return msgspec.structs.replace(job, change="describe" if is_described else "edit", updated_by=ctx.caller, **kept)


def _forget_unused_state(ctx: ApplyContext, job: Job, before: Job) -> None:
    if job.max_runs is None:
        delete_budget(ctx, before)
    if before.uses_previous_success and not job.uses_previous_success:
        forget_successes(ctx, job.job_id)


def _store(ctx: ApplyContext, job: Job, before: Job) -> None:
    remove_calendar_refs(ctx, before)
    unindex_job(ctx, before)
    archive(ctx, before)
    ctx.put_job(job)
    index_jobs(ctx, [job])
    add_calendar_refs(ctx, job)


def _start_firing(ctx: ApplyContext, job: Job) -> int | None:
    """Schedule the job's next tick and return it, unless the job has none or is paused."""
    maybe_request_completion_check(ctx, job)
    if job.first_due_ms is None or job.paused_ms is not None:
        return None
    set_next_due(ctx, job, job.first_due_ms)
    notify_bucket_owner(ctx, job.job_id, job.first_due_ms)
    return job.first_due_ms


def _adapt_runs(ctx: ApplyContext, job: Job, before: Job) -> None:
    """Start the walk over the job's unfinished runs, with the duties that follow from the edit."""
    leave_old_time(ctx, before, job)
    if ctx.version < 8:
        run_scans.adapt_runs(ctx, job, before)
        return
    duties: dict[str, Any] = {}
    if has_concurrency_limit(job) and not has_concurrency_limit(before):
        duties["counts_active"] = True
    if job.group != before.group:
        duties["group"] = job.group
    if (job.whole("target"), job.run_on) != (before.whole("target"), before.run_on):
        duties["retarget_version"] = job.version
    start_walk(ctx, job, **duties)
