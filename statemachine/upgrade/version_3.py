"""Index the jobs and runs that cluster versions 1 to 3 stored.

Every cluster of release 0.4.0 started at version 1. That release indexed the earlier jobs and dead runs in the
background, and never indexed the other runs. Each index has a marker of its progress, so only the rest is read.
"""

from msgspec.structs import replace

from statemachine.dead import changes as dead_changes
from statemachine.dead.causes import dead_run_of, is_summary
from statemachine.dead.index import DeadListStatus, dead_run_ids
from statemachine.jobs.indexes import decode_indexed_fields, index_labels, team_name_key
from statemachine.model.records import Death, Run
from statemachine.protocol.codec import decode_job, decode_run, decoder_of, encode, encode_run
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.job_health import index_health, read_health
from statemachine.store.keys import name_key
from statemachine.store.run_filters import index_runs
from statemachine.store.tables import DEAD_LIST_KEY
from statemachine.upgrade.batches import batches
from statemachine.upgrade.old_tables import OldTables

INDEXED_UNTIL_KEY = b"indexed_until"
"""The ID up to which jobs are indexed by label and health. Without the row, none is."""
UNINDEXED_RUN_KEY = b"unindexed_run"
"""The ID after which runs are indexed by state and node. Without the row, none is."""
_AFTER_ALL_RUNS = "~"

_decode_dead_list = decoder_of(tuple[int, str])
"""The highest stamp, and the ID from which runs are in the dead list."""


def convert(old: OldTables, state: Transaction) -> None:
    ctx = ApplyContext(state, state.tables, "")
    _index_names(old, state)
    _index_labels_and_health(ctx)
    _index_runs(state)
    _list_dead_runs(ctx)


def _index_names(old: OldTables, state: Transaction) -> None:
    """Index the jobs that are still in `job_names`, the only index of version 1."""
    tables = state.tables
    for _, job_id in old.verified_rows("job_names"):
        job = decode_indexed_fields(state.get(job_id, db=tables.jobs))
        state.put(team_name_key(job.team, job.name), job_id, db=tables.team_names)
        state.put(name_key(job.name) + job.team.encode(), job_id, db=tables.names)
        if job.paused_ms is not None:
            state.put(job_id, b"", db=tables.paused_jobs)


def _index_labels_and_health(ctx: ApplyContext) -> None:
    state, tables = ctx.transaction, ctx.tables
    for rows in batches(state, tables.jobs, after=state.get(INDEXED_UNTIL_KEY, b"", db=tables.meta)):
        jobs = [decode_job(value) for _, value in rows]
        index_labels(ctx, jobs)
        index_health(ctx, [(job, "new", read_health(state, tables, job)) for job in jobs])
    ctx.health_counts.flush()
    state.delete(INDEXED_UNTIL_KEY, db=tables.meta)


def _index_runs(state: Transaction) -> None:
    last_id = state.get(UNINDEXED_RUN_KEY, _AFTER_ALL_RUNS.encode(), db=state.tables.meta)
    for rows in batches(state, state.tables.runs):
        if rows[0][0] > last_id:
            break
        index_runs(state, state.tables, [decode_run(value) for _, value in rows])


def _list_dead_runs(ctx: ApplyContext) -> None:
    """Add the remaining dead runs to the dead list, except archived ones: the state does not have their causes."""
    state, tables = ctx.transaction, ctx.tables
    stamp, listed_from = state.read(DEAD_LIST_KEY, tables.meta, _decode_dead_list) or (0, _AFTER_ALL_RUNS)
    for run_id in dead_run_ids(state, tables, None, listed_from):
        run = ctx.listed_run(run_id)
        if run.death is None and not is_summary(run):
            stamp = max(stamp, _list_dead_run(ctx, run))
    state.put(DEAD_LIST_KEY, encode(DeadListStatus(stamp=stamp)), db=tables.meta)


def _list_dead_run(ctx: ApplyContext, run: Run) -> int:
    """List a run under the first free stamp from its end on, and return that stamp."""
    dead = dead_run_of(run)
    while (taken := dead_changes.dead_list(ctx).slice_of(dead)) is not None:
        dead = replace(dead, stamp=taken.last + 1)
    dead_changes.add(ctx, dead)
    listed = replace(run, death=Death(stamp=dead.stamp, cause=dead.cause))
    ctx.transaction.put(run.run_id.encode(), encode_run(listed), db=ctx.tables.runs)
    return dead.stamp
