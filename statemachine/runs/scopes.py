"""Read the active and the parked runs of a *scope*: a job or, with `all_nodes`, a job on one node."""

from collections.abc import Iterator
from itertools import islice, takewhile
from typing import Any, NamedTuple

from statemachine.model.limits import JOB_CONCURRENT_MAX, PARKED_MAX
from statemachine.runs.lifecycle import CATCHING_UP, RUN_ID_AT
from statemachine.runs.overlap_policy import Unfinished
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import AFTER_SEPARATOR, SEPARATOR, node_scopes_prefix, parked_prefix, scope_prefixes
from statemachine.store.tables import Tables
from statemachine.store.walks import is_counting

PARKED_SCAN_MAX = 2 * PARKED_MAX
"""The number of parked runs that one run may visit. An edit that adds a limit parks any number of waiting runs."""


class Blockers(NamedTuple):
    """The runs of a scope that may block another one."""

    counts: Unfinished
    active_keys: list[bytes]
    """The keys of the active runs in `active_by_job`, the earliest due first."""
    first_parked_id: str | None

    @property
    def active_ids(self) -> Iterator[str]:
        return map(RUN_ID_AT["active_by_job"], self.active_keys)

    @property
    def first_active_id(self) -> str | None:
        return next(self.active_ids, None)

    @property
    def first_id(self) -> str | None:
        return self.first_active_id or self.first_parked_id

    def without(self, key: bytes) -> Blockers:
        """Return the blockers without one active run."""
        counts = self.counts._replace(active=self.counts.active - 1)
        return self._replace(counts=counts, active_keys=[one for one in self.active_keys if one != key])


def read_blockers(ctx: ApplyContext, scope: str) -> Blockers:
    active = dict(_active_rows(ctx, scope))
    parked = dict(islice(_rows(ctx, ctx.tables.parked, parked_prefix(scope)), PARKED_SCAN_MAX))
    counts = Unfinished(
        active=len(active),
        parked=len(parked),
        is_catching_up=CATCHING_UP in active.values(),
        will_catch_up=CATCHING_UP in parked.values(),
        is_partial=is_being_counted(ctx, scope),
    )
    return Blockers(counts, list(active), next(map(RUN_ID_AT["parked"], parked), None))


def count_active(ctx: ApplyContext, scope: str) -> Unfinished:
    """Count only the active runs, which is enough to promote a parked one."""
    values = [value for _, value in _active_rows(ctx, scope)]
    return Unfinished(active=len(values), is_catching_up=CATCHING_UP in values, is_partial=is_being_counted(ctx, scope))


def is_being_counted(ctx: ApplyContext, scope: str) -> bool:
    """Return whether a walk may yet find further active runs in the scope."""
    return is_counting(ctx.transaction, ctx.tables, job_id_of_scope(scope))


def _active_rows(ctx: ApplyContext, scope: str) -> Iterator[tuple[bytes, bytes]]:
    """Yield enough active runs to exceed any limit. A job that gains a limit may have any number of retries."""
    rows = _rows(ctx, ctx.tables.active_by_job, parked_prefix(scope))
    return rows if ctx.version < 8 else islice(rows, 2 * JOB_CONCURRENT_MAX)


def active_ids(ctx: ApplyContext, scope: str) -> Iterator[str]:
    """Yield the ids of the scope's active runs, the earliest due first."""
    for key, _ in _rows(ctx, ctx.tables.active_by_job, parked_prefix(scope)):
        yield RUN_ID_AT["active_by_job"](key)


def parked_ids(ctx: ApplyContext, scope: str) -> Iterator[str]:
    """Yield the ids of the scope's parked runs in release order."""
    for key, _ in _rows(ctx, ctx.tables.parked, parked_prefix(scope)):
        yield RUN_ID_AT["parked"](key)


def is_backlog_full(ctx: ApplyContext, scope: str) -> bool:
    """Return whether the scope has PARKED_MAX parked runs."""
    return any(islice(_rows(ctx, ctx.tables.parked, parked_prefix(scope)), PARKED_MAX - 1, None))


def parked_keys_of_job(ctx: ApplyContext, job_id: str) -> Iterator[bytes]:
    """Yield the job's keys in `parked`, including those of its node runs."""
    for prefix in scope_prefixes(job_id):
        for key, _ in _rows(ctx, ctx.tables.parked, prefix):
            yield key


def has_active_runs(transaction: Transaction, tables: Tables, job_id: str) -> bool:
    """Return whether a run counts towards the job's concurrency limit in any scope, or a walk may find one."""
    if is_counting(transaction, tables, job_id):
        return True
    return any(transaction.has_prefix(prefix, db=tables.active_by_job) for prefix in scope_prefixes(job_id))


def node_scopes(ctx: ApplyContext, job_id: str) -> Iterator[str]:
    """Yield the scopes of the job's parked node runs, and of its ticks that wait for a resume."""
    start = prefix = node_scopes_prefix(job_id)
    while row := next(ctx.transaction.rows(prefix, start, db=ctx.tables.parked), None):
        scope = row[0].partition(SEPARATOR)[0]
        yield scope.decode()
        start = scope + AFTER_SEPARATOR


def job_id_of_scope(scope: str) -> str:
    return scope.partition("@")[0]


def _rows(ctx: ApplyContext, table: Any, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over a job's rows without running Python code per row: a job can have a thousand."""
    cursor = ctx.transaction.cursor(db=table)
    end: tuple[bytes, ...] = (prefix + b"\xff",)
    return takewhile(end.__gt__, cursor if cursor.set_range(prefix) and cursor.key() < end[0] else ())
