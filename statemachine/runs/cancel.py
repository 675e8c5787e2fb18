"""Stop an unfinished run because it was cancelled, replaced or timed out.

A run that no session holds ends immediately, unless it has to keep a lock (locks.py).
A held run is marked (`Run.stop`) and its holder is asked to kill the
attempt. The next result, withdrawal or session expiry then ends the run with that reason, without a retry. The mark is
also indexed in `stops`, in case the holder misses the event. A running parent ends once its node runs have stopped.

A replacement or timeout does not override a final result from before it was due.
"""

from typing import Any

import msgspec

from statemachine.model.health import REPLACED
from statemachine.model.records import FINAL_STATES, Attempt, AttemptOutcome, Ending, Lease, Run, RunState
from statemachine.model.transitions import Transition
from statemachine.protocol.commands import CancelRun, PlainReply, Reply
from statemachine.protocol.events import StopRequested
from statemachine.runs.lifecycle import change, claim_key, is_held, reason_code, with_attempt
from statemachine.runs.locks import holds_lock, keep_lock
from statemachine.runs.node_runs import update_parent
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import U64, due_ms_of

CANCELLED = "cancelled"
RUN_TIMEOUT = "run_timeout"


def cancel_run(ctx: ApplyContext, command: CancelRun) -> Reply:
    """Cancel a run. Idempotent."""
    run = ctx.run(command.run_id)
    if run is None:
        return PlainReply(code="unknown_run")
    if run.state in FINAL_STATES:
        code = "ok" if run.state is RunState.CANCELLED else "illegal_state"
        return PlainReply(code=code, detail=run.state.value)
    stop(ctx, run, CANCELLED if command.reason is None else f"{CANCELLED}: {command.reason}")
    return PlainReply()


def stop_for(ctx: ApplyContext, run: Run, successor_id: str) -> None:
    """Stop a run that another one replaces."""
    stop(ctx, run, f"{REPLACED}: {successor_id}", displaced_by=successor_id)


def stop(ctx: ApplyContext, run: Run, reason: str, *, displaced_by: str | None = None) -> None:
    """End an unfinished run now, or when its holder releases it.

    A cancellation overrides an earlier stop reason, because the user has been told that the run is cancelled.
    """
    if run.fan_out is not None and run.state is RunState.RUNNING:
        if run.stop is None:
            update_parent(ctx, run, msgspec.structs.replace(run.fan_out, step="cancel", after=""), stop=reason)
        return
    if run.stop is not None and _is_cancel(reason) <= _is_cancel(run.stop):
        reason = run.stop
        displaced_by = run.displaced_by
    stopped = msgspec.structs.replace(run, stop=reason, displaced_by=displaced_by)
    if run.lease is not None:
        stop_detached(ctx, stopped, run.lease)
        return
    if not is_held(run):
        end_stopped(ctx, stopped, finished_ms=ctx.now_ms)
        return
    assert run.node is not None
    if run.stop is None:
        ctx.transaction.put(claim_key(run), U64.pack(run.token), db=ctx.tables.stops)
    if reason != run.stop:
        ctx.put_run(stopped)
    ctx.emit(run.node, StopRequested(run_id=run.run_id, token=run.token))


def stop_detached(ctx: ApplyContext, run: Run, lease: Lease) -> None:
    """Cancel the attempt of a stopped run whose target has `lease`. The target finds out from its next report."""
    ending = lease.ending or Ending(attempt=_cancelled_attempt(ctx, run))
    if lease.ending is not None or holds_lock(ctx, run):
        keep_lock(ctx, run, ending, lease)
    else:
        end_stopped(ctx, run, attempts=with_attempt(run, ending.attempt), finished_ms=ctx.now_ms)


def ended_before_stop(ctx: ApplyContext, run: Run, attempt: Attempt) -> bool:
    """Return whether the attempt had ended by itself before the run's replacement or timeout was due."""
    if attempt.outcome is AttemptOutcome.CANCELLED:
        return False
    return (attempt.finished_ms or 0) < (_stop_due_ms(ctx, run) or 0)


def _stop_due_ms(ctx: ApplyContext, run: Run) -> int | None:
    """Return when the run's replacement or timeout was due, or None for a cancellation."""
    if run.displaced_by is None:
        return run.end_by_ms if run.stop == RUN_TIMEOUT else None
    successor = ctx.run(run.displaced_by)  # It may have ended and been archived meanwhile.
    return due_ms_of(run.displaced_by) if successor is None else successor.first_release_ms


def end_stopped(ctx: ApplyContext, run: Run, **fields: Any) -> Run:
    """End a run with its stop reason.

    An attempt that never started is not counted, so a redrive reuses its number.
    """
    move = Transition.EXHAUST if run.stop == RUN_TIMEOUT else Transition.CANCEL
    attempts = fields.pop("attempts", run.attempts)
    attempt = attempts[-1].attempt if attempts else run.attempt
    fields |= {"attempts": attempts, "attempt": attempt}
    return change(ctx, run, move, reason=run.stop, stop=None, retry_at_ms=None, **fields)


def _cancelled_attempt(ctx: ApplyContext, run: Run) -> Attempt:
    assert run.node is not None
    return Attempt(
        attempt=run.attempt,
        node=run.node,
        outcome=AttemptOutcome.CANCELLED,
        detail=run.stop,
        started_ms=run.started_ms,
        finished_ms=ctx.now_ms,
    )


def _is_cancel(reason: str) -> bool:
    return reason_code(reason) == CANCELLED
