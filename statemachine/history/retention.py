"""Delete expired runs, backfills, old job versions and deleted jobs.

The leader finds expired records (`find_expired`) and proposes PruneRuns, which checks them again before deleting. Two
kinds of run are kept even if they have expired:
- A job's most recently fired run, because its index row stores the job's next tick.
- A run whose tick could be fired again after a resume, an update or a step back of the time. Deleting it would
  let the tick run twice.
"""

from collections.abc import Iterator
from heapq import merge
from itertools import chain, groupby, islice, pairwise
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple

from statemachine.dead.changes import unlist_run
from statemachine.dead.dismiss import count_expired, delete_expired
from statemachine.dead.redrives import expired_redrives, forget_redrives, redriven_run_ids
from statemachine.model.limits import (
    BACKFILLS_KEPT_MS,
    BACKFILLS_SCAN_MAX,
    BURST_AHEAD_MAX_MS,
    CLOCK_SKEW_MAX_MS,
    DAY_S,
    FIRE_AHEAD_MAX_MS,
    JOB_VERSIONS_KEPT_MS,
    PRUNE_AFTER_MS,
    PRUNE_SCAN_MAX,
    PRUNED_BACKFILLS_MAX,
    PRUNED_RUNS_MAX,
    TIME_DOUBTED_MS,
    TIME_MS_MAX,
)
from statemachine.model.records import FINAL_STATES, Backfill, Job, Run, RunKind, RunState, Team
from statemachine.model.timekeeping import Gaps, age_cutoff_ms
from statemachine.protocol.codec import decode_backfill, decode_job, decode_run
from statemachine.protocol.commands import PlainReply, PruneItem, PruneRuns
from statemachine.protocol.events import RunsPruned
from statemachine.store.apply_context import EVERY_NODE, ApplyContext, read_clock_ms, read_gaps
from statemachine.store.checksums import Transaction
from statemachine.store.deleted_names import unindex_deleted
from statemachine.store.expired_ticks import add_expired
from statemachine.store.job_rows import AFTER_ALL, JobRows, row_suffix, unpack_row
from statemachine.store.keys import (
    AFTER_SEPARATOR,
    SEPARATOR,
    U64,
    RunKey,
    dead_key,
    job_backfill_key,
    parse_run_id,
)
from statemachine.store.schedule_cursor import last_version, tick_row
from statemachine.store.shelves import encoded_job, without_shelf
from statemachine.store.tables import Tables


class RetentionRule(NamedTuple):
    """The history to keep: runs that ended since `after_ms`, and at most `runs` of them (None: no limit)."""

    after_ms: int
    runs: int | None


class ExpiredRecords(NamedTuple):
    """The expired records of one job, if any, and the number of rows scanned."""

    item: PruneItem | None
    scanned: int


def retention_of(job: Job, team: Team | None) -> tuple[float | None, int | None]:
    """Return the `keep_days` and `keep_runs` of a job, or else of its team."""
    if team is None:
        return job.keep_days, job.keep_runs
    return (
        team.keep_days if job.keep_days is None else job.keep_days,
        team.keep_runs if job.keep_runs is None else job.keep_runs,
    )


def retention_rule(job: Job, team: Team | None, keep_days: float, now_ms: int, gaps: Gaps) -> RetentionRule:
    """Return the history that a job keeps at `now_ms`. `keep_days` is the cluster's setting."""
    days, runs = retention_of(job, team)
    age_ms = round((keep_days if days is None else days) * DAY_S * 1000)
    return RetentionRule(after_ms=age_cutoff_ms(gaps, now_ms, age_ms), runs=runs)


# Scanning, outside apply


