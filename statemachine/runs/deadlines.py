"""Enforce start deadlines and run timeouts.

`start_by_ms` counts from the release and applies to unstarted runs. `end_by_ms` counts from the first claim. The next
one is indexed in `deadlines`, and the bucket owner proposes Deadline when it passes. Deadlines use the cluster clock,
so they pass late rather than early.
"""

from typing import Any

from statemachine.model.limits import TIME_MS_MAX
from statemachine.model.records import Job, Run, RunKind, SkipReason, WaitsFor
from statemachine.model.transitions import Transition
from statemachine.runs.cancel import RUN_TIMEOUT, stop
from statemachine.runs.destinations import give_up
from statemachine.runs.lifecycle import change, is_unstarted, skip
from statemachine.runs.locks import outage_grace_until_ms
from statemachine.store.apply_context import ApplyContext


def enforce(ctx: ApplyContext, run: Run) -> None:
    """End a run that has missed its start deadline or exceeded its run timeout."""
    if run.waits_for is WaitsFor.DESTINATION:
        give_up(ctx, run)
    elif missed_start_deadline(ctx, run):
        skip(ctx, run, SkipReason.DEADLINE.value)
    elif run.lease is not None and (ctx.clock_ms or 0) < (until_ms := outage_grace_until_ms(ctx, run, run.lease)):
        change(ctx, run, Transition.EXTEND, end_by_ms=until_ms)  # The target may have finished in time.
    else:
        stop(ctx, run, RUN_TIMEOUT)


def missed_start_deadline(ctx: ApplyContext, run: Run) -> bool:
    """Return whether an unstarted run is past its start deadline."""
    at_ms = run.start_by_ms
    return at_ms is not None and ctx.clock_ms is not None and at_ms <= ctx.clock_ms and is_unstarted(run)


def missed_start_deadline_at(ctx: ApplyContext, run: Run, at_ms: int) -> bool:
    """Return whether the start deadline has passed by the holder's clock, which is trusted unless it is skewed."""
    return (
        run.start_by_ms is not None
        and run.start_by_ms <= at_ms
        and not run.has_started
        and not ctx.is_clock_skewed(at_ms)
    )


def is_past_run_timeout(run: Run, at_ms: int) -> bool:
    """Return whether `at_ms` is at or past the run's timeout."""
    return run.end_by_ms is not None and at_ms >= run.end_by_ms


def start_by_ms(job: Job, release_ms: int) -> int | None:
    """Return the start deadline of a run released at `release_ms`, or None if the job has none."""
    return None if job.start_deadline_s is None else _after(release_ms, job.start_deadline_s)


def backfill_deadline_fields(ctx: ApplyContext, job: Job, run: Run) -> dict[str, Any]:
    """Return the fields that begin a backfill run's start deadline, once its overlap policy lets it start.

    Counting from its creation would drop the runs of a batch that wait for each other. A redrive has no deadline.
    """
    if run.retries or job.start_deadline_s is None:
        return {}
    if run.kind is not RunKind.BACKFILL and (run.kind is not RunKind.NODE or run.start_by_ms is not None):
        return {}  # Only the node runs of a backfill inherit no deadline.
    release_ms = max(run.release_ms, ctx.now_ms)
    return {"release_ms": release_ms, "start_by_ms": start_by_ms(job, release_ms)}


def end_by_ms(ctx: ApplyContext, job: Job | None, run: Run) -> int | None:
    """Return the deadline of a run that is being claimed. Its first claim sets it, never before its release."""
    if run.end_by_ms is not None or job is None or job.version != run.job_version or job.run_timeout_s is None:
        return run.end_by_ms
    return _after(max(run.release_ms, ctx.now_ms), job.run_timeout_s)


def has_whole_timeout(job: Job, run: Run) -> bool:
    """Return whether a claimed run's timeout began with this claim, as it does for the first attempt of a redrive."""
    return run.end_by_ms == _after(max(run.release_ms, run.claimed_ms or 0), job.run_timeout_s or 0)


def _after(time_ms: int, seconds: float) -> int:
    return min(time_ms + round(seconds * 1000), TIME_MS_MAX)
