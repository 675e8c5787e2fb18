"""Convert the runs of cluster versions 4 to 6, index their deleted jobs, and remove their markers for earlier rows."""

from statemachine.dead.index import DeadList
from statemachine.protocol.codec import decode_job, encode
from statemachine.store.checksums import Transaction
from statemachine.store.deleted_names import index_deleted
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


def _index_deleted_jobs(state: Transaction) -> None:
    for rows in batches(state, state.tables.job_archive):
        for _, value in rows:
            job = decode_job(value)
            # A job that a redrive has restored keeps the row of its deletion.
            if job.deleted_ms is not None and encoded_job(state, state.tables, job.job_id) is None:
                index_deleted(state, state.tables, job)
