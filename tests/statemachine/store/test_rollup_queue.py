"""The rollup queue keeps its order and its count, however its entries are packed into rows."""

import pytest

from statemachine.model.records import RollupEntry, RunState
from statemachine.store.rollup_queue import ROW_ENTRIES_MAX, backlog_of, pop_entries, push_entries
from tests.support.statemachine.driver import Driver

ENTRIES = [
    RollupEntry(run_id=str(number), kind="ended", state=RunState.SUCCEEDED, at_ms=number)
    for number in range(2 * ROW_ENTRIES_MAX + 5)
]


@pytest.mark.parametrize("limit", [1, 7, ROW_ENTRIES_MAX, 1000])
def test_single_and_batched_entries_come_out_in_order(driver: Driver, limit: int) -> None:
    with driver.machine.begin(write=True) as transaction:
        tables = transaction.tables
        for entry in ENTRIES[:3]:
            push_entries(transaction, tables, [entry])
        push_entries(transaction, tables, ENTRIES[3:-1])
        assert transaction.stat(tables.ended)["entries"] == 3 + 3
        push_entries(transaction, tables, ENTRIES[-1:])
        for start in range(0, len(ENTRIES), limit):
            assert backlog_of(transaction, tables) == len(ENTRIES) - start
            assert pop_entries(transaction, tables, limit) == ENTRIES[start : start + limit]
        assert (backlog_of(transaction, tables), pop_entries(transaction, tables, limit)) == (0, [])
