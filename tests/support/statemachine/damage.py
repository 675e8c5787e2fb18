"""Corrupt tables directly, and propose repairs."""

from collections.abc import Iterator
from typing import Any

from statemachine.model.limits import REPAIR_ITEMS_MAX
from statemachine.model.records import DueEntry, TimerEntry
from statemachine.protocol.codec import encode
from statemachine.protocol.commands import Repair, RepairItem, RepairTable
from statemachine.queries.read_view import ReadView
from statemachine.repair.defects import subject_of
from statemachine.store.due_keys import tick_key
from statemachine.store.keys import U64, bucket_of, due_key, parked_key, parked_prefix, parse_run_id, session_prefix
from tests.support.statemachine.driver import Driver

REPAIR_TABLES: tuple[RepairTable, ...] = RepairTable.__args__


def repair_everything(driver: Driver, now_ms: int) -> list[Repair]:
    """Return Repair commands that cover every row of every table."""
    rows = [RepairItem(table=table, key=key) for table in REPAIR_TABLES for key in sorted(driver.table(table))]
    starts = range(0, len(rows), REPAIR_ITEMS_MAX)
    return [Repair(now_ms=now_ms, items=tuple(rows[start : start + REPAIR_ITEMS_MAX])) for start in starts]


def find_stuck(view: ReadView) -> Iterator[tuple[RepairTable, str]]:
    """Yield the table and the run, job or node id of each stuck row."""
    for table in REPAIR_TABLES:
        for key in view.find_stuck(table, None, rows_max=10_000, keys_max=10_000).keys:
            yield table, subject_of(table, key)


def drop(driver: Driver, table: str, name: str) -> None:
    """Delete the rows whose keys contain this run, job or node id."""
    keys = [key for key in driver.table(table) if name.encode() in key]
    assert keys, f"{table} has no row of {name}"
    with driver.machine.begin(write=True) as transaction:
        for key in keys:
            transaction.delete(key, db=getattr(transaction.tables, table))


def add(driver: Driver, table: str, name: str, at: str = "0") -> None:
    """Insert a row. `at` is the leading part of its key: a time, a session such as n1/1, or a backfill id."""
    value, key = _row(table, name, at)
    put(driver, table, key, value)


def put(driver: Driver, table: str, key: bytes, value: Any) -> None:
    with driver.machine.begin(write=True) as transaction:
        transaction.put(key, value, db=getattr(transaction.tables, table))


def _row(table: str, name: str, at: str) -> tuple[bytes, bytes]:
    parsed = parse_run_id(name)
    job_id = name if parsed is None else parsed.job_id
    match table:
        case "due":
            return encode(DueEntry(version=1)), tick_key(int(at), job_id)
        case "timers":
            return encode(TimerEntry(token=0, kind="retry")), due_key(int(at), bucket_of(job_id), name)
        case "deadlines":
            return b"", due_key(int(at), bucket_of(job_id), name)
        case "claims" | "stops":
            node, _, incarnation = at.partition("/")
            return U64.pack(1), session_prefix(node, int(incarnation)) + name.encode()
        case "parked":
            return b"", parked_key(job_id, int(at), name)
        case "active_by_job":
            return b"", parked_prefix(job_id) + name.encode()
        case "backfill_runs":
            return b"", at.encode() + b"\0" + name.encode()
        case _:
            assert table == "ended_sessions"
            return b"", session_prefix(name, int(at))
