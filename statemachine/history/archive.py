"""Move finished runs to the history archive: maintain its manifest, and delete the runs that a listed file holds.

The run of a job's last tick is deleted too, but its row in `job_runs` stays as a *stub*. The stub stores the next tick,
and keeps an update or resume from firing the tick again. It is deleted with the job's next archived run.

The leader finds the *spare* rows while it reads the runs for a file. The apply does not search for them again. It only
compares checksums, which prove that the run is the one in the file, and that the job is the one that the leader saw.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from operator import attrgetter, itemgetter
from typing import NamedTuple
from zlib import crc32

from msgspec.structs import replace

from statemachine.dead.causes import dead_run_of
from statemachine.dead.changes import compact
from statemachine.dead.redrives import current_retries_min
from statemachine.history.retention import doubted_from_ms, earliest_ms, ended_ms, needed_from_ms, revisited_from_ms
from statemachine.model.history_files import DAY_MS, HistoryFile
from statemachine.model.limits import ARCHIVE_AFTER_MS, STUBS_DELETED_MAX
from statemachine.model.records import FINAL_STATES, Job, Run, RunKind, RunState
from statemachine.protocol.codec import decode_job, decode_run, encode
from statemachine.protocol.commands import ArchiveRuns, ChangeHistoryFiles, PlainReply, RestoreRun, SpareTicks
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.expired_ticks import add_expired, files_scope
from statemachine.store.job_rows import JobRows
from statemachine.store.keys import dead_key, parse_run_id, run_id_of
from statemachine.store.manifest import file_key, read_history_status
from statemachine.store.schedule_cursor import last_version
from statemachine.store.tables import HISTORY_KEY, Tables
lazy from statemachine.upgrade.version_7 import archived_ticks


class StoredRun(NamedTuple):
    """A run, and the CRC-32 and size of its stored bytes. ArchiveRuns compares the CRC-32."""

    run: Run
    checksum: int
    size_bytes: int


class StoredJob(NamedTuple):
    """A live or deleted job, its `SpareTicks.job_checksum` and its rows."""

    job: Job
    checksum: int
    rows: JobRows


type NeededTimes = dict[tuple[str, int], int | None]
"""`revisited_from_ms` by job ID and checksum. It never falls while the job is unchanged, so one scan can reuse it."""


# Scanning, outside apply


def stored_runs(transaction: Transaction, tables: Tables, after_id: str, before_ms: int) -> Iterator[StoredRun]:
    """Yield the runs with ids above `after_id` that were due before `before_ms`, in order of id."""
    end = b"%012x" % max(before_ms, 0)
    for key, value in transaction.rows(b"", after_id.encode() + b"\0", db=tables.runs):
        if key >= end:
            return
        yield StoredRun(decode_run(value), crc32(value), len(value))


def stored_job(transaction: Transaction, tables: Tables, job_id: str) -> StoredJob | None:
    """Return a job, or the last version of a deleted one, or None if retention has removed it."""
    rows = JobRows(transaction, tables, job_id)
    value = transaction.get(rows.shelved_id, b"", db=tables.jobs)
    job = decode_job(value) if value else last_version(transaction, tables, job_id)
    return None if job is None else StoredJob(job, crc32(value), rows)


def is_archivable(transaction: Transaction, tables: Tables, job: Job, run: Run, ended_before_ms: int) -> bool:
    """Return whether ArchiveRuns would delete a run of this job that ended before `ended_before_ms`."""
    if job.quarantine is not None or not _has_ended(run, ended_before_ms):
        return False
    return run.state is not RunState.SKIPPED or not _is_needed_skip(transaction, tables, job, run)


def _has_ended(run: Run, before_ms: int) -> bool:
    return run.state in FINAL_STATES and ended_ms(run) < before_ms


def _is_needed_skip(transaction: Transaction, tables: Tables, job: Job, skipped: Run) -> bool:
    """Return whether a skipped tick may be re-armed with its fencing token, or a skipped range be counted twice."""
    needed_ms = needed_from_ms(transaction, tables, job)
    return skipped.kind is RunKind.SCHEDULED and is_needed(skipped.due_ms, needed_ms)


def find_spare_ticks(
    transaction: Transaction, tables: Tables, stored: StoredJob, run: Run, known: NeededTimes
) -> SpareTicks | None:
    """Return the rows that can be deleted with a run of this job, or None if there are none.

    Only the job's first run in `known` gets the stubs. The runs that follow it in the same scan have none between them.
    """
    if run.kind is not RunKind.SCHEDULED:
        return None
    key = run.job_id, stored.checksum
    ticks_ms: list[int] = []
    if key not in known:
        known[key] = revisited_from_ms(transaction, tables, stored.job)
        run_of = partial(_encoded_run, transaction, tables)
        ticks_ms = stubs_before(stored.rows, run_of, earliest_ms(run.due_ms, known[key]) or 0)
    if not is_needed(run.due_ms, known[key]):
        ticks_ms.append(run.due_ms)
    return SpareTicks(job_id=run.job_id, job_checksum=stored.checksum, due_ms=tuple(ticks_ms)) if ticks_ms else None


def stubs_before(rows: JobRows, run_of: Callable[[str], object], before_ms: int) -> list[int]:
    """Return the due times of the stubs that directly precede a time. Retention deletes any others."""
    stubs_ms: list[int] = []
    for due_ms, run_id, _ in rows.ticks_until(before_ms - 1):
        if len(stubs_ms) == STUBS_DELETED_MAX or run_of(run_id) is not None:
            break
        stubs_ms.append(due_ms)
    return stubs_ms


def is_needed(due_ms: int, from_ms: int | None) -> bool:
    """Return whether a tick must keep its record, given the time from which they must, if there is one."""
    return from_ms is not None and due_ms >= from_ms


def _encoded_run(transaction: Transaction, tables: Tables, run_id: str) -> object:
    return transaction.get(run_id.encode(), db=tables.runs)


# Applying


def change_history_files(ctx: ApplyContext, command: ChangeHistoryFiles) -> PlainReply:
    """Add and remove files atomically, if the manifest has not changed since the proposer read it."""
    status, added = read_history_status(ctx.transaction, ctx.tables), command.added
    if added is not None and (added.sequence != command.sequence or added.until_ms // DAY_MS != added.day):
        return PlainReply(code="malformed", detail="a file must have the command's sequence number and cover one day")
    if command.sequence != status.sequence or not all(_is_listed(ctx, file) for file in command.removed):
        return PlainReply(code="version_conflict")
    for file in command.removed:
        ctx.transaction.delete(file_key(file), db=ctx.tables.history_files)
        if added is None or len(command.removed) == 1:  # A merge keeps every run.
            add_expired(ctx, files_scope(file.keep_hours), (file.from_ms, file.ended_ms))
    if added is not None:
        ctx.transaction.put(file_key(added), encode(added), db=ctx.tables.history_files)
    ctx.transaction.put(HISTORY_KEY, encode(replace(status, sequence=status.sequence + 1)), db=ctx.tables.meta)
    return PlainReply()


def _is_listed(ctx: ApplyContext, file: HistoryFile) -> bool:
    return bool(ctx.transaction.get(file_key(file), db=ctx.tables.history_files) == encode(file))


def archive_runs(ctx: ApplyContext, command: ArchiveRuns) -> PlainReply:
    """Delete the listed runs, silently skipping those that have changed or must be kept."""
    if not _is_listed(ctx, command.file):
        return PlainReply(code="version_conflict")
    deleted = archived_ticks.delete_runs(ctx, command.runs) if ctx.version < 8 else _delete_runs(ctx, command.runs)
    _delete_ticks(ctx, command.spare_ticks)
    status = read_history_status(ctx.transaction, ctx.tables)
    status = replace(status, runs_archived=status.runs_archived + deleted)
    ctx.transaction.put(HISTORY_KEY, encode(status), db=ctx.tables.meta)
    return PlainReply()


def _delete_runs(ctx: ApplyContext, items: Sequence[tuple[str, int]]) -> int:
    """Delete the runs that may be archived, and return their number."""
    before_ms = ctx.now_ms - ARCHIVE_AFTER_MS
    deleted = 0
    for run_id, checksum in ctx.each(items, itemgetter(0)):
        run = unchanged_run(ctx, run_id, checksum)
        if run is None or not _has_ended(run, before_ms) or ctx.is_quarantined(run_id):
            continue
        is_skipped = run.state is RunState.SKIPPED  # No other run's job is read.
        if is_skipped and _is_needed_skip(ctx.transaction, ctx.tables, last_job(ctx, run.job_id), run):
            continue
        delete_run(ctx, run)
        deleted += 1
    return deleted


def unchanged_run(ctx: ApplyContext, run_id: str, checksum: int) -> Run | None:
    """Return a run if it is stored as it was written to the file."""
    value = ctx.transaction.get(run_id.encode(), db=ctx.tables.runs)
    is_unchanged = value is not None and crc32(value) == checksum and not ctx.has_written_run(run_id)
    return decode_run(value) if is_unchanged else None


def last_job(ctx: ApplyContext, job_id: str) -> Job:
    """Return the live or deleted job of a run."""
    job = ctx.job(job_id) or last_version(ctx.transaction, ctx.tables, job_id)
    assert job is not None, "a job's last version outlives its runs"
    return job


def delete_run(ctx: ApplyContext, run: Run) -> None:
    """Delete a run that a file holds. A tick keeps its row, which is then a stub."""
    ctx.drop_run(run)
    if run.kind is not RunKind.SCHEDULED:
        key = parse_run_id(run.run_id)
        assert key is not None
        ctx.rows(run.job_id).delete(key)
    if run.state is RunState.DEAD:
        ctx.transaction.delete(dead_key(run.team, run.run_id), db=ctx.tables.dead_runs)
        compact(ctx, dead_run_of(run))


def _delete_ticks(ctx: ApplyContext, items: Sequence[SpareTicks]) -> None:
    """Delete the spare rows that are stubs. A job that has changed keeps them until its next archived run."""
    doubted_ms = doubted_from_ms(ctx.transaction, ctx.tables)
    ctx.expect_jobs([item.job_id for item in items], ctx.tables.job_runs)
    for item in ctx.each(items, attrgetter("job_id")):
        rows = ctx.rows(item.job_id)
        checksum = crc32(ctx.transaction.get(rows.shelved_id, b"", db=ctx.tables.jobs))
        if checksum != item.job_checksum or ctx.is_quarantined(item.job_id):
            continue
        for due_ms in item.due_ms:
            if not is_needed(due_ms, doubted_ms) and ctx.run(run_id_of(item.job_id, due_ms)) is None:
                rows.delete_tick(due_ms)


def restore_run(ctx: ApplyContext, command: RestoreRun) -> PlainReply:
    """Store an archived dead run again, so that it can be redriven. Statistics already include it."""
    run, key = command.run, parse_run_id(command.run.run_id)
    if key is None or key[:3] != (run.due_ms, run.job_id, run.kind) or run.state is not RunState.DEAD:
        return PlainReply(code="malformed", detail="only a dead run can be restored")
    if ctx.run(run.run_id) is not None:
        return PlainReply()
    # A later copy, with a higher fencing token, may have been archived since the proposer read this one.
    if command.sequence != read_history_status(ctx.transaction, ctx.tables).sequence:
        return PlainReply(code="version_conflict")
    if run.retries < current_retries_min(ctx.transaction, ctx.tables, run.run_id):
        return PlainReply(code="unknown_run")
    if ctx.job(run.job_id) is None:
        return PlainReply(code="unknown_job")
    if run.kind is RunKind.BACKFILL and ctx.transaction.get(key.nonce.encode(), db=ctx.tables.backfills) is None:
        return PlainReply(code="unknown_backfill")
    ctx.put_run(run)
    ctx.transaction.put(dead_key(run.team, run.run_id), b"", db=ctx.tables.dead_runs)
    ctx.rows(run.job_id).add(key)
    return PlainReply()
