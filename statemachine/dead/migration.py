"""Add the runs that died before cluster version 4 to the dead list. The leader reads them, also from the archive."""

from __future__ import annotations

from statemachine.dead.causes import dead_run_of
from statemachine.dead.changes import add, compact, dead_list, write_status
from statemachine.model.dead_list import DeadListStatus
from statemachine.model.records import RunState
from statemachine.protocol.commands import IndexDeadRuns, PlainReply
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import parse_run_id


def index_dead_runs(ctx: ApplyContext, command: IndexDeadRuns) -> PlainReply:
    """Add the next range of runs, except those that have been redriven since the proposer read them."""
    status = dead_list(ctx).status()
    if command.before_id != status.indexed_from or command.from_id >= command.before_id:
        return PlainReply(code="version_conflict")
    if not all(parse_run_id(run.run_id) for run in command.runs):
        return PlainReply(code="malformed", detail="a run id is not valid")
    for run in command.runs:
        stored = ctx.run(run.run_id)
        if stored is None:
            add(ctx, run)
            compact(ctx, run, with_next=True)
        elif stored.state is RunState.DEAD and stored.death is None:
            add(ctx, dead_run_of(stored))
    stamp = max([status.stamp, *(run.stamp for run in command.runs)])
    write_status(ctx, DeadListStatus(stamp=stamp, indexed_from=command.from_id))
    return PlainReply()