def find_expired(
    transaction: Transaction,
    tables: Tables,
    job: Job,
    keep: RetentionRule,
    now_ms: int,
    runs_max: int = PRUNED_RUNS_MAX,
) -> ExpiredRecords:
    """Return a job's expired records, with at most `runs_max` runs. `now_ms` is the cluster clock."""
    if transaction.get(job.job_id.encode(), db=tables.quarantine) is not None:
        return ExpiredRecords(None, 0)  # keep the history for diagnosis
    needed_ms, latest_ms = needed_from_ms(transaction, tables, job), now_ms - PRUNE_AFTER_MS
    found: dict[str, None] = {}
    scanned = 0
    last_kept = _last_kept(transaction, tables, job.job_id, keep, now_ms)
    for run_id, ended_before_ms in _expiry_candidates(transaction, tables, job.job_id, keep, last_kept, latest_ms):
        if len(found) == runs_max or scanned == PRUNE_SCAN_MAX:
            break
        scanned += 1
        value = transaction.get(run_id.encode(), db=tables.runs)
        run = value and decode_run(value)
        if run and may_fire_again(job, run, latest_ms):
            continue
        if _is_prunable(run_id, run, needed_ms, min(ended_before_ms, latest_ms)):
            found[run_id] = None
    versions = next(_old_versions(transaction, tables, job, now_ms), None) is not None
    backfills = _expired_backfills(transaction, tables, job, keep, now_ms)
    tombstone = _is_tombstone_expired(transaction, tables, job, min(keep.after_ms, latest_ms))
    # A run that died before the last kept one was due is older than it, and has expired too.
    dead_before_ms = min(max(keep.after_ms, 0 if last_kept is None else last_kept.due_ms), latest_ms)
    dead_rows = count_expired(transaction, tables, job, dead_before_ms)
    redrives = _expired_redrives(transaction, tables, job, now_ms, is_removed=tombstone)
    if not (found or versions or backfills or tombstone or dead_rows or redrives):
        return ExpiredRecords(None, scanned)
    item = PruneItem(
        job_id=job.job_id,
        version=job.version,
        run_ids=tuple(found),
        versions=versions,
        job=tombstone,
        backfills=tuple(backfills),
        dead_before_ms=dead_before_ms if dead_rows else None,
    )
    return ExpiredRecords(item, scanned + len(backfills) + dead_rows + len(redrives))


def may_fire_again(job: Job, run: Run, at_ms: int) -> bool:
    """Return whether an edit or a pause from `at_ms` on may fire this tick again.

    It may find the tick waiting for its jitter, or continue the schedule from where `max_runs` stopped it. The record
    must then stay in the database, or Fire would create it a second time. Apply does not check this again, because no
    later version looks back further.
    """
    if run.kind is not RunKind.SCHEDULED or job.deleted_ms is not None:
        return False
    if job.stopped_ms is not None and run.last_tick_ms >= job.stopped_ms:
        return True
    is_released = run.started_ms is not None and run.job_version == job.version
    if is_released:
        return False
    starts = [(one.after_ms, one.jitter_s) for one in job.earlier_schedules or ()]
    starts.append((job.ticks_after_ms, job.jitter_s))
    return any(run.last_tick_ms > max(after_ms, at_ms - jitter_s * 1000) for after_ms, jitter_s in starts)


def _last_kept(
    transaction: Transaction, tables: Tables, job_id: str, keep: RetentionRule, now_ms: int
) -> RunKey | None:
    """Return the oldest run that `keep_runs` keeps, or None if the job has fewer runs or no such limit."""
    if not keep.runs:
        return None
    # Node runs do not count. They sort just above their parent, so they expire with it.
    # Nor do runs from a time that the clock has since gone back from, which would push out every new run.
    end = U64.pack(now_ms + FIRE_AHEAD_MAX_MS + CLOCK_SKEW_MAX_MS)
    counted = JobRows(transaction, tables, job_id).run_ids_before(end, node_runs=False)
    return parse_run_id(next(islice(counted, keep.runs - 1, None), ""))


def _expiry_candidates(
    transaction: Transaction, tables: Tables, job_id: str, keep: RetentionRule, last_kept: RunKey | None, latest_ms: int
) -> Iterator[tuple[str, int]]:
    """Yield (run id, cutoff) for runs beyond the age or count limit. A run expires if it ended before its cutoff."""
    rows = JobRows(transaction, tables, job_id)
    expired = ((run_id, keep.after_ms) for run_id in _oldest(rows, keep.after_ms))
    if last_kept is None and keep.runs != 0:
        return expired
    end = AFTER_ALL if last_kept is None else row_suffix(last_kept)
    surplus = rows.run_ids_before(end)
    return chain(expired, ((run_id, latest_ms) for run_id in surplus))


def _expired_backfills(
    transaction: Transaction, tables: Tables, job: Job, keep: RetentionRule, now_ms: int
) -> list[str]:
    """Return the ids of the job's oldest expired backfills."""
    before_ms = _backfills_before_ms(transaction, tables, job, now_ms)
    if job.deleted_ms is not None and job.deleted_ms >= keep.after_ms:
        # The archive may still have runs of the job.
        before_ms = age_cutoff_ms(read_gaps(transaction, tables), now_ms, BACKFILLS_KEPT_MS)
    oldest = islice(_backfills_of(transaction, tables, job.job_id), BACKFILLS_SCAN_MAX)
    return [
        backfill.backfill_id for backfill in oldest if _is_backfill_expired(transaction, tables, backfill, before_ms)
    ][:PRUNED_BACKFILLS_MAX]


