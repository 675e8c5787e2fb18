"""Give the jobs of cluster versions up to 6 their timelines and cursors, and mark the runs that they had withdrawn.

A job kept *cutoffs*, from which each run found out later that a change had withdrawn it. It kept the calendars and
limits of its unfired ticks apart from their schedules, and a resume looked back for the ticks of a pause by itself.
"""

from collections.abc import Iterator
from itertools import takewhile
from struct import Struct
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from statemachine.model.limits import CLOCK_SKEW_MAX_MS
from statemachine.model.records import (
    FINAL_STATES,
    EarlierSchedule,
    Job,
    Run,
    RunState,
    SkipReason,
    Withdrawal,
)
from statemachine.protocol.codec import decode_job, decode_run, decoder_of, encode
from statemachine.queries.run_index import RunIndex
from statemachine.queries.tick_index import TickIndex
from statemachine.store.apply_context import read_clock_ms
from statemachine.store.checksums import Transaction
from statemachine.store.job_rows import JobRows, unpack_row
from statemachine.store.keys import archive_key, is_tick, job_id_of, split_due_key
from statemachine.upgrade.batches import batches

_OLD_BUDGET = Struct(">QQQQ")
"""The runs used and the budget's ID, and then the job version that the limit stopped and its next tick."""
_BUDGET_BYTES = 16
_SPEC_FIELDS = ("expressions", "run_at_ms", "tz", "dst_gap", "dst_fold", "starts_at_ms", "ends_at_ms", "interval_mode")


class _Cutoff(NamedTuple):
    """A job change that withdrew the unstarted ticks of earlier versions that lay after both times."""

    version: int
    reason: SkipReason
    released_after_ms: int = -1
    due_after_ms: int = -1


class _OldFields(msgspec.Struct):
    """The fields that a job no longer has."""

    cutoffs: tuple[_Cutoff, ...] | None = None
    calendars_added: tuple[tuple[str, int], ...] | None = None
    """Each calendar with the time from which it excluded ticks."""
    earlier_max_runs: tuple[tuple[int, int | None], ...] | None = None
    """The replaced limits, each after the time up to which it applied."""


_decode_old_fields = decoder_of(_OldFields)


def convert(state: Transaction) -> None:
    run_ids = sorted(set(filter(None, RunIndex(state, state.tables).unfinished(set(RunState) - FINAL_STATES))))
    for run_id in run_ids:
        _convert_run(state, run_id)
    # Any other job has fired every tick of its past, so what it kept about that no longer matters.
    job_ids = {job_id_of(run_id).encode() for run_id in run_ids} | set(_jobs_behind(state))
    for job_id in sorted(job_ids):
        _convert_job(state, job_id)
    for rows in batches(state, state.tables.run_counts):
        for job_id, budget in rows:
            _convert_budget(state, job_id, budget)


def _jobs_behind(state: Transaction) -> Iterator[bytes]:
    """Yield the jobs that may have an unfired tick in the past."""
    tables = state.tables
    until_ms = (read_clock_ms(state, tables) or 0) + CLOCK_SKEW_MAX_MS
    due = (split_due_key(key) for key, _ in state.cursor(db=tables.due))
    yield from (job_id.encode() for _, _, job_id in takewhile(lambda row: row[0] <= until_ms, due))
    for table in (tables.paused_jobs, tables.quarantine, tables.run_counts):
        yield from (job_id for job_id, _ in state.cursor(db=table))


# Runs


def _convert_run(state: Transaction, run_id: str) -> None:
    tables = state.tables
    old = state.read(run_id.encode(), tables.runs, decode_run)
    stored_job = state.get(job_id_of(run_id).encode(), db=tables.jobs)
    if old is None or stored_job is None or old.state in FINAL_STATES or not is_tick(old):
        return
    job = decode_job(stored_job)
    run = old
    if old.jitter_until_ms is None and (jitter_ms := _jitter_ms(state, job, old.job_version)):
        run = replace(run, jitter_until_ms=min(old.ready_ms, old.due_ms + jitter_ms))
    if old.withdrawal is None:
        run = replace(run, withdrawal=_withdrawal(state, _cutoffs(job, _decode_old_fields(stored_job)), old))
    if run != old:
        state.put(run_id.encode(), encode(run), db=tables.runs)


def _jitter_ms(state: Transaction, job: Job, version: int) -> int:
    """Return the longest jitter of a version's ticks. An edit may have removed it since."""
    definition = state.read(archive_key(job.job_id, version), state.tables.job_archive, decode_job) or job
    return round(definition.jitter_s * 1000)


def _withdrawal(state: Transaction, cutoffs: tuple[_Cutoff, ...], run: Run) -> Withdrawal | None:
    """Return the mark of a withdrawn run. Its tick may have been fired again, and then withdrawn again."""
    first_reason = _cutoff_reason(cutoffs, run, run.job_version)
    if first_reason is None:
        return None
    if reason := _cutoff_reason(cutoffs, run, _fired_by(state, run)):
        return Withdrawal(reason)
    return Withdrawal(first_reason, run.rearm_release_ms or run.ready_ms)


def _fired_by(state: Transaction, run: Run) -> int:
    """Return the last job version that has fired the run's tick."""
    row = JobRows(state, state.tables, run.job_id).tick(run.due_ms)
    return run.job_version if row is None else max(run.job_version, unpack_row(row)[0])


