"""Detect overdue runs and records missing from their indexes.

The leader's scan and the Repair command (handler.py) share these checks. They use the cluster clock, which lags real
time, and long thresholds, so the normal path always acts first. See "Deadlines and repair" in DESIGN.md.
"""

from collections.abc import Callable, Iterator
from enum import StrEnum
from typing import NamedTuple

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
    Job,
    Record,
    Run,
    RunKind,
    RunState,
    Session,
    WaitsFor,
)
from statemachine.protocol.codec import decode_job, decoder_of
from statemachine.protocol.commands import RepairTable
from statemachine.repair.lost_waits import has_lost_wait
from statemachine.runs.lifecycle import RUN_ID_AT, deadline_ms, rows_of, timer_ms
from statemachine.runs.scopes import is_being_counted
from statemachine.store.apply_context import ApplyContext
from statemachine.store.due_keys import tick_key
from statemachine.store.errors import is_local_error
from statemachine.store.keys import (
    U64,
    archive_key,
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
from statemachine.store.shelves import job_key, without_shelf
from statemachine.store.unfinished import is_behind_mark, unfinished_key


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


def has_row(ctx: ApplyContext, table: str, key: bytes) -> bool:
    if table == "waiting":
        return ctx.waiting.holds(key)
    return ctx.transaction.get(key, db=getattr(ctx.tables, table)) is not None


def expected_rows(ctx: ApplyContext, run: Run) -> Iterator[tuple[str, bytes, bytes]]:
    """Yield the (table, key, value) of each index row that the run should have."""
    yield from rows_of(run)
    if run.state not in FINAL_STATES and is_behind_mark(ctx, run):
        yield "unfinished_runs", unfinished_key(run), b""


def _is_past(ctx: ApplyContext, at_ms: int, threshold_ms: int) -> bool:
    return ctx.clock_ms is not None and at_ms < ctx.age_cutoff_ms(threshold_ms, ctx.clock_ms)


def _is_live(ctx: ApplyContext, node: str | None, incarnation: int | None = None) -> bool:
    """Return whether the node has a live session, with this incarnation if one is given."""
    session = None if node is None else _session(ctx, node)
    return session is not None and session.live and incarnation in (None, session.incarnation)


def _session(ctx: ApplyContext, node: str) -> Session | None:
    node_state = ctx.node(node)
    return None if node_state is None else node_state.current()


def _job(ctx: ApplyContext, job_id: str) -> Job | None:
    """Return a live job. `ctx.job` would fill the leader's cache with the jobs that the scan passes."""
    return ctx.transaction.read(job_key(ctx.transaction, ctx.tables, job_id), ctx.tables.jobs, decode_job)


def find_defect(ctx: ApplyContext, table: str, key: bytes) -> Defect | None:
    """Return the defect of a row, or None if the row is healthy, missing or belongs to a quarantined job."""
    if not has_row(ctx, table, key):
        return None
    if table != "ended_sessions" and has_row(ctx, "quarantine", job_id_of(subject_of(table, key)).encode()):
        return None
    if table in RUN_ID_AT:
        return _check_run_index(ctx, table, key)
    return _CHECKS[table](ctx, key)


def _check_run_index(ctx: ApplyContext, table: str, key: bytes) -> Defect | None:
    run = ctx.run(RUN_ID_AT[table](key))
    if run is not None and has_lost_wait(run):
        return Defect.MISSING
    if run is None or not any((table, key) == (other, row_key) for other, row_key, _ in expected_rows(ctx, run)):
        return Defect.STRAY
    return _OVERDUE[table](ctx, run) if table in _OVERDUE else None


def _overdue_timer(ctx: ApplyContext, run: Run) -> Defect | None:
    return Defect.TIMER if _is_past(ctx, max(timer_ms(run), run.created_ms), REPAIR_AFTER_MS) else None


def _overdue_deadline(ctx: ApplyContext, run: Run) -> Defect | None:
    at_ms = deadline_ms(run)
    assert at_ms is not None, "the run has a row in deadlines"
    if run.stop is not None:
        return Defect.STOP if _is_past(ctx, at_ms, REPAIR_STOPPED_AFTER_MS) else None
    return Defect.DEADLINE if _is_past(ctx, max(at_ms, run.created_ms), REPAIR_AFTER_MS) else None


def _orphaned_stop(ctx: ApplyContext, run: Run) -> Defect | None:
    return Defect.STOP if _is_orphaned(ctx, run) else None


def _overdue_claim(ctx: ApplyContext, run: Run) -> Defect | None:
    assert run.node is not None
    if run.session != DISCONNECTED and not _is_live(ctx, run.node, run.session):
        return Defect.CLAIM if _is_orphaned(ctx, run) else None
    job = _definition_of(ctx, run)
    started_ms = run.started_ms if run.started_ms is not None and run.started_ms <= (ctx.clock_ms or 0) else 0
    since_ms = max(run.claimed_ms or 0, run.release_ms, started_ms)
    unknown_s = 0 if run.attempt_lease is None else TIMEOUT_S_MAX  # A long attempt can outlive its job version.
    timeout_ms = round((unknown_s if job is None else job.timeout_s) * 1000)
    return Defect.CLAIM if _is_past(ctx, since_ms + timeout_ms, REPAIR_HELD_AFTER_MS) else None


def _is_orphaned(ctx: ApplyContext, run: Run) -> bool:
    """Return whether the run's session is gone and is not listed in `ended_sessions`."""
    assert run.node is not None and run.session is not None
    is_to_be_reaped = has_row(ctx, "ended_sessions", session_prefix(run.node, run.session))
    return run.session != DISCONNECTED and not _is_live(ctx, run.node, run.session) and not is_to_be_reaped


def _definition_of(ctx: ApplyContext, run: Run) -> Job | None:
    job = _job(ctx, run.job_id)
    if job is not None and job.version == run.job_version:
        return job
    return ctx.transaction.read(archive_key(run.job_id, run.job_version), ctx.tables.job_archive, decode_job)


def _needlessly_parked(ctx: ApplyContext, run: Run) -> Defect | None:
    if run.waits_for is WaitsFor.RESUME:
        job = _job(ctx, run.job_id)
        return Defect.PARKED if job is None or job.paused_ms is None else None
    is_blocked = ctx.transaction.has_prefix(parked_prefix(overlap_scope(run)), db=ctx.tables.active_by_job)
    return None if is_blocked or is_being_counted(ctx, run.job_id) else Defect.PARKED


_OVERDUE: dict[str, Callable[[ApplyContext, Run], Defect | None]] = {
    "timers": _overdue_timer,
    "deadlines": _overdue_deadline,
    "stops": _orphaned_stop,
    "claims": _overdue_claim,
    "parked": _needlessly_parked,
}
"""The other indexes have no deadline: a stuck run is detected through these."""


def _check_ended_session(ctx: ApplyContext, key: bytes) -> Defect | None:
    node, incarnation = split_session_key(key)
    session = _session(ctx, node)
    if session is None:
        return Defect.SESSION
    if _is_live(ctx, node, incarnation):
        return Defect.STRAY
    ended_ms = session.wall_ms if session.incarnation == incarnation else session.opened_ms
    return Defect.SESSION if _is_past(ctx, ended_ms, REPAIR_AFTER_MS) else None


def _check_tick(ctx: ApplyContext, key: bytes) -> Defect | None:
    due_ms, _, job_id = split_due_key(key)
    job = _job(ctx, job_id)
    if job is None or next_tick_key(ctx, job) != key:
        return Defect.STRAY
    is_served = _is_live(ctx, ctx.owner_of(job_id))
    threshold_ms = REPAIR_UNFIRED_AFTER_MS if is_served else REPAIR_AFTER_MS
    if not _is_past(ctx, due_ms, threshold_ms) or not _is_past(ctx, _last_progress_ms(ctx, job), threshold_ms):
        return None
    # Catch-up waits for the job's parked runs.
    has_parked = any(ctx.transaction.has_prefix(prefix, db=ctx.tables.parked) for prefix in scope_prefixes(job_id))
    return None if has_parked else Defect.BUCKET


def _last_progress_ms(ctx: ApplyContext, job: Job) -> int:
    """Return when the job was last changed or fired. A job that is catching up has an old tick but is not stuck."""
    row = tick_row(ctx.transaction, ctx.tables, job)
    run = None if row is None else ctx.run(run_id_of(job.job_id, row.due_ms))
    return job.updated_ms if run is None else max(job.updated_ms, run.created_ms)


def _check_job(ctx: ApplyContext, key: bytes) -> Defect | None:
    job = _job(ctx, subject_of("jobs", key))
    due = None if job is None else next_tick_key(ctx, job)
    return None if due is None or has_row(ctx, "due", due) else Defect.MISSING


def _check_run(ctx: ApplyContext, key: bytes) -> Defect | None:
    run = ctx.run(key.decode())
    if run is not None and has_lost_wait(run):
        return Defect.MISSING
    rows = () if run is None else expected_rows(ctx, run)
    return None if all(has_row(ctx, table, row_key) for table, row_key, _ in rows) else Defect.MISSING


_CHECKS: dict[str, Callable[[ApplyContext, bytes], Defect | None]] = {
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
    return split_due_key(key)[2] if table == "due" else without_shelf(key).decode()


def next_tick_key(ctx: ApplyContext, job: Job) -> bytes | None:
    """Return the key that the job should have in `due`, or None if it has no next tick."""
    due_ms = next_tick(ctx.transaction, ctx.tables, job)
    return None if due_ms is None else tick_key(due_ms, job.job_id)


# Scanning, outside apply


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
    ctx: ApplyContext, table: RepairTable, after_key: bytes | None, rows_max: int, keys_max: int, until_ms: int | None
) -> RepairScan:
    """Implement `ReadView.find_stuck`. The context is only read."""
    keys: list[bytes] = []
    if ctx.clock_ms is None:
        return RepairScan(keys, None)
    start = b"" if after_key is None else after_key + b"\0"
    for scanned, (key, value) in enumerate(ctx.transaction.rows(b"", start, db=getattr(ctx.tables, table)), 1):
        if until_ms is not None and U64.unpack_from(key)[0] > until_ms:
            break
        if _is_stuck(ctx, table, key, value):
            keys.append(key)
        if scanned == rows_max or len(keys) == keys_max:
            return RepairScan(keys, key)
    return RepairScan(keys, None)


def _is_stuck(ctx: ApplyContext, table: RepairTable, key: bytes, value: bytes) -> bool:
    if table == "runs" and _decode_head(value).state in FINAL_STATES:
        return False
    try:
        return find_defect(ctx, table, key) is not None
    except Exception as error:
        if is_local_error(error):
            raise
        return True  # Repair repeats the check during apply, where the exception quarantines the job.
