"""Read the runs of a job's ticks in order of time. A tick whose run is no longer stored gives None.

The ticks of an `all_nodes` job are followed on one node, so their runs are that node's node runs.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile

from statemachine.model.records import Run, RunKind
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import node_run_id, row_prefix, row_run_id, tick_row_key


def pinned_node(run: Run) -> str | None:
    """Return the node of a node run, or None for a run that any node may take."""
    return run.node if run.kind is RunKind.NODE else None


def runs_after(ctx: ApplyContext, run: Run) -> Iterator[Run | None]:
    """Yield the runs of the ticks after that of `run`, oldest first."""
    prefix = row_prefix(run.job_id, scheduled=True)
    start = tick_row_key(run.job_id, run.due_ms + 1)
    for key, _ in ctx.transaction.rows(prefix, start, db=ctx.tables.job_runs):
        yield _run_at(ctx, run.job_id, key, pinned_node(run))


def runs_between(ctx: ApplyContext, job_id: str, node: str | None, from_ms: int, until_ms: int) -> Iterator[Run | None]:
    """Yield the runs of the ticks from `from_ms` to `until_ms`, both inclusive, newest first."""
    prefix = row_prefix(job_id, scheduled=True)
    end = tick_row_key(job_id, max(until_ms + 1, 0))
    keys = (key for key, _ in ctx.transaction.rows_before(prefix, end, db=ctx.tables.job_runs))
    for key in takewhile(tick_row_key(job_id, from_ms).__le__, keys):
        yield _run_at(ctx, job_id, key, node)


def _run_at(ctx: ApplyContext, job_id: str, key: bytes, node: str | None) -> Run | None:
    run_id = row_run_id(job_id, key)
    return ctx.run(run_id if node is None else node_run_id(run_id, node))