def _cutoffs(job: Job, old: _OldFields) -> tuple[_Cutoff, ...]:
    """Return a job's cutoffs. Before version 6 it had none, because every change withdrew the future ticks."""
    if old.cutoffs is not None:
        return old.cutoffs
    reason = SkipReason.SUPERSEDED if job.paused_ms is None else SkipReason.PAUSED
    return (_Cutoff(job.version, reason, job.paused_ms or job.updated_ms),)


def _cutoff_reason(cutoffs: tuple[_Cutoff, ...], run: Run, version: int) -> SkipReason | None:
    """Return the skip reason if a change after `version` has withdrawn the run's tick."""
    for cutoff in () if run.retries else cutoffs:
        is_after = run.due_ms > cutoff.due_after_ms and not run.was_due_at(cutoff.released_after_ms)
        if version < cutoff.version and is_after:
            return cutoff.reason
    return None


# Jobs


def _convert_job(state: Transaction, job_id: bytes) -> None:
    stored = state.get(job_id, db=state.tables.jobs)
    if stored is None:
        return
    job = decode_job(stored)
    if job.version == 1:
        return
    old = _decode_old_fields(stored)
    job = _with_timeline(job, old)
    cutoffs = _cutoffs(job, old)
    # An edit of a paused job's timeline has moved the cursor back already.
    if job.paused_ms is not None and cutoffs and cutoffs[-1].reason is SkipReason.PAUSED:
        job = _with_cursor_of_pause(state, job, cutoffs[-1])
    state.put(job_id, encode(job), db=state.tables.jobs)


def _with_timeline(job: Job, old: _OldFields) -> Job:
    """Split the job's schedules wherever a calendar was added or a limit replaced, and give each part its settings."""
    added_ms = dict(old.calendars_added or ())
    limits = old.earlier_max_runs or ()
    splits_ms = sorted({at_ms - 1 for at_ms in added_ms.values()} | {until_ms for until_ms, _ in limits})
    schedules = list(job.earlier_schedules or ())
    after_ms = schedules[-1].until_ms if schedules and job.run_at_ms is None else job.ticks_after_ms
    # A `run_at` among the earlier ticks follows their settings. In a part of its own, it could count twice.
    is_among_earlier = job.run_at_ms is not None and bool(schedules) and job.run_at_ms <= schedules[-1].until_ms
    if splits_ms and after_ms < splits_ms[-1] and not is_among_earlier:
        spec = msgspec.json.encode({name: getattr(job, name) for name in _SPEC_FIELDS})
        schedules.append(EarlierSchedule(after_ms, splits_ms[-1], spec))
        after_ms = splits_ms[-1]
    parts = [
        part._replace(
            jitter_s=job.jitter_s,
            exclude_calendars=tuple([one for one in job.exclude_calendars if added_ms.get(one, 0) <= part.until_ms]),
            max_runs=next((limit for until_ms, limit in limits if part.until_ms <= until_ms), job.max_runs),
        )
        for schedule in schedules
        for part in _split(schedule, splits_ms)
    ]
    return replace(job, earlier_schedules=tuple(parts) or None, ticks_after_ms=after_ms)


def _split(schedule: EarlierSchedule, times_ms: list[int]) -> Iterator[EarlierSchedule]:
    after_ms = schedule.after_ms
    for at_ms in times_ms:
        if after_ms < at_ms < schedule.until_ms:
            yield schedule._replace(after_ms=after_ms, until_ms=at_ms)
            after_ms = at_ms
    yield schedule._replace(after_ms=after_ms)


def _with_cursor_of_pause(state: Transaction, job: Job, pause: _Cutoff) -> Job:
    """Move the cursor of a paused job back to the first tick that the pause has withdrawn."""
    after_ms = pause.released_after_ms - round(job.jitter_s * 1000)
    for record in TickIndex(state, state.tables).records_after(job.job_id, max(after_ms, 0)):
        if record.run is not None and _was_withdrawn_by(state, pause, record.run):
            return replace(job, first_due_ms=min(record.due_ms, job.first_due_ms or record.due_ms), stopped_ms=None)
    return job


def _was_withdrawn_by(state: Transaction, pause: _Cutoff, run: Run) -> bool:
    """Return whether the pause took back a tick that was going to run.

    A tick that the version before the pause did not fire was dropped earlier, or lies beyond the cursor.
    """
    version = pause.version - 1
    if _fired_by(state, run) != version or _cutoff_reason((pause,), run, version) is None:
        return False
    is_skipped = run.state is RunState.SKIPPED and run.reason == SkipReason.PAUSED and run.until_ms is None
    return is_skipped or run.is_withdrawn


def _convert_budget(state: Transaction, job_id: bytes, budget: bytes) -> None:
    """Keep the tick at which `max_runs` has stopped a job only in the job."""
    tables = state.tables
    *_, stopped_version, stopped_ms = _OLD_BUDGET.unpack(budget.ljust(_OLD_BUDGET.size, b"\0"))
    state.put(job_id, budget[:_BUDGET_BYTES], db=tables.run_counts)
    job = state.read(job_id, tables.jobs, decode_job)
    if job is None or job.first_due_ms is not None or not stopped_version:
        return
    if stopped_version == job.version - (job.paused_ms is not None):
        state.put(job_id, encode(replace(job, stopped_ms=stopped_ms)), db=tables.jobs)