def _oldest(rows: JobRows, before_ms: int) -> Iterator[str]:
    """Yield the runs due before `before_ms`, oldest first: scheduled runs, then the others."""
    for scheduled in (True, False):
        for due_ms, run_id, _ in rows.oldest(scheduled=scheduled):
            if due_ms >= before_ms:
                break
            yield run_id


def jobs_to_check(
    transaction: Transaction, tables: Tables, after: str, *, only_deleted: bool
) -> Iterator[tuple[str, Job | None]]:
    """Yield (place, last version) for the jobs that may have expired records, from the place that follows `after`.

    A place is a job's ID, or its shelf and ID, so a job can have two. Jobs without history are never read. Others that
    need no check are yielded as None, so the caller can pause.
    """
    others = (tables.job_backfills, tables.job_runs, tables.dead_slices, tables.dismissed_runs, tables.redriven_runs)
    sources = (tables.job_archive,) if only_deleted else (tables.job_archive, *others)
    rows = merge(*(_jobs_in(transaction, tables, table, after) for table in sources))
    for place, group in groupby(rows, itemgetter(0)):
        job = None
        if any(may_expire for _, may_expire in group):
            job_id = without_shelf(place).decode()
            if (value := encoded_job(transaction, tables, job_id)) is None:
                job = last_version(transaction, tables, job_id)
            elif not only_deleted:
                job = decode_job(value)
        yield place.decode(), job


def _jobs_in(transaction: Transaction, tables: Tables, table: Any, after: str) -> Iterator[tuple[bytes, bool]]:
    """Yield the place of each job that has rows in the table, and whether they may expire.

    Most jobs have only the row of their last tick. It can expire only after an update or a delete, and then the job
    is in `job_archive` for as long as the row exists. A restored run's row (version 0) stores no tick.
    """
    cursor = transaction.cursor(db=table)
    found = cursor.set_range(after.encode() + AFTER_SEPARATOR)
    while found:
        key, value = cursor.item()
        place = key.partition(SEPARATOR)[0]
        found = cursor.next()
        if has_more := cursor.key().startswith(place + SEPARATOR):
            found = cursor.set_range(place + AFTER_SEPARATOR)
        is_tick_row = table is tables.job_runs and bool(value)
        stores_next_tick = is_tick_row and unpack_row(value)[0] != 0
        yield place, has_more or not stores_next_tick


# Checks shared by the scan and apply


def needed_from_ms(transaction: Transaction, tables: Tables, job: Job) -> int | None:
    """Return the time from which the job's scheduled runs must be kept, or None if none must be."""
    return earliest_ms(revisited_from_ms(transaction, tables, job), doubted_from_ms(transaction, tables))


def earliest_ms(first_ms: int | None, second_ms: int | None) -> int | None:
    """Return the earlier of two optional times."""
    return first_ms if second_ms is None or (first_ms is not None and first_ms < second_ms) else second_ms


def doubted_from_ms(transaction: Transaction, tables: Tables) -> int | None:
    """Return the earliest tick that would come again if a recent gap in the cluster's time proved to be an error."""
    if not (gaps := read_gaps(transaction, tables)):
        return None
    now_ms = read_clock_ms(transaction, tables) or 0
    recent = [
        (from_ms, until_ms)
        for from_ms, until_ms in gaps
        if until_ms - from_ms > PRUNE_AFTER_MS and now_ms - until_ms < TIME_DOUBTED_MS
    ]
    if not recent:
        return None
    first_ms = now_ms - sum(until_ms - from_ms for from_ms, until_ms in recent)
    # The ticks that a gap skipped are one record, which is due at the gap's start.
    return min([first_ms, *(from_ms - FIRE_AHEAD_MAX_MS for from_ms, until_ms in recent if until_ms > first_ms)])


def revisited_from_ms(transaction: Transaction, tables: Tables, job: Job) -> int | None:
    """Return the earliest tick that the job's position in its schedule, an update or a resume depends on."""
    if job.deleted_ms is None and job.paused_ms is not None:
        # An edit can fire again a tick whose jitter had not passed when the pause began.
        unreleased_ms = job.paused_ms - round(job.jitter_s * 1000)
        return unreleased_ms if job.first_due_ms is None else min(unreleased_ms, job.first_due_ms)
    if job.deleted_ms is not None or job.first_due_ms is None:
        return None
    row = tick_row(transaction, tables, job)
    return job.first_due_ms if row is None else row.due_ms


