"""Convert the runs of cluster versions 4 to 6, index their deleted jobs, and remove their markers for earlier rows."""

from statemachine.dead.index import DeadList
from statemachine.model.records import RollupEntry, RunState
from statemachine.protocol.codec import decode_job, encode
from statemachine.store.apply_context import read_clock_ms
from statemachine.store.checksums import Transaction
from statemachine.store.deleted_names import index_deleted
from statemachine.store.job_health import read_stats
from statemachine.store.keys import SEPARATOR, health_prefix, run_id_of
from statemachine.store.rollup_queue import push_entries
from statemachine.store.shelves import encoded_job
from statemachine.store.tables import DEAD_LIST_KEY
from statemachine.upgrade import version_6_runs, version_6_timelines
from statemachine.upgrade.batches import batches
from statemachine.upgrade.old_tables import OldTables
from statemachine.upgrade.version_3 import UNINDEXED_RUN_KEY


def convert(old: OldTables, state: Transaction) -> None:
    tables = state.tables
    state.delete(UNINDEXED_RUN_KEY, db=tables.meta)
    # The row had a further field, which decoding ignores.
    state.put(DEAD_LIST_KEY, encode(DeadList(state, tables).status()), db=tables.meta)
    version_6_runs.convert(state)
    version_6_timelines.convert(state)
    _index_deleted_jobs(state)
    _check_dismissed_jobs(state)


def _index_deleted_jobs(state: Transaction) -> None:
    for rows in batches(state, state.tables.job_archive):
        for _, value in rows:
            job = decode_job(value)
            # A job that a redrive has restored keeps the row of its deletion.
            if job.deleted_ms is not None and encoded_job(state, state.tables, job.job_id) is None:
                index_deleted(state, state.tables, job)


def _check_dismissed_jobs(state: Transaction) -> None:
    """Queue a completion check for each failing job whose dead runs have left the list, which may end its failure."""
    tables, prefix = state.tables, health_prefix(None, "failing")
    now_ms = read_clock_ms(state, tables) or 0
    failing = [key.removeprefix(prefix).decode() for key, _ in state.rows(prefix, db=tables.health_jobs)]
    checks = [
        RollupEntry(run_id=run_id_of(job_id, 0), kind="spent", state=RunState.SCHEDULED, at_ms=now_ms)
        for job_id in failing
        if read_stats(state, tables, job_id).consecutive_failures
        and not state.has_prefix(job_id.encode() + SEPARATOR, db=tables.dead_slices)
    ]
    push_entries(state, tables, checks)
