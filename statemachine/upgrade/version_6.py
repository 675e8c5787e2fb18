"""Convert the runs of cluster versions 4 to 6, and remove the markers that they kept for the rows of earlier ones."""

from statemachine.dead.index import DeadList
from statemachine.protocol.codec import encode
from statemachine.store.checksums import Transaction
from statemachine.store.tables import DEAD_LIST_KEY
from statemachine.upgrade import version_6_runs, version_6_timelines
from statemachine.upgrade.old_tables import OldTables
from statemachine.upgrade.version_3 import UNINDEXED_RUN_KEY


def convert(old: OldTables, state: Transaction) -> None:
    tables = state.tables
    state.delete(UNINDEXED_RUN_KEY, db=tables.meta)
    # The row had a further field, which decoding ignores.
    state.put(DEAD_LIST_KEY, encode(DeadList(state, tables).status()), db=tables.meta)
    version_6_runs.convert(state)
    version_6_timelines.convert(state)
