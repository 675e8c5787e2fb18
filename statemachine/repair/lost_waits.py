"""Work out what a run waits for if it does not say. A conversion cannot find the runs that are in no index."""

from msgspec.structs import replace

from statemachine.model.records import FINAL_STATES, Run, RunState, WaitsFor
from statemachine.runs.lanes import taker_of
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import is_tick

_WAITS_IN = {
    RunState.SCHEDULED: WaitsFor.TIME,
    RunState.RETRYING: WaitsFor.BACKOFF,
    RunState.CLAIMED: WaitsFor.HOLDER,
    RunState.RUNNING: WaitsFor.HOLDER,
}


def has_lost_wait(run: Run) -> bool:
    return run.state not in FINAL_STATES and not isinstance(run.waits_for, WaitsFor)


def with_inferred_wait(ctx: ApplyContext, run: Run) -> Run:
    """Return the run with `waits_for`. No destination counts it, so a refused run simply tries again."""
    run = replace(run, waits_for=_infer(ctx, run), destination_wait=None)
    return replace(run, reason=None) if run.parked else run


def _infer(ctx: ApplyContext, run: Run) -> WaitsFor:
    if run.fan_out is not None:
        return WaitsFor.NODE_RUNS
    if run.lease is not None:
        return WaitsFor.COMPLETION
    if run.state is not RunState.QUEUED:
        return _WAITS_IN[run.state]
    is_let_through = not run.waits_for
    if is_let_through:
        return taker_of(run.lane)  # The claim checks the limits of its group.
    job = ctx.job(run.job_id)
    is_paused = job is not None and job.paused_ms is not None
    return WaitsFor.RESUME if is_paused and is_tick(run) and not run.retries else WaitsFor.EARLIER_RUN
