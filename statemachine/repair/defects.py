"""Detect overdue runs and records missing from their indexes.

The leader's scan and the Repair command (handler.py) share these checks. They use the cluster clock, which lags real
time, and long thresholds, so the normal path always acts first. See "Deadlines and repair" in DESIGN.md.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, NamedTuple

from statemachine.model.job_spec import TIMEOUT_S_MAX
from statemachine.model.limits import (
    REPAIR_AFTER_MS,
    REPAIR_HELD_AFTER_MS,
    REPAIR_STOPPED_AFTER_MS,
    REPAIR_UNFIRED_AFTER_MS,
)
from statemachine.model.records import (
    DISCONNECTED,
    FINAL_STATES,
    BucketOwner,
    Job,
    Record,
    Run,
    RunKind,
    RunState,
    Session,
)
from statemachine.protocol.codec import decode_bucket, decode_job, decode_run, decode_session, decoder_of
from statemachine.protocol.commands import RepairTable
from statemachine.runs.lifecycle import RUN_ID_AT, deadline_ms, rows_of, timer_ms
from statemachine.store.apply_context import NO_OWNER, read_clock_ms
from statemachine.store.errors import is_local_error
from statemachine.store.keys import (
    U16,
    U64,
    archive_key,
    bucket_of,
    due_key,
    job_id_of,
    overlap_scope,
    parked_prefix,
    run_id_of,
    scope_prefixes,
    session_prefix,
    split_due_key,
    split_session_key,
)
from statemachine.store.schedule_cursor import next_tick, tick_row
from statemachine.store.sessions import read_worker
from statemachine.store.tables import Tables


class Defect(StrEnum):
    """A kind of inconsistency. The value is the key in `Counters.healed`."""

    TIMER = "timer"  # a run was not released on time
    DEADLINE = "deadline"  # a deadline was not enforced
    STOP = "stop"  # the holder of a run that must stop is gone or does not respond
    CLAIM = "claim"  # a claim outlived its session, or its timeout by a day
    SESSION = "session"  # the claims of an ended session were not revoked
    PARKED = "parked"  # a run is parked although its job has no active run
    BUCKET = "bucket"  # a tick was not fired
    STRAY = "stray"  # an index row matches no record
    MISSING = "missing"  # a run or a job is missing from an index


@dataclass(frozen=True, kw_only=True, slots=True)
class Inspector:
    """The state that the checks read, backed by an apply context or a read view."""

    transaction: Any
    tables: Tables
    clock_ms: int
    run: Callable[[str], Run | None]
    job: Callable[[str], Job | None]
    """Look up a live job."""
    session: Callable[[str], Session | None]
    """Look up a node's latest session."""
    owner: Callable[[int], BucketOwner]
    is_waiting: Callable[[bytes], bool]
    """Check for a key in the ready queue."""

    def has(self, table: str, key: bytes) -> bool:
        """Return whether the table has this key."""
        if table == "waiting":
            return self.is_waiting(key)
        return self.transaction.get(key, db=getattr(self.tables, table)) is not None

    def is_past(self, at_ms: int, threshold_ms: int) -> bool:
        return at_ms + threshold_ms < self.clock_ms

    def is_live(self, node: str | None, incarnation: int | None = None) -> bool:
        """Return whether the node has a live session, with this incarnation if one is given."""
        session = None if node is None else self.session(node)
        return session is not None and session.live and incarnation in (None, session.incarnation)


def find_defect(inspector: Inspector, table: str, key: bytes) -> Defect | None:
    """Return the defect of a row, or None if the row is healthy, missing or belongs to a quarantined job."""
    if not inspector.has(table, key):
        return None
    if table != "ended_sessions" and inspector.has("quarantine", job_id_of(subject_of(table, key)).encode()):
        return None
    if table in RUN_ID_AT:
        return _check_run_index(inspector, table, key)
    return _CHECKS[table](inspector, key)


def _check_run_index(inspector: Inspector, table: str, key: bytes) -> Defect | None:
    run = inspector.run(RUN_ID_AT[table](key))
    if run is None or not any((table, key) == (other, row_key) for other, row_key, _ in rows_of(run)):
        return Defect.STRAY
    return _OVERDUE[table](inspector, run)


def _overdue_timer(inspector: Inspector, run: Run) -> Defect | None:
    return Defect.TIMER if inspector.is_past(max(timer_ms(run), run.created_ms), REPAIR_AFTER_MS) else None


def _overdue_deadline(inspector: Inspector, run: Run) -> Defect | None:
    at_ms = deadline_ms(run)
    assert at_ms is not None, "the run has a row in deadlines"
    if run.stop is not None:
        return Defect.STOP if inspector.is_past(at_ms, REPAIR_STOPPED_AFTER_MS) else None
    return Defect.DEADLINE if inspector.is_past(max(at_ms, run.created_ms), REPAIR_AFTER_MS) else None


def _orphaned_stop(inspector: Inspector, run: Run) -> Defect | None:
    return Defect.STOP if _is_orphaned(inspector, run) else None


