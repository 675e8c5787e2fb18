"""The value of `${run:previous_success_due_at}`, kept only for the jobs that use it.

A run covers the time from its `previous_success_ms` to its due time. A job's *mark* is the time up to which its
successful runs have covered everything. Each node of an `all_nodes` job has its own. A run starts from the mark, so any
success can raise it without leaving a gap, and a mark that is missing or old only repeats work.
"""

from itertools import chain, islice

from statemachine.model.limits import CLOCK_SKEW_MAX_MS
from statemachine.model.records import Run, RunKind
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import U64, is_backfill_id, node_scopes_prefix, overlap_scope, parent_id_of
from statemachine.store.tables import Tables

MARKS_CHECKED = 2
"""Marks that are checked for a forgotten node whenever one is added. With two, they are removed faster than added."""


def previous_success_ms(ctx: ApplyContext, run: Run) -> int:
    """Return the value for a run that is being claimed: the mark, but at most its due time, or 0 without a mark.

    A run that had an attempt keeps its value, because its target may use the run id to recognize a repeated request. A
    backfill run got its value when it was created.
    """
    if is_backfill_id(run.run_id) or (run.attempts and run.previous_success_ms is not None):
        return run.previous_success_ms or 0
    return min(_mark_ms(ctx, run), run.due_ms)


def record_success(ctx: ApplyContext, run: Run) -> None:
    """Raise the mark to the run's due time, unless the run is a backfill or has its own args, as a trial run may."""
    job = ctx.job(run.job_id)
    origin = ctx.run(parent_id_of(run.run_id)) if run.kind is RunKind.NODE else run
    is_regular = origin is not None and origin.args is None and origin.kind is not RunKind.BACKFILL
    if job is None or not job.uses_previous_success or not is_regular:
        return
    mark_ms, node = _mark_ms(ctx, run), str(run.node) if run.kind is RunKind.NODE else ""
    if node and not mark_ms:
        _forget_departed_nodes(ctx, run)
    value = U64.pack(max(mark_ms, run.due_ms)) + node.encode()
    ctx.transaction.put(overlap_scope(run).encode(), value, db=ctx.tables.success_marks)


def start_mark(ctx: ApplyContext, job_id: str, mark_ms: int) -> None:
    """Give a new job the mark that it had reached elsewhere."""
    ctx.transaction.put(job_id.encode(), U64.pack(mark_ms), db=ctx.tables.success_marks)


def read_mark_ms(transaction: Transaction, tables: Tables, scope: str) -> int | None:
    """Return the mark of a job or of one of its nodes."""
    value = transaction.get(scope.encode(), db=tables.success_marks)
    mark_ms: int | None = None if value is None else U64.unpack_from(value)[0]
    return mark_ms


def forget_successes(ctx: ApplyContext, job_id: str) -> None:
    """Delete the marks of a job that was deleted or no longer uses them."""
    marks = ctx.tables.success_marks
    for key in [job_id.encode(), *(key for key, _ in ctx.transaction.rows(node_scopes_prefix(job_id), db=marks))]:
        ctx.transaction.delete(key, db=marks)


def _mark_ms(ctx: ApplyContext, run: Run) -> int:
    """Return the mark, or 0. A mark in the future comes from a wrong clock, and covers data that did not exist yet."""
    mark_ms = read_mark_ms(ctx.transaction, ctx.tables, overlap_scope(run)) or 0
    return mark_ms if mark_ms <= ctx.now_ms + CLOCK_SKEW_MAX_MS else 0


def _forget_departed_nodes(ctx: ApplyContext, run: Run) -> None:
    """Check the marks after that of the run's node. Their order is random, so this samples all of the job's marks."""
    prefix, marks = node_scopes_prefix(run.job_id), ctx.tables.success_marks
    following = ctx.transaction.rows(prefix, overlap_scope(run).encode(), db=marks)
    for key, value in list(islice(chain(following, ctx.transaction.rows(prefix, db=marks)), MARKS_CHECKED)):
        if ctx.node(value[U64.size :].decode()) is None:
            ctx.transaction.delete(key, db=marks)
