"""Enforce `max_runs`: the number of a job's ticks that execute, counted from when the limit was set.

Fire reserves one unit of the job's budget for each run, so the limit cannot be exceeded. The schedule stops when the
budget is used up. A run that ends before its target can have worked on it refunds its unit, and the schedule continues
where it stopped. Manual runs and backfills are not counted.
"""

from collections.abc import Callable
from math import inf
from struct import Struct
from typing import NamedTuple

from msgspec.structs import replace

from statemachine.model.records import FINAL_STATES, AttemptOutcome, Job, Run, RunState
from statemachine.protocol.commands import FireItem, FireRun
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import run_id_of
from statemachine.store.schedule_cursor import notify_bucket_owner, set_next_due
from statemachine.store.tables import Tables

_BUDGET = Struct(">QQ")


class _Budget(NamedTuple):
    """A row of `run_counts`."""

    used: int
    """Number of runs that have executed, or are unfinished and may still execute."""
    budget_id: int
    """The job version that created this budget. It tells these runs from those counted under a since-removed limit."""


def fire_within_limit(
    ctx: ApplyContext, job: Job, item: FireItem, create_run: Callable[[ApplyContext, Job, FireRun], None]
) -> FireItem:
    """Call `create_run` for each tick that fits the budget. Return the item, cut off where the budget ends."""
    used, budget_id = _read(ctx, job.job_id) or _Budget(0, job.version)
    next_ms = item.next_ms
    steps = {tick.due_ms: tick for tick in item.runs}
    for due_ms in sorted([*steps, *(ticks.from_ms for ticks in item.skips)]):
        run_id = run_id_of(job.job_id, due_ms)
        before = ctx.run(run_id)
        is_reserved = before is not None and before.budget_id == budget_id
        limit = _limit_at(job, due_ms)
        if used - is_reserved >= limit:  # The schedule has ended, so not even a skip is recorded.
            next_ms = due_ms
            break
        if due_ms in steps:
            create_run(ctx, job, steps[due_ms])
            needs_unit = limit < inf and not is_reserved
            if needs_unit and _reserve(ctx, run_id, budget_id):
                used += 1
    _write(ctx, job.job_id, _Budget(used, budget_id))
    if next_ms is None or used < _limit_at(job, next_ms):
        return item
    ctx.put_job(replace(job, first_due_ms=None, stopped_ms=next_ms))
    runs = tuple([tick for tick in item.runs if tick.due_ms < next_ms])
    skips = tuple([ticks for ticks in item.skips if ticks.until_ms < next_ms])
    return replace(item, runs=runs, skips=skips, next_ms=None)


def _reserve(ctx: ApplyContext, run_id: str, budget_id: int) -> bool:
    """Count a tick's run against the budget, unless it has ended already. Return whether it counts."""
    run = ctx.run(run_id)
    if run is None or run.state in FINAL_STATES:
        return False
    ctx.put_run(replace(run, budget_id=budget_id))
    return True


def _limit_at(job: Job, due_ms: int) -> float:
    """Return the limit that the job's timeline has for a tick."""
    earlier = (one.max_runs for one in job.earlier_schedules or () if due_ms <= one.until_ms)
    return next(earlier, job.max_runs) or inf


def has_executed(before: Run | None, run: Run) -> bool:
    """Return whether the target may have worked on a run that has just finished. A wait for its destination is no work.

    Before a run's first retry, each of its earlier attempts was either lost or found the destination unavailable.
    """
    if before is None or run.fan_out is not None:
        return run.has_executed
    has_result = run.attempts != before.attempts or before.state is RunState.RETRYING or run.retries > 0
    was_lost = run.losses > 0 or any(attempt.outcome is AttemptOutcome.LOST for attempt in run.attempts)
    return run.has_executed and (has_result or was_lost)


def refund(ctx: ApplyContext, run: Run) -> None:
    """Stop counting a run that never executed against `max_runs`, and restart the schedule if the limit stopped it."""
    if (budget := _budget_of(ctx, run)) is None:
        return
    job = ctx.job(run.job_id)
    assert job is not None and job.max_runs is not None, "a budget is deleted with its limit"
    cursor_ms = tick_after_refund(ctx, job, run)
    _write(ctx, job.job_id, budget._replace(used=budget.used - 1))
    if cursor_ms is None:
        return
    ctx.put_job(replace(job, first_due_ms=cursor_ms, stopped_ms=None))
    if job.paused_ms is None and job.quarantine is None:
        set_next_due(ctx, job, cursor_ms)
        notify_bucket_owner(ctx, job.job_id, cursor_ms)


def tick_after_refund(ctx: ApplyContext, job: Job, run: Run) -> int | None:
    """Return the tick at which the run's refund would restart a stopped schedule, or None if it would not."""
    if job.stopped_ms is None or (budget := _budget_of(ctx, run)) is None:
        return None
    return job.stopped_ms if budget.used - 1 < _limit_at(job, job.stopped_ms) else None


def start_budget(ctx: ApplyContext, job: Job, used: int) -> None:
    """Count `used` ticks against the limit of a new job."""
    _write(ctx, job.job_id, _Budget(used, job.version))


def runs_used(transaction: Transaction, tables: Tables, job: Job) -> int:
    """Return the number of ticks that count against a live job's `max_runs`, or 0 if it has no limit."""
    value = None if job.max_runs is None else transaction.get(job.job_id.encode(), db=tables.run_counts)
    return 0 if value is None else _Budget(*_BUDGET.unpack(value)).used


def delete_budget(ctx: ApplyContext, job: Job) -> None:
    """Delete the job's budget when the job or its limit is removed."""
    if job.max_runs is not None:
        ctx.transaction.delete(job.job_id.encode(), db=ctx.tables.run_counts)


def _budget_of(ctx: ApplyContext, run: Run) -> _Budget | None:
    """Return the job's budget if the run counts against it."""
    budget = _read(ctx, run.job_id)
    return budget if budget is not None and budget.budget_id == run.budget_id else None


def _read(ctx: ApplyContext, job_id: str) -> _Budget | None:
    value = ctx.transaction.get(job_id.encode(), db=ctx.tables.run_counts)
    return None if value is None else _Budget(*_BUDGET.unpack(value))


def _write(ctx: ApplyContext, job_id: str, budget: _Budget) -> None:
    ctx.transaction.put(job_id.encode(), _BUDGET.pack(*budget), db=ctx.tables.run_counts)