def _overdue_claim(inspector: Inspector, run: Run) -> Defect | None:
    assert run.node is not None
    if run.session != DISCONNECTED and not inspector.is_live(run.node, run.session):
        return Defect.CLAIM if _is_orphaned(inspector, run) else None
    job = _definition_of(inspector, run)
    started_ms = run.started_ms if run.started_ms is not None and run.started_ms <= inspector.clock_ms else 0
    since_ms = max(run.claimed_ms or 0, run.release_ms, started_ms)
    unknown_s = 0 if run.attempt_lease is None else TIMEOUT_S_MAX  # A long attempt can outlive its job version.
    timeout_ms = round((unknown_s if job is None else job.timeout_s) * 1000)
    return Defect.CLAIM if inspector.is_past(since_ms + timeout_ms, REPAIR_HELD_AFTER_MS) else None


def _is_orphaned(inspector: Inspector, run: Run) -> bool:
    """Return whether the run's session is gone and is not listed in `ended_sessions`."""
    assert run.node is not None and run.session is not None
    is_to_be_reaped = inspector.has("ended_sessions", session_prefix(run.node, run.session))
    return run.session != DISCONNECTED and not inspector.is_live(run.node, run.session) and not is_to_be_reaped


def _definition_of(inspector: Inspector, run: Run) -> Job | None:
    job = inspector.job(run.job_id)
    if job is not None and job.version == run.job_version:
        return job
    value = inspector.transaction.get(archive_key(run.job_id, run.job_version), db=inspector.tables.job_archive)
    return None if value is None else decode_job(value)


def _needlessly_parked(inspector: Inspector, run: Run) -> Defect | None:
    cursor, prefix = inspector.transaction.cursor(db=inspector.tables.active_by_job), parked_prefix(overlap_scope(run))
    is_blocked = cursor.set_range(prefix) and cursor.key().startswith(prefix)
    return None if is_blocked else Defect.PARKED


def _no_defect(inspector: Inspector, run: Run) -> Defect | None:
    """Return None. Rows of this table have no deadline; a stuck run is detected through its other index rows."""
    return None


_OVERDUE: dict[str, Callable[[Inspector, Run], Defect | None]] = {
    "timers": _overdue_timer,
    "deadlines": _overdue_deadline,
    "stops": _orphaned_stop,
    "claims": _overdue_claim,
    "parked": _needlessly_parked,
    "active_by_job": _no_defect,
    "backfill_runs": _no_defect,
}


def _check_ended_session(inspector: Inspector, key: bytes) -> Defect | None:
    node, incarnation = split_session_key(key)
    session = inspector.session(node)
    if session is None:
        return Defect.SESSION
    if inspector.is_live(node, incarnation):
        return Defect.STRAY
    ended_ms = session.wall_ms if session.incarnation == incarnation else session.opened_ms
    return Defect.SESSION if inspector.is_past(ended_ms, REPAIR_AFTER_MS) else None


def _check_tick(inspector: Inspector, key: bytes) -> Defect | None:
    due_ms, bucket, job_id = split_due_key(key)
    job = inspector.job(job_id)
    if job is None or tick_key(inspector, job) != key:
        return Defect.STRAY
    is_served = inspector.is_live(inspector.owner(bucket).node)
    threshold_ms = REPAIR_UNFIRED_AFTER_MS if is_served else REPAIR_AFTER_MS
    if not inspector.is_past(due_ms, threshold_ms) or not inspector.is_past(
        _last_progress_ms(inspector, job), threshold_ms
    ):
        return None
    # Catch-up waits for the job's parked runs.
    return None if _has_parked(inspector, job_id) else Defect.BUCKET


def _last_progress_ms(inspector: Inspector, job: Job) -> int:
    """Return when the job was last changed or fired. A job that is catching up has an old tick but is not stuck."""
    row = tick_row(inspector.transaction, inspector.tables, job)
    run = None if row is None else inspector.run(run_id_of(job.job_id, row.due_ms))
    return job.updated_ms if run is None else max(job.updated_ms, run.created_ms)


def _has_parked(inspector: Inspector, job_id: str) -> bool:
    cursor = inspector.transaction.cursor(db=inspector.tables.parked)
    return any(cursor.set_range(prefix) and cursor.key().startswith(prefix) for prefix in scope_prefixes(job_id))


def _check_job(inspector: Inspector, key: bytes) -> Defect | None:
    job = inspector.job(key.decode())
    due = None if job is None else tick_key(inspector, job)
    return None if due is None or inspector.has("due", due) else Defect.MISSING


def _check_run(inspector: Inspector, key: bytes) -> Defect | None:
    run = inspector.run(key.decode())
    rows = () if run is None else rows_of(run)
    return None if all(inspector.has(table, row_key) for table, row_key, _ in rows) else Defect.MISSING


_CHECKS: dict[str, Callable[[Inspector, bytes], Defect | None]] = {
    "ended_sessions": _check_ended_session,
    "due": _check_tick,
    "jobs": _check_job,
    "runs": _check_run,
}


def subject_of(table: str, key: bytes) -> str:
    """Return the run id, job id or node id in a row's key."""
    if table in RUN_ID_AT:
        return RUN_ID_AT[table](key)
    if table == "ended_sessions":
        return split_session_key(key)[0]
    return split_due_key(key)[2] if table == "due" else key.decode()


def tick_key(inspector: Inspector, job: Job) -> bytes | None:
    """Return the key that the job should have in `due`, or None if it has no next tick."""
    due_ms = next_tick(inspector.transaction, inspector.tables, job)
    return None if due_ms is None else due_key(due_ms, bucket_of(job.job_id), job.job_id)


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
