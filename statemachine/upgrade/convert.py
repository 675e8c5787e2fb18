"""Convert an old state to the current format, in one write transaction. See "Old formats" in DESIGN.md."""

from collections.abc import Callable
from typing import Any, Final

from statemachine.model.cluster_version import VERSION_FIRST
from statemachine.model.records import FORMAT_VERSION
from statemachine.store.checksums import Transaction
from statemachine.store.keys import U64
from statemachine.store.tables import (
    FORMAT_KEY,
    GENERATION_KEY,
    LEDGER_NAME,
    META_NAME,
    TABLE_NAMES,
    State,
    read_applied_index,
    slot_prefix,
)
from statemachine.store.version_history import read_history, write_version
from statemachine.upgrade import unversioned, version_3, version_4, version_5, version_6, version_6_due, version_6_runs
from statemachine.upgrade.formats import UNVERSIONED
from statemachine.upgrade.old_tables import OldTables

Step = Callable[[OldTables, Transaction], None]

STEPS: Final[dict[int, Step]] = {
    3: version_3.convert,
    4: version_4.convert,
    5: version_5.convert,
    6: version_6.convert,
}
"""For each old cluster version, the function that converts in place the rows that it and earlier ones wrote.

Rows outlive their version, so a step applies to every state that has ever had such a version.
"""


def convert(environment: Any, raw: Any, version: int) -> Transaction:
    """Convert the state of an old `version` in the LMDB transaction `raw`, and return it. The caller commits.

    The result depends only on the old state. Raise CorruptState.
    """
    generation = U64.unpack_from(raw.get(GENERATION_KEY, db=environment.open_db(META_NAME, txn=raw)))[0]
    active = OldTables(environment, raw, slot_prefix(generation))
    standby = OldTables(environment, raw, slot_prefix(generation + 1))
    standby.drop_all()  # It holds at most a part of a snapshot, or the state that one replaced.
    tables = State(environment, raw)
    if version == UNVERSIONED:
        tables.write(raw, FORMAT_KEY, FORMAT_VERSION)
        tables.write(raw, GENERATION_KEY, generation + 1)
        state = tables.active(raw)
        unversioned.convert(active, state)
        for name in active.names:
            active.clear(name)
        oldest_version = 4  # The rows are now indexed, but lack what versions 5 and 6 added.
    else:
        state = tables.active(raw)
        version_6_runs.rekey_waiting_runs(state)
        version_6_due.rekey_ticks(state)
        oldest_version = min((past for past, _ in read_history(state, state.tables)), default=version)
    for step_version, step in STEPS.items():
        if oldest_version <= step_version:
            step(active, state)
    write_version(state, state.tables, VERSION_FIRST, index=read_applied_index(state, state.tables))
    _drop_retired_tables(active, state)
    state.save()
    return state


def _drop_retired_tables(old: OldTables, state: Transaction) -> None:
    for name in set(old.names) - {*TABLE_NAMES, LEDGER_NAME}:
        old.drop(name)
        state.ledger.forget(name)
