"""Decide what a change of its job makes of a waiting run. See "Job changes" in DESIGN.md."""

from statemachine.model.records import Job, Run, RunKind, RunState, SkipReason
from statemachine.model.transitions import Transition
from statemachine.runs.adoption import adopt
from statemachine.runs.lifecycle import (
    is_held,
    requeue,
    skip,
)
from statemachine.runs.node_runs import node_matches
from statemachine.runs.ticks.creation import archived_after, definition_at, rearm, scheduled_run
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import (
    is_tick,
)
from statemachine.store.schedule_cursor import notify_bucket_owner


def is_superseded(ctx: ApplyContext, run: Run) -> bool:
    """Return whether the run's job was changed or deleted, so that the run must not start as it is."""
    job = ctx.job(run.job_id)
    return job is None or job.version != run.job_version


def supersede(ctx: ApplyContext, run: Run) -> bool:
    """Move a waiting or withdrawn run to its job's version, or skip it. Return whether it has kept its place."""
    job = ctx.job(run.job_id)
    if job is None or has_moved(ctx, job, run) or not _has_node(ctx, job, run):
        skip(ctx, run, SkipReason.SUPERSEDED.value)
    elif run.withdrawal is None or run.retries:
        if is_held(run):
            requeue(ctx, run, Transition.WITHDRAW)
        return adopt(ctx, job, ctx.listed_run(run.run_id))
    elif (release_ms := run.withdrawal.refired_ms) is None:
        skip(ctx, run, run.withdrawal.reason.value)
    else:
        fresh = scheduled_run(ctx, job, run.run_id, run.due_ms, release_ms, catch_up=run.catch_up)
        adopt(ctx, job, rearm(ctx, run, fresh))
        notify_bucket_owner(ctx, run.job_id, release_ms)
    return False


def has_moved(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether the run was the work of a one-off job, and an edit gave that job another time.

    An edit to a schedule keeps the run. It stays even if the job becomes a one-off again before the run's retry.
    """
    if job.run_at_ms in (None, run.due_ms) or not is_tick(run):
        return False
    before = definition_at(ctx, job.job_id, run.job_version)
    if before is None:
        return run.state is RunState.DEAD
    return before.run_at_ms == run.due_ms and _next_run_at_ms(ctx, job, before) is not None


def _next_run_at_ms(ctx: ApplyContext, job: Job, before: Job) -> int | None:
    """Return the `run_at` that replaced the one of an earlier version, or None if a schedule did."""
    times_ms = (one.run_at_ms for one in archived_after(ctx, before))
    return next((at_ms for at_ms in times_ms if at_ms != before.run_at_ms), job.run_at_ms)


def _has_node(ctx: ApplyContext, job: Job, run: Run) -> bool:
    return run.kind is not RunKind.NODE or node_matches(ctx, str(run.node), job.team, job.run_on, job.target_type)