def ended_ms(run: Run) -> int:
    """Return the time from which a finished run's age is counted."""
    return max(run.finished_ms or 0, run.until_ms or run.due_ms)


def _is_prunable(run_id: str, run: Run | None, needed_ms: int | None, ended_before_ms: int) -> bool:
    """Return whether a row of `job_runs` may be deleted with its run. `run` is None for a stub (archive.py)."""
    if run is None:
        return needed_ms is None or int(run_id[:12], 16) < needed_ms
    if run.state not in FINAL_STATES or ended_ms(run) >= ended_before_ms:
        return False
    return run.kind is not RunKind.SCHEDULED or needed_ms is None or run.due_ms < needed_ms


def _old_versions(transaction: Transaction, tables: Tables, job: Job, now_ms: int) -> Iterator[bytes]:
    """Yield the keys of archived versions that have no runs left and have expired.

    A version's runs are due at most one look-ahead after it was replaced, so only the oldest run must be checked.
    """
    versions = chain(_archived(transaction, tables, job.job_id), [(b"", job)] if job.deleted_ms is None else [])
    for (key, _), (_, successor) in pairwise(versions):
        replaced_ms = successor.updated_ms
        if replaced_ms > age_cutoff_ms(read_gaps(transaction, tables), now_ms, JOB_VERSIONS_KEPT_MS):
            return
        oldest_ms = _oldest_due_ms(transaction, tables, job.job_id)
        if oldest_ms is None or oldest_ms > replaced_ms + BURST_AHEAD_MAX_MS + CLOCK_SKEW_MAX_MS:
            yield key


def _archived(transaction: Transaction, tables: Tables, job_id: str) -> Iterator[tuple[bytes, Job]]:
    rows = transaction.rows(job_id.encode() + SEPARATOR, db=tables.job_archive)
    return ((key, decode_job(value)) for key, value in rows)


def _oldest_due_ms(transaction: Transaction, tables: Tables, job_id: str) -> int | None:
    """Return the due time of the job's oldest run, or None if it has no runs."""
    rows = JobRows(transaction, tables, job_id)
    firsts = chain(islice(rows.oldest(scheduled=True), 1), islice(rows.oldest(scheduled=False), 1))
    return min((due_ms for due_ms, _, _ in firsts), default=None)


def _backfills_of(transaction: Transaction, tables: Tables, job_id: str) -> Iterator[Backfill]:
    """Yield the job's backfills, oldest first."""
    prefix = job_backfill_key(job_id, "")
    for key, _ in transaction.rows(prefix, db=tables.job_backfills):
        yield decode_backfill(transaction.get(key[len(prefix) :], db=tables.backfills))


def _backfills_before_ms(transaction: Transaction, tables: Tables, job: Job, now_ms: int) -> int:
    """Return the time before which a backfill must have finished to expire.

    Backfills expire sooner if the job is deleted and has no runs left.
    """
    is_gone = job.deleted_ms is not None and _oldest_due_ms(transaction, tables, job.job_id) is None
    return age_cutoff_ms(read_gaps(transaction, tables), now_ms, PRUNE_AFTER_MS if is_gone else BACKFILLS_KEPT_MS)


def _is_backfill_expired(transaction: Transaction, tables: Tables, backfill: Backfill, before_ms: int) -> bool:
    """Return whether a backfill has expired. If it has args, it is kept while its runs exist, for redrives."""
    if backfill.finished_ms is None or backfill.finished_ms >= before_ms:
        return False
    if backfill.args is None:
        return True
    rows = JobRows(transaction, tables, backfill.job_id).oldest(scheduled=False, start=U64.pack(backfill.from_ms))
    return all(due_ms >= backfill.to_ms for due_ms, _, _ in islice(rows, 1))


def _is_tombstone_expired(transaction: Transaction, tables: Tables, job: Job, before_ms: int) -> bool:
    """Return whether a job was deleted before `before_ms` and has no runs or backfills left."""
    if job.deleted_ms is None or job.deleted_ms >= before_ms or count_expired(transaction, tables, job, TIME_MS_MAX, 1):
        return False
    has_runs = _oldest_due_ms(transaction, tables, job.job_id) is not None
    return not has_runs and next(_backfills_of(transaction, tables, job.job_id), None) is None


