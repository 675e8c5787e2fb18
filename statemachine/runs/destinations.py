"""End the wait of a run for its destination: to try it, at its deadline, or by its misfire policy."""

from __future__ import annotations

from itertools import islice

from msgspec.structs import replace

from statemachine.misfires import is_outdated
from statemachine.model.limits import LATER_TICKS_SCAN_MAX
from statemachine.model.records import DESTINATION_MISFIRE, UNAVAILABLE, Job, Run
from statemachine.model.transitions import Transition
from statemachine.runs.groups import with_turn
from statemachine.runs.lanes import waiting_fields
from statemachine.runs.lifecycle import change, move_times, skip
from statemachine.store.apply_context import ApplyContext
from statemachine.store.destinations import destination_key, prefix_by_job


def release_waiting(ctx: ApplyContext, run: Run) -> None:
    """Queue a run that has waited for its destination, at its old place."""
    assert run.destination_wait is not None
    moved = replace(run, destination_wait=replace(run.destination_wait, released_ms=ctx.now_ms))
    move_times(ctx, run, with_turn(ctx, replace(moved, **waiting_fields(ctx, moved))))


def give_up(ctx: ApplyContext, run: Run) -> None:
    """End a run as dead, because its destination has not returned in time."""
    assert run.destination_wait is not None
    error = ctx.destinations[destination_key(run.team, run.destination_wait.name)].error
    attempt, detail = (run.attempts[-1].attempt, run.attempts[-1].detail) if run.attempts else (run.attempt, None)
    reason = f"{UNAVAILABLE}: {(run.destination_wait.failures and detail) or error}"
    change(ctx, run, Transition.EXHAUST, reason=reason, attempt=attempt, finished_ms=ctx.now_ms)


def skip_outdated_ticks(ctx: ApplyContext, job: Job, tick: Run) -> None:
    """Apply the misfire policy to the oldest few ticks that wait before `tick`, which is due."""
    prefix = prefix_by_job(tick)
    rows = ctx.transaction.rows(prefix, db=ctx.tables.destination_queue_by_job)
    for key, _ in list(islice(rows, LATER_TICKS_SCAN_MAX)):
        run = ctx.run(key[len(prefix) :].decode())
        if run is None or not run.waits_for_destination or not is_outdated(ctx, job, run):
            return
        skip(ctx, run, DESTINATION_MISFIRE)
