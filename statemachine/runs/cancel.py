"""Ending a run that is not over: because somebody cancelled it, another takes its place, or it took too long.

What nobody holds ends at once. What a session holds is marked (`Run.stop`), its holder is told and kills the attempt;
whatever comes next for that claim (a result, a withdrawal, the end of the session) ends the run as the mark says, and
never tries it again (I8). The mark stands in `stops`, too, where the holder finds it if the event was lost.
"""

from __future__ import annotations

from typing import Any

import msgspec

from statemachine.model.records import FINAL_STATES, Attempt, AttemptOutcome, Run, RunState
from statemachine.model.transitions import Move
from statemachine.protocol.commands import CancelRun, PlainReply, Reply
from statemachine.protocol.events import StopRequested
from statemachine.runs.lifecycle import change, claim_key, is_held, with_attempt
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import U64

CANCELLED = "cancelled"
RUN_TIMEOUT = "run_timeout"


def cancel_run(ctx: ApplyContext, command: CancelRun) -> Reply:
    """End a run because somebody wishes so; a repeat changes nothing."""
    run = ctx.run(command.run_id)
    if run is None:
        return PlainReply(code="unknown_run")
    if run.state in FINAL_STATES:
        code = "ok" if run.state is RunState.CANCELLED else "illegal_state"
        return PlainReply(code=code, detail=run.state.value)
    stop(ctx, run, CANCELLED if command.reason is None else f"{CANCELLED}: {command.reason}")
    return PlainReply()


def stop(ctx: ApplyContext, run: Run, why: str) -> None:
    """End a run that is not final, now or as soon as its holder lets go of it. A cancel outranks what was to end it
    before: it was promised to somebody."""
    if not is_held(run):
        stopped = msgspec.structs.replace(run, stop=why)
        end_stopped(ctx, stopped, is_under_way=run.lease is not None, finished_ms=ctx.now_ms)
        return
    assert run.node is not None
    if run.stop is None:
        ctx.transaction.put(claim_key(run), U64.pack(run.token), db=ctx.tables.stops)
    if run.stop is None or _is_cancel(why) > _is_cancel(run.stop):
        ctx.put_run(msgspec.structs.replace(run, stop=why))
    ctx.emit(run.node, StopRequested(run_id=run.run_id, token=run.token))


def end_stopped(ctx: ApplyContext, run: Run, *, is_under_way: bool = False, **fields: Any) -> Run:
    """End a run as its mark says, and with it the attempt that its target has under way. One that it waited for was
    none: a redrive begins with its number."""
    move = Move.EXHAUST if run.stop == RUN_TIMEOUT else Move.CANCEL
    attempts = fields.pop("attempts", run.attempts)
    if is_under_way:
        attempts = with_attempt(run, _attempt_under_way(ctx, run, fields.get("started_ms", run.started_ms)))
    attempt = attempts[-1].attempt if attempts else run.attempt
    fields |= {"attempts": attempts, "attempt": attempt}
    return change(ctx, run, move, reason=run.stop, stop=None, retry_at_ms=None, **fields)


def _attempt_under_way(ctx: ApplyContext, run: Run, started_ms: int | None) -> Attempt:
    """Nobody here can kill it; whatever it reports is fenced."""
    assert run.node is not None
    return Attempt(
        attempt=run.attempt,
        node=run.node,
        outcome=AttemptOutcome.CANCELLED,
        detail=run.stop,
        started_ms=started_ms,
        finished_ms=ctx.now_ms,
    )


def _is_cancel(why: str) -> bool:
    return why.partition(":")[0] == CANCELLED
