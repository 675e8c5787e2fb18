"""Scan a table for stuck or inconsistent rows, outside apply."""

from __future__ import annotations

from typing import Any, NamedTuple

from statemachine.cluster.stuck import Inspector, find_defect
from statemachine.model.records import FINAL_STATES, BucketOwner, Job, Record, Run, RunKind, RunState, Session
from statemachine.protocol.codec import decode_bucket, decode_job, decode_run, decode_session, decoder_of
from statemachine.protocol.commands import RepairTable
from statemachine.store.apply_context import NO_OWNER, read_clock_ms
from statemachine.store.errors import is_local_error
from statemachine.store.keys import U16, U64
from statemachine.store.tables import Tables
from statemachine.store.workers import read_worker


class RepairScan(NamedTuple):
    """The keys that need repair, and the last key scanned (None at the end of the table)."""

    keys: list[bytes]
    last_key: bytes | None


class RunHead(Record, frozen=True, kw_only=True):
    """The leading fields of a Run: enough to read its state, at a fifth of the decoding cost."""

    run_id: str
    job_id: str
    job_version: int
    team: str
    kind: RunKind
    due_ms: int
    release_ms: int
    priority: int
    state: RunState


_decode_head = decoder_of(RunHead)


def find_stuck(
    transaction: Any,
    tables: Tables,
    table: RepairTable,
    after_key: bytes | None,
    rows_max: int,
    keys_max: int,
    until_ms: int | None,
) -> RepairScan:
    """Implement `ReadView.find_stuck`."""
    clock_ms = read_clock_ms(transaction, tables)
    cursor = transaction.cursor(db=getattr(tables, table))
    keys: list[bytes] = []
    last_key = None
    if clock_ms is None:
        return RepairScan(keys, None)
    inspector = _inspector(transaction, tables, clock_ms)
    found = cursor.set_range(b"" if after_key is None else after_key + b"\0")
    for _ in range(rows_max):
        if not found or (until_ms is not None and U64.unpack_from(cursor.key())[0] > until_ms):
            return RepairScan(keys, None)
        last_key = cursor.key()
        if _is_stuck(inspector, table, last_key, cursor.value()):
            keys.append(last_key)
            if len(keys) == keys_max:
                break
        found = cursor.next()
    return RepairScan(keys, last_key)


def _inspector(transaction: Any, tables: Tables, clock_ms: int) -> Inspector:
    def get(table: Any, key: bytes) -> Any:
        return transaction.get(key, db=table)

    def run(run_id: str) -> Run | None:
        value = get(tables.runs, run_id.encode())
        return None if value is None else decode_run(value)

    def job(job_id: str) -> Job | None:
        value = get(tables.jobs, job_id.encode())
        return None if value is None else decode_job(value)

    def session(node: str) -> Session | None:
        value = get(tables.sessions, node.encode())
        return read_worker(transaction, tables, node) if value is None else decode_session(value)

    def owner(bucket: int) -> BucketOwner:
        value = get(tables.buckets, U16.pack(bucket))
        return NO_OWNER if value is None else decode_bucket(value)

    return Inspector(
        transaction=transaction,
        tables=tables,
        clock_ms=clock_ms,
        run=run,
        job=job,
        session=session,
        owner=owner,
        is_waiting=lambda key: get(tables.waiting, key) is not None,
    )


def _is_stuck(inspector: Inspector, table: RepairTable, key: bytes, value: bytes) -> bool:
    if table == "runs" and _decode_head(value).state in FINAL_STATES:
        return False
    try:
        return find_defect(inspector, table, key) is not None
    except Exception as error:
        if is_local_error(error):
            raise
        return True  # Repair repeats the check during apply, where the exception quarantines the job.
