"""Track each job's cursor, which is its first unrecorded tick.

The cursor is stored in the last `job_runs` row that Fire wrote, so firing does not rewrite the job. Before its first
Fire, a version has it in `first_due_ms`. The `due` index has one row for each job that fires, at that tick.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from itertools import islice
from typing import NamedTuple

from statemachine.model.limits import BURST_AHEAD_MAX_MS, FIRE_AHEAD_MAX_MS
from statemachine.model.records import DueEntry, Job, RollupEntry, Run, RunState, SkipReason
from statemachine.model.timing import timing_digest
from statemachine.protocol.codec import decode_job, decode_run, encode
from statemachine.protocol.events import DueChanged
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.due_keys import tick_key
from statemachine.store.job_rows import JobRows, unpack_row
from statemachine.store.keys import SEPARATOR, run_id_of
from statemachine.store.tables import Tables

RunOf = Callable[[str], Run | None]
"""A function that looks up a run by id."""
RUNS_AHEAD_MAX = 100
"""Maximum runs scanned per job. Enough for a job that fires every second and has runs created 90 s ahead."""
_UNSTARTED = (RunState.SCHEDULED, RunState.QUEUED, RunState.CLAIMED)


class TickRow(NamedTuple):
    """A job's last fired tick and its next one."""

    due_ms: int
    next_ms: int | None


def next_tick(transaction: Transaction, tables: Tables, job: Job) -> int | None:
    """Return a live job's next tick, or None if it is paused or has no further ticks."""
    if job.paused_ms is not None:
        return None
    row = tick_row(transaction, tables, job)
    return job.first_due_ms if row is None else row.next_ms


def tick_row(transaction: Transaction, tables: Tables, job: Job) -> TickRow | None:
    """Return the row of the current version's last fired tick, or None if it has fired none.

    The scan skips the few rows that earlier versions fired ahead of time.
    """
    if job.first_due_ms is None:
        return None
    for due_ms, _, value in JobRows(transaction, tables, job.job_id).newest(scheduled=True):
        if due_ms < job.first_due_ms:
            break
        version, next_ms = unpack_row(value)
        if version == job.version:
            return TickRow(due_ms, next_ms)
    return None


def first_unrecorded(transaction: Transaction, tables: Tables, job: Job) -> int | None:
    """Return a live job's first tick that has neither a run nor a skip record, or None."""
    return job.first_due_ms if job.paused_ms is not None else next_tick(transaction, tables, job)


def is_range(run: Run) -> bool:
    """Return whether the record is a range of skipped ticks, which later job versions must not fire.

    Return False for a single tick excluded by a calendar: it is recorded in advance, so an update may still run it.
    """
    return run.until_ms is not None and not (run.until_ms == run.due_ms and run.reason == SkipReason.CALENDAR)


def is_archived_tick(ctx: ApplyContext, job_id: str, due_ms: int) -> bool:
    """Return whether a tick without a run has a stub, which means that its run was archived (history/archive.py)."""
    return ctx.rows(job_id).tick(due_ms) is not None


def skipped_until(transaction: Transaction, tables: Tables, run_of: RunOf, job_id: str, from_ms: int) -> int | None:
    """Return the end of the job's last skipped range, or None if it ends before `from_ms`."""
    newest_ms, rows = 0, 0
    for due_ms, run_id, _ in JobRows(transaction, tables, job_id).newest(scheduled=True):
        run = run_of(run_id)
        if run is not None and run.until_ms is not None and run.until_ms >= from_ms and is_range(run):
            return run.until_ms
        if due_ms < from_ms:
            # Keep scanning: this run, of another job version, may lie inside a range that starts earlier.
            newest_ms, rows = max(newest_ms, due_ms), rows + 1
            if due_ms < newest_ms - (BURST_AHEAD_MAX_MS if rows <= RUNS_AHEAD_MAX else FIRE_AHEAD_MAX_MS):
                break
    return None


def recorded_ticks(transaction: Transaction, tables: Tables, job_id: str, from_ms: int) -> frozenset[int]:
    """Return the due times of the job's scheduled records from `from_ms` on, of any version."""
    return frozenset(due_ms for due_ms, _, _ in JobRows(transaction, tables, job_id).ticks_after(from_ms - 1))


def last_version(transaction: Transaction, tables: Tables, job_id: str) -> Job | None:
    """Return the newest archived version: the last one of a deleted job, or the previous one of a live job."""
    prefix = job_id.encode() + SEPARATOR
    cursor = transaction.cursor(db=tables.job_archive)
    found = cursor.set_before(prefix + b"\xff")
    return decode_job(cursor.value()) if found and cursor.key().startswith(prefix) else None


def set_next_due(ctx: ApplyContext, job: Job, due_ms: int) -> None:
    """Add the job's next tick to the `due` index."""
    key = tick_key(due_ms, job.job_id)
    ctx.transaction.put(key, _due_value(job.version, job.team, timing_digest(job), ctx.version), db=ctx.tables.due)


@lru_cache(maxsize=1024)
def _due_value(job_version: int, team: str, timing: bytes, _cluster_version: int) -> bytes:
    return encode(DueEntry(version=job_version, team=team, timing=timing))


def set_first_ticks(ctx: ApplyContext, jobs: Sequence[Job]) -> None:
    """Add the first tick of each new job to the `due` index."""
    keys = [tick_key(job.first_due_ms, job.job_id) for job in jobs if job.first_due_ms is not None]
    values = [_due_value(1, job.team, timing_digest(job), ctx.version) for job in jobs if job.first_due_ms is not None]
    ctx.transaction.insert_all(keys, values, db=ctx.tables.due)


def clear_next_due(ctx: ApplyContext, job: Job) -> int | None:
    """Remove the job's next tick from the `due` index. Return its cursor, which a paused job has too."""
    due_ms = first_unrecorded(ctx.transaction, ctx.tables, job)
    if due_ms is not None and job.paused_ms is None:
        key = tick_key(due_ms, job.job_id)
        found = ctx.transaction.delete(key, db=ctx.tables.due)
        assert found, "a job's next tick must be in the due index"
    return due_ms


def notify_bucket_owner(ctx: ApplyContext, job_id: str, at_ms: int) -> None:
    """Notify the bucket owner of a new tick or timer, because its scan may already be past that time."""
    owner = ctx.owner_of(job_id)
    if owner is not None:
        ctx.emit(owner, DueChanged(at_ms=at_ms))


def request_completion_check(ctx: ApplyContext, job_id: str) -> None:
    """Make a later renewal check whether the job is complete."""
    no_run = run_id_of(job_id, 0)
    ctx.add_rollup_entry(RollupEntry(run_id=no_run, kind="spent", state=RunState.SCHEDULED, at_ms=ctx.now_ms))


def upcoming_ms(transaction: Transaction, tables: Tables, job: Job, after_ms: int) -> int | None:
    """Return the first tick after a time whose run has not started, or else the job's next tick, if it has one."""
    if job.paused_ms is not None or job.quarantine is not None:
        return None
    rows = JobRows(transaction, tables, job.job_id).ticks_after(after_ms)
    for _, run_id, _ in islice(rows, RUNS_AHEAD_MAX):
        run = transaction.read(run_id.encode(), tables.runs, decode_run)
        if run is not None and run.state in _UNSTARTED and not run.is_withdrawn:
            return run.due_ms
    return next_tick(transaction, tables, job)
