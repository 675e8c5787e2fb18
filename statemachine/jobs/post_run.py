"""Post-run actions: pause a job that keeps failing, delete one that has completed, and end a dismissed failure.

They run during the rollup, a second or two after a run ends. The completion check also runs when a backfill ends, when
a change leaves a job without further ticks, and when the last run of a group leaves the dead list.
"""

from msgspec.structs import replace

from statemachine.dead.index import groups_prefix
from statemachine.jobs.completed import record_completion
from statemachine.jobs.delete import remove_idle_job
from statemachine.jobs.pause import pause
from statemachine.model.health import AUTOMATIC_PAUSE
from statemachine.model.records import Job, JobStats
from statemachine.runs.ticks.creation import definition_at
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import job_backfill_key
from statemachine.store.schedule_cursor import first_unrecorded, next_tick, request_completion_check
from statemachine.store.unfinished import is_idle
lazy from statemachine.upgrade.version_7 import run_scans


def run_post_run_actions(ctx: ApplyContext, job: Job, stats: JobStats) -> JobStats:
    """Apply `after_completion` and `pause_on_failure` to a live job, and return its updated statistics."""
    if stats.consecutive_failures and stats.failed_attempts and _is_dismissed(ctx, job):
        stats = replace(stats, failed_attempts=0)
    if maybe_remove(ctx, job):
        # A job that is kept for its dead runs has nothing left to pause, and a pause would keep it for ever.
        is_kept = ctx.job(job.job_id) is not None and job.pause_on_failure is not None
        return replace(stats, failures_answered=stats.consecutive_failures) if is_kept else stats
    return stats if job.pause_on_failure is None else _maybe_pause(ctx, job, job.pause_on_failure, stats)


def maybe_remove(ctx: ApplyContext, job: Job) -> bool:
    """Delete the job if it has completed and asks for auto-delete. Return whether both are true.

    Such a job is kept while it has runs in the dead list, because a redrive needs it.
    """
    if job.after_completion != "delete" or not _has_ended(ctx, job):
        return False
    if ctx.version < 8:
        return run_scans.remove_if_finished(ctx, job)
    if not _has_finished_all_runs(ctx, job):
        return False
    if not _has_listed_runs(ctx, job):
        record_completion(ctx, job)
        remove_idle_job(ctx, job, is_completed=True)
    return True


def _is_dismissed(ctx: ApplyContext, job: Job) -> bool:
    """Return whether the job has finished and left the dead list, so that no success will end its failure."""
    if _has_listed_runs(ctx, job) or first_unrecorded(ctx.transaction, ctx.tables, job) is not None:
        return False
    return not _is_backfilled(ctx, job) and _has_finished_all_runs(ctx, job)


def _has_listed_runs(ctx: ApplyContext, job: Job) -> bool:
    return ctx.transaction.has_prefix(groups_prefix(job.team, job.job_id), db=ctx.tables.dead_groups)


def _maybe_pause(ctx: ApplyContext, job: Job, failures_max: int, stats: JobStats) -> JobStats:
    """Pause the job after `failures_max` consecutive dead runs.

    The count restarts after a resume, and runs that die during a pause do not count.
    """
    if job.paused_ms is None:
        if stats.consecutive_failures - stats.failures_answered < failures_max:
            return stats
        if not _is_repaired(ctx, job, stats):
            pause(ctx, job, f"{AUTOMATIC_PAUSE} {stats.consecutive_failures} dead runs in a row")
    return replace(stats, failures_answered=stats.consecutive_failures)


def _is_repaired(ctx: ApplyContext, job: Job, stats: JobStats) -> bool:
    """Return whether the job's target or args were edited after the last attempt of its last dead run began."""
    run = ctx.run(str(stats.last_failure_run_id))
    failed = None if run is None else definition_at(ctx, job.job_id, run.job_version)
    return failed is not None and (failed.whole("target"), failed.args) != (job.whole("target"), job.args)


def _has_ended(ctx: ApplyContext, job: Job) -> bool:
    """Return whether the job has no future tick and no running backfill.

    A paused job has not ended, because a resume may still run the ticks that the pause skipped.
    """
    if job.paused_ms is not None or job.quarantine is not None:
        return False
    return next_tick(ctx.transaction, ctx.tables, job) is None and not _is_backfilled(ctx, job)


def _has_finished_all_runs(ctx: ApplyContext, job: Job) -> bool:
    if ctx.version < 8:
        return run_scans.has_finished_newest_runs(ctx, job)
    if (answer := is_idle(ctx, job)) is None:
        request_completion_check(ctx, job.job_id)
    return bool(answer)


def _is_backfilled(ctx: ApplyContext, job: Job) -> bool:
    """Return whether the job has a running backfill."""
    prefix = job_backfill_key(job.job_id, "")
    if not ctx.transaction.has_prefix(prefix, db=ctx.tables.job_backfills):
        return False
    active = ctx.transaction.cursor(db=ctx.tables.active_backfills)
    return any(ctx.transaction.get(prefix + key, db=ctx.tables.job_backfills) is not None for key, _ in active)
