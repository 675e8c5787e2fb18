"""Abort the runs of quarantined jobs.

This bypasses the normal lifecycle code and tolerates missing index rows: either may have caused the quarantine.
"""

from msgspec.structs import replace

from statemachine.dead.changes import list_run
from statemachine.model.records import FINAL_STATES, RollupEntry, RollupKind, Run, RunKind, RunState
from statemachine.protocol.events import RunsChanged, StopRequested, change_of
from statemachine.runs.groups import index_turn
from statemachine.runs.lifecycle import count_detached, count_result, hold, rows_of
from statemachine.runs.max_runs import refund
from statemachine.runs.node_runs import count_node_run
from statemachine.store.apply_context import WATCHERS, ApplyContext
from statemachine.store.errors import best_effort
from statemachine.store.keys import dead_key
from statemachine.store.unfinished import note_ended

QUARANTINED = "quarantined"
"""Reply code of a rejected command, and the reason of an aborted run."""


def abort_run(ctx: ApplyContext, run_id: str) -> None:
    """End a run of a quarantined job as `dead` and free its slot. Missing and finished runs are ignored."""
    run = ctx.run(run_id)
    if run is None or run.state in FINAL_STATES:
        return
    with best_effort():  # Repair removes any remaining rows after the quarantine is released.
        _remove_index_rows(ctx, run)
    if run.budget_id is not None and not run.attempts and run.state not in (RunState.CLAIMED, RunState.RUNNING):
        with best_effort():
            refund(ctx, run)
        run = replace(run, budget_id=None)
    dead = replace(
        run,
        state=RunState.DEAD,
        reason=QUARANTINED,
        finished_ms=ctx.now_ms,
        retry_at_ms=None,
        lease=None,
        attempt_lease=None,
        stop=None,
        displaced_by=None,
        waits_for=False,
        turn=None,
        destination_wait=None,
    )
    with best_effort():
        dead = list_run(ctx, dead)
    ctx.put_run(dead)
    if run.kind is RunKind.NODE:
        with best_effort():
            count_node_run(ctx, run, dead)
    with best_effort():
        ctx.emit(WATCHERS, RunsChanged(changes=(change_of(dead),)))
    kind: RollupKind = "node_ended" if run.kind is RunKind.NODE else "ended"
    ctx.add_rollup_entry(RollupEntry(run_id=run_id, kind=kind, state=dead.state, at_ms=ctx.now_ms, reason=QUARANTINED))
    ctx.transaction.put(dead_key(run.team, run_id), b"", db=ctx.tables.dead_runs)
    count_result(ctx, dead)


def _remove_index_rows(ctx: ApplyContext, run: Run) -> None:
    note_ended(ctx, run)
    if run.turn is not None:
        index_turn(ctx, run, -1)
    if run.destination_wait is not None:
        ctx.destinations.index(run, -1)
    for table, key, _ in rows_of(run):
        if table == "waiting":
            ctx.waiting.discard(key)
        elif table == "task_queue":
            ctx.tasks.dequeue(run)
        else:
            ctx.transaction.delete(key, db=getattr(ctx.tables, table))
        if table == "claims" and run.node is not None:
            ctx.emit(run.node, StopRequested(run_id=run.run_id, token=run.token))
            hold(ctx, run, -1)
        elif table == "timers":
            count_detached(ctx, run, -1)
