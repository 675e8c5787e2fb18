"""Make a job late if one of its own runs blocks its ticks for unusually long."""

from statemachine.model.health import WAITING, WAITING_DETAIL
from statemachine.model.records import Job, JobError, Run, RunKind, RunState, SkipReason
from statemachine.runs.scopes import active_ids
from statemachine.store.apply_context import ApplyContext
from statemachine.store.behind import is_behind
from statemachine.store.job_health import late_after_ms, mark_late, read_stats
from statemachine.store.keys import is_backfill_id, is_tick, overlap_scope, parse_run_id

USUAL_FACTOR = 2
"""A run may take this many times as long as the last successful one, so that routine overlaps are not reported."""


def note_parked(ctx: ApplyContext, job: Job, run: Run) -> None:
    """Check the blocker of a parked run again, because the job's next tick may be far away or never come."""
    blocker_id = next(active_ids(ctx, overlap_scope(run)), None)
    if blocker_id is not None and ctx.run(blocker_id) is not None:  # Repair removes a row that has no run.
        note_blocked(ctx, job, run, blocker_id)


def note_blocked(ctx: ApplyContext, job: Job, run: Run, blocker_id: str | None) -> None:
    """Make the job late if `run`, which was skipped or parked, is a tick and its blocker is overdue."""
    if blocker_id is None or not is_tick(run):
        return
    blocker = ctx.listed_run(blocker_id)
    if blocker.claimed_ms is None:
        # history/lateness.py reports any other waiting run, and a retry makes the job failing.
        waited_ms = ctx.now_ms - max(blocker.release_ms, blocker.created_ms)
        if is_backfill_id(blocker_id) and waited_ms >= late_after_ms(ctx, job):
            mark_late(ctx, job, JobError(run_id=blocker_id, at_ms=ctx.now_ms, reason=WAITING, detail=WAITING_DETAIL))
        return
    if blocker.state is RunState.CLAIMED and is_behind(ctx):
        return  # Its node has not reported a start, so it waits for the cluster.
    running_ms = ctx.now_ms - max(blocker.claimed_ms, blocker.release_ms)
    if running_ms >= late_after_ms(ctx, job) and running_ms > USUAL_FACTOR * _usual_ms(ctx, job):
        detail = "this run is taking unusually long, and blocks the next ticks"
        mark_late(
            ctx, job, JobError(run_id=blocker_id, at_ms=ctx.now_ms, reason=SkipReason.OVERLAP.value, detail=detail)
        )


def _usual_ms(ctx: ApplyContext, job: Job) -> int:
    """Return how long the job's last successful run took, or 0 if that is unknown."""
    stats = read_stats(ctx.transaction, ctx.tables, job.job_id)
    if stats.last_success_run_id is None or stats.last_success_ms is None:
        return 0
    if (run := ctx.run(stats.last_success_run_id)) is not None:
        return stats.last_success_ms - (run.started_ms or run.release_ms)
    key = parse_run_id(stats.last_success_run_id)  # The run was archived, but its id has its due time.
    return 0 if key is None or key.kind is RunKind.BACKFILL else stats.last_success_ms - key.due_ms
