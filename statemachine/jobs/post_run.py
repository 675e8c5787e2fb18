"""Post-run actions: pause a job that keeps failing, and delete one that has completed.

They run during the rollup, a second or two after a run ends. The completion check also runs when a backfill ends and
when a change leaves a job without further ticks.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.jobs.crud import remove_job
from statemachine.jobs.pause import pause
from statemachine.model.health import AUTOMATIC_PAUSE
from statemachine.model.limits import COMPLETED_SCAN_MAX
from statemachine.model.records import FINAL_STATES, Job, JobStats
from statemachine.runs.finished_queue import request_completion_check
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import job_backfill_key
from statemachine.store.schedule_cursor import is_over_budget, newest_runs, next_tick


def run_post_run_actions(ctx: ApplyContext, job: Job, stats: JobStats) -> JobStats:
    """Apply `after_completion` and `pause_on_failure` to a live job, and return its updated statistics."""
    if maybe_remove(ctx, job):
        return stats
    return stats if job.pause_on_failure is None else _maybe_pause(ctx, job, job.pause_on_failure, stats)


def maybe_remove(ctx: ApplyContext, job: Job) -> bool:
    """Delete the job if it has completed and asks for auto-delete. Return whether it was deleted."""
    if job.after_completion != "delete" or not _is_completed(ctx, job):
        return False
    remove_job(ctx, job)
    return True


def _maybe_pause(ctx: ApplyContext, job: Job, failures_max: int, stats: JobStats) -> JobStats:
    """Pause the job after `failures_max` consecutive dead runs.

    The count restarts after a resume, and runs that die during a pause do not count.
    """
    if job.paused_ms is None:
        if stats.consecutive_failures - stats.failures_answered < failures_max:
            return stats
        pause(ctx, job, f"{AUTOMATIC_PAUSE} {stats.consecutive_failures} dead runs in a row")
    return replace(stats, failures_answered=stats.consecutive_failures)


def _is_completed(ctx: ApplyContext, job: Job) -> bool:
    """Return whether the job has no future tick, no running backfill and no recent unfinished run.

    A paused job is never complete, because a resume may still run the ticks that the pause skipped.
    """
    if job.paused_ms is not None or job.quarantine is not None:
        return False
    if next_tick(ctx.transaction, ctx.tables, job) is not None or _is_backfilled(ctx, job):
        return False
    if is_over_budget(ctx, job.team):
        request_completion_check(ctx, job)
        return False
    return all(run.state in FINAL_STATES for run in newest_runs(ctx, job, COMPLETED_SCAN_MAX))


def _is_backfilled(ctx: ApplyContext, job: Job) -> bool:
    """Return whether the job has a running backfill."""
    prefix = job_backfill_key(job.job_id, "")
    if not ctx.transaction.has_prefix(prefix, db=ctx.tables.job_backfills):
        return False
    active = ctx.transaction.cursor(db=ctx.tables.active_backfills)
    return any(ctx.transaction.get(prefix + key, db=ctx.tables.job_backfills) is not None for key, _ in active)