def _expired_redrives(
    transaction: Transaction, tables: Tables, job: Job, now_ms: int, *, is_removed: bool
) -> list[str]:
    """Return the runs whose redrive can be forgotten. The archived runs of a removed job are never read."""
    if is_removed:
        return redriven_run_ids(transaction, tables, job.job_id)
    return expired_redrives(transaction, tables, job.job_id, now_ms)


# Applying PruneRuns


def prune_runs(ctx: ApplyContext, command: PruneRuns) -> PlainReply:
    """Delete the listed records, silently skipping those that must be kept."""
    if sum(len(item.run_ids) for item in command.items) > PRUNED_RUNS_MAX:
        return PlainReply(code="malformed", detail=f"PruneRuns may list at most {PRUNED_RUNS_MAX} runs")
    items = ctx.each(command.items, attrgetter("job_id"))
    pruned = [run for item in items if not ctx.is_quarantined(item.job_id) for run in _prune(ctx, item)]
    if pruned:
        ctx.count("runs_pruned", sum(not run.repeats_node_runs for run in pruned))
        ctx.emit(EVERY_NODE, RunsPruned(runs=tuple((run.run_id, run.attempt) for run in pruned), by=ctx.proposer))
    return PlainReply()


def _prune(ctx: ApplyContext, item: PruneItem) -> list[Run]:
    job = ctx.job(item.job_id) or last_version(ctx.transaction, ctx.tables, item.job_id)
    if job is None or job.version != item.version:
        return []
    pruned = _prune_runs(ctx, job, item)
    if ticks := [run.until_ms or run.due_ms for run in pruned if run.kind is RunKind.SCHEDULED]:
        add_expired(ctx, job.job_id, (0, max(ticks)))
    if item.dead_before_ms is not None:
        delete_expired(ctx, job, min(item.dead_before_ms, ctx.now_ms - PRUNE_AFTER_MS))
    if item.versions:
        for key in list(_old_versions(ctx.transaction, ctx.tables, job, ctx.now_ms)):
            ctx.transaction.delete(key, db=ctx.tables.job_archive)
    _prune_backfills(ctx, job, item)
    is_removed = item.job and _is_tombstone_expired(ctx.transaction, ctx.tables, job, ctx.now_ms - PRUNE_AFTER_MS)
    forget_redrives(ctx, _expired_redrives(ctx.transaction, ctx.tables, job, ctx.now_ms, is_removed=is_removed))
    if is_removed and not redriven_run_ids(ctx.transaction, ctx.tables, job.job_id, 1):
        for key, _ in list(_archived(ctx.transaction, ctx.tables, job.job_id)):
            ctx.transaction.delete(key, db=ctx.tables.job_archive)
        unindex_deleted(ctx.transaction, ctx.tables, job)
        ctx.rows(job.job_id).forget_job()
        ctx.transaction.delete(job.job_id.encode(), db=ctx.tables.run_marks)
        ctx.transaction.delete(job.job_id.encode(), db=ctx.tables.expired_ticks)
        ctx.transaction.delete(job.job_id.encode(), db=ctx.tables.notification_failures)
    return pruned


def _prune_backfills(ctx: ApplyContext, job: Job, item: PruneItem) -> None:
    before_ms = _backfills_before_ms(ctx.transaction, ctx.tables, job, ctx.now_ms)
    for backfill_id in item.backfills:
        key = backfill_id.encode()
        backfill = ctx.transaction.read(key, ctx.tables.backfills, decode_backfill)
        if (
            backfill
            and backfill.job_id == job.job_id
            and _is_backfill_expired(ctx.transaction, ctx.tables, backfill, before_ms)
        ):
            ctx.transaction.delete(key, db=ctx.tables.backfills)
            ctx.transaction.delete(job_backfill_key(job.job_id, backfill_id), db=ctx.tables.job_backfills)


def _prune_runs(ctx: ApplyContext, job: Job, item: PruneItem) -> list[Run]:
    needed_ms, latest_ms = needed_from_ms(ctx.transaction, ctx.tables, job), ctx.now_ms - PRUNE_AFTER_MS
    pruned = []
    for run_id in item.run_ids:
        key, run = parse_run_id(run_id), ctx.run(run_id)
        if key is None or key.job_id != job.job_id or not _is_prunable(run_id, run, needed_ms, latest_ms):
            continue
        ctx.rows(job.job_id).delete(key)
        if run is not None:
            ctx.drop_run(run)
            if run.state is RunState.DEAD:
                ctx.transaction.delete(dead_key(run.team, run_id), db=ctx.tables.dead_runs)
                unlist_run(ctx, run)
            pruned.append(run)
    return pruned
