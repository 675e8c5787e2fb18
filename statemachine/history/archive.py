"""Move finished runs to the history archive: maintain its manifest, and delete the runs that a listed file holds.

The run of a job's last tick is deleted too, but its row in `job_runs` stays as a *stub*. The stub stores the next tick,
and keeps an update or resume from firing the tick again. It is deleted with the job's next archived run.
"""

from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import itemgetter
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
from statemachine.protocol.codec import decode_run, encode
from statemachine.protocol.commands import ArchiveRuns, ChangeHistoryFiles, PlainReply, RestoreRun
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.expired_ticks import add_expired, files_scope
from statemachine.store.keys import dead_key, job_id_of, parse_run_id
from statemachine.store.manifest import file_key, read_history_status
from statemachine.store.schedule_cursor import last_version
from statemachine.store.tables import HISTORY_KEY, Tables


class StoredRun(NamedTuple):
    """A run, and the CRC-32 and size of its stored bytes. ArchiveRuns compares the CRC-32."""

    run: Run
    checksum: int
    size_bytes: int


# Scanning, outside apply


def stored_runs(transaction: Transaction, tables: Tables, after_id: str, before_ms: int) -> Iterator[StoredRun]:
    """Yield the runs with ids above `after_id` that were due before `before_ms`, in order of id."""
    end = b"%012x" % max(before_ms, 0)
    for key, value in transaction.rows(b"", after_id.encode() + b"\0", db=tables.runs):
        if key >= end:
            return
        yield StoredRun(decode_run(value), crc32(value), len(value))


def is_archivable(transaction: Transaction, tables: Tables, job: Job, run: Run, ended_before_ms: int) -> bool:
    """Return whether ArchiveRuns would delete a run of this job that ended before `ended_before_ms`."""
    if job.quarantine is not None or run.state not in FINAL_STATES or ended_ms(run) >= ended_before_ms:
        return False
    # A skipped tick may be re-armed with its fencing token, and a skipped range must not be counted twice.
    return run.state is not RunState.SKIPPED or not _is_needed(run, needed_from_ms(transaction, tables, job))


def _is_needed(run: Run, needed_ms: int | None) -> bool:
    return run.kind is RunKind.SCHEDULED and needed_ms is not None and run.due_ms >= needed_ms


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
    deleted, doubted_ms = 0, doubted_from_ms(ctx.transaction, ctx.tables)
    for job_id, items in ctx.each(groupby(command.runs, lambda item: job_id_of(item[0])), itemgetter(0)):
        if runs := _unchanged(ctx, items):
            deleted += _delete_runs(ctx, job_id, runs, doubted_ms)
    status = read_history_status(ctx.transaction, ctx.tables)
    status = replace(status, runs_archived=status.runs_archived + deleted)
    ctx.transaction.put(HISTORY_KEY, encode(status), db=ctx.tables.meta)
    return PlainReply()


def _unchanged(ctx: ApplyContext, items: Iterable[tuple[str, int]]) -> list[Run]:
    runs, get, table = [], ctx.transaction.get, ctx.tables.runs
    for run_id, checksum in dict(items).items():
        value = get(run_id.encode(), db=table)
        if value is not None and crc32(value) == checksum and not ctx.has_written_run(run_id):
            runs.append(decode_run(value))
    return runs


def _delete_runs(ctx: ApplyContext, job_id: str, runs: list[Run], doubted_ms: int | None) -> int:
    """Delete those of a job's runs that may be archived, and return their number."""
    transaction, tables, before_ms = ctx.transaction, ctx.tables, ctx.now_ms - ARCHIVE_AFTER_MS
    if ctx.is_quarantined(job_id):
        return 0
    job = ctx.job(job_id) or last_version(transaction, tables, job_id)
    assert job is not None, "a job's last version outlives its runs"
    runs = [run for run in runs if is_archivable(transaction, tables, job, run, before_ms)]
    needed_ms = earliest_ms(revisited_from_ms(transaction, tables, job), doubted_ms)
    for run in runs:
        if run.kind is RunKind.SCHEDULED:
            _delete_stubs(ctx, job_id, run.due_ms if needed_ms is None else min(run.due_ms, needed_ms))
            break
    for run in runs:
        ctx.drop_run(run)
        if not _is_needed(run, needed_ms):
            _delete_row(ctx, run)
        if run.state is RunState.DEAD:
            transaction.delete(dead_key(run.team, run.run_id), db=tables.dead_runs)
            compact(ctx, dead_run_of(run))
    return len(runs)


def _delete_stubs(ctx: ApplyContext, job_id: str, before_ms: int) -> None:
    """Delete the stubs that directly precede a tick. Retention deletes any others."""
    rows = ctx.rows(job_id)
    stubs_ms: list[int] = []
    for due_ms, run_id, _ in rows.ticks_until(before_ms - 1):
        if len(stubs_ms) == STUBS_DELETED_MAX or ctx.run(run_id) is not None:
            break
        stubs_ms.append(due_ms)
    for due_ms in stubs_ms:
        rows.delete_tick(due_ms)


def _delete_row(ctx: ApplyContext, run: Run) -> None:
    if run.kind is RunKind.SCHEDULED:
        ctx.rows(run.job_id).delete_tick(run.due_ms)
    else:
        key = parse_run_id(run.run_id)
        assert key is not None
        ctx.rows(run.job_id).delete(key)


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
