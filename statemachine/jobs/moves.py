"""Give a one-off job a new time. See "Keys" in DESIGN.md."""

from typing import Any

from statemachine.jobs.completed import remember_time
from statemachine.model.records import WAITING_STATES, Job, Run, RunState
from statemachine.runs.supersede import has_moved, supersede
from statemachine.runs.ticks.creation import has_earlier_run
from statemachine.store.apply_context import ApplyContext
from statemachine.store.job_health import read_stats
from statemachine.store.keys import run_id_of

_HELD = (RunState.CLAIMED, RunState.RUNNING)


def _run_of(ctx: ApplyContext, job: Job) -> Run | None:
    return None if job.run_at_ms is None else ctx.run(run_id_of(job.job_id, job.run_at_ms))


def may_have_started(ctx: ApplyContext, job: Job) -> bool:
    """Return whether it is too late to move a one-off job. A claim counts, because only its holder knows."""
    if (run := _run_of(ctx, job)) is None:  # It was archived, or never fired.
        last_success_id = read_stats(ctx.transaction, ctx.tables, job.job_id).last_success_run_id
        return last_success_id == run_id_of(job.job_id, job.run_at_ms or 0)
    return run.state in (*_HELD, RunState.SUCCEEDED)


def succession(ctx: ApplyContext, before: Job, job: Job) -> dict[str, Any]:
    """Return the fields in which the next version of a job records what its run takes over from earlier ones."""
    if job.run_at_ms == before.run_at_ms:
        return {"inherited_ms": before.inherited_ms, "earlier_run_id": before.earlier_run_id}
    if job.run_at_ms is None or before.run_at_ms is None:
        return {"inherited_ms": None, "earlier_run_id": None}
    run = _run_of(ctx, before)
    return {"inherited_ms": _place_ms(ctx, before, run), "earlier_run_id": _held_run_id(ctx, before, run)}


def _place_ms(ctx: ApplyContext, before: Job, run: Run | None) -> int | None:
    """Return the place in line of the old time. One that is not due yet can only pass on what it has inherited."""
    assert before.run_at_ms is not None
    if run is not None and run.state is RunState.QUEUED and run.place_ms <= ctx.now_ms:
        return run.place_ms
    has_had_its_turn = may_have_started(ctx, before) or (run is not None and bool(run.attempts))
    if has_had_its_turn:
        return None
    return before.inherited_ms or (before.run_at_ms if before.run_at_ms <= ctx.now_ms else None)


def _held_run_id(ctx: ApplyContext, before: Job, run: Run | None) -> str | None:
    if run is not None and run.state in _HELD:
        return run.run_id
    return before.earlier_run_id if has_earlier_run(ctx, before) else None


def leave_old_time(ctx: ApplyContext, before: Job, job: Job) -> None:
    """End the waiting run of a one-off's old time, or remember that this time has run."""
    if before.run_at_ms in (None, job.run_at_ms):
        return
    run = _run_of(ctx, before)
    if run is not None and run.state in WAITING_STATES and has_moved(ctx, job, run):
        supersede(ctx, run)
    elif may_have_started(ctx, before) and (run is None or run.state is not RunState.CLAIMED):
        remember_time(ctx, before)
