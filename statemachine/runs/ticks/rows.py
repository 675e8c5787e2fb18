"""Read the runs of a job's ticks in order of time. A tick whose run is no longer stored gives None.

The ticks of an `all_nodes` job are followed on one node, so their runs are that node's node runs.
"""

from collections.abc import Iterator

from statemachine.model.records import Run, RunKind
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import node_run_id


def pinned_node(run: Run) -> str | None:
    """Return the node of a node run, or None for a run that any node may take."""
    return run.node if run.kind is RunKind.NODE else None


def runs_after(ctx: ApplyContext, run: Run) -> Iterator[Run | None]:
    """Yield the runs of the ticks after that of `run`, oldest first."""
    for _, run_id, _ in ctx.rows(run.job_id).ticks_after(run.due_ms):
        yield _run_on(ctx, run_id, pinned_node(run))


def runs_between(ctx: ApplyContext, job_id: str, node: str | None, from_ms: int, until_ms: int) -> Iterator[Run | None]:
    """Yield the runs of the ticks from `from_ms` to `until_ms`, both inclusive, newest first."""
    for due_ms, run_id, _ in ctx.rows(job_id).ticks_until(until_ms):
        if due_ms < from_ms:
            return
        yield _run_on(ctx, run_id, node)


def _run_on(ctx: ApplyContext, run_id: str, node: str | None) -> Run | None:
    return ctx.run(run_id if node is None else node_run_id(run_id, node))
