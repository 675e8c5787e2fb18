"""Make a job late if its work is stuck outside the ready queue, which lateness.py scans.

A tick or an unfinished run is always in `due`, `timers`, `parked`, `group_queue`, `claims` or that queue, so the two
scans find every stop, whatever its cause. They report it, and repair/ intervenes, much later. A run in
`destination_queue` has already made its job failing. The rows of `due`, `timers` and `claims` wait for the cluster, so
they are not checked while it is behind (store/behind.py).
"""

from collections.abc import Callable, Iterator
from functools import cached_property
from itertools import chain, islice, takewhile
from operator import attrgetter
from typing import NamedTuple

from msgspec.structs import replace

from statemachine.history.lateness import queued_since_ms
from statemachine.model.health import LOST_TICK_DETAILS, UNFIRED, UNREPORTED, WAITING
from statemachine.model.limits import LATE_ROWS_MAX, STALL_MIN_MS, STALL_ROWS_MAX
from statemachine.model.records import Job, JobError, RunState
from statemachine.protocol.codec import decode_job
from statemachine.runs.finished_queue import record_late_wait
from statemachine.runs.lifecycle import RUN_ID_AT
from statemachine.runs.overlap.blocked import note_parked
from statemachine.runs.scopes import parked_keys_of_job
from statemachine.runs.ticks.overdue import give_way
from statemachine.store.apply_context import ApplyContext
from statemachine.store.behind import end_if_caught_up, is_behind, note_waiting_jobs, recovered_ms, was_just_seen_behind
from statemachine.store.job_health import late_after_ms, mark_late, read_error
from statemachine.store.keys import (
    AFTER_SEPARATOR,
    U64,
    archive_key,
    is_backfill_id,
    job_id_of,
    run_id_of,
    split_due_key,
)
from statemachine.store.tables import STALLS_KEY

_NO_END = b"\xff"
_GROUPED = "group_queue_by_job"


class _Row(NamedTuple):
    run_id: str
    key: bytes


def scan_stalls(ctx: ApplyContext) -> None:
    """Continue the scan of each table."""
    if ctx.scheduling.pause is None:
        _Scan(ctx).step()
    end_if_caught_up(ctx)


class _Scan:
    """One step of the scan. Each check gets a live job, a run id and the key of the row."""

    def __init__(self, ctx: ApplyContext) -> None:
        self._ctx = ctx

    def step(self) -> None:
        ctx = self._ctx
        if not was_just_seen_behind(ctx):
            self._scan_overdue()
        self._check(self._next_rows("parked", _NO_END, STALL_ROWS_MAX), self.check_parked)
        if not is_behind(ctx):
            self._check(self._next_rows("claims", _NO_END, STALL_ROWS_MAX), self.check_claim)
        if ctx.groups.has_any:
            self._check(self._next_rows(_GROUPED, _NO_END, STALL_ROWS_MAX), self.check_grouped)

    def _scan_overdue(self) -> None:
        ctx = self._ctx
        end = U64.pack(max(ctx.now_ms - STALL_MIN_MS, 0))
        ticks = self._next_rows("due", end, LATE_ROWS_MAX)
        timers = self._next_rows("timers", end, LATE_ROWS_MAX)
        waiting = chain((row for row in self._each(ticks) if not self._is_deferred(row)), timers)
        note_waiting_jobs(ctx, (job_id_of(row.run_id) for row in waiting))
        if not is_behind(ctx):
            self._check(ticks, self.check_tick)
            self._check(timers, self.check_timer)

    def _is_deferred(self, tick: _Row) -> bool:
        """Return whether the job's last run is queued. The tick may be held back for it, so that run's wait counts."""
        ctx = self._ctx
        _, run_id, _ = next(ctx.rows(job_id_of(tick.run_id)).newest(scheduled=True), (0, None, b""))
        run = None if run_id is None else ctx.run(run_id)
        return run is not None and run.state is RunState.QUEUED

    def _next_rows(self, table: str, end: bytes, limit: int) -> list[_Row]:
        """Return the next `limit` rows before the key `end`, and store where to continue."""
        ctx, name = self._ctx, STALLS_KEY + table.encode()
        start = ctx.transaction.get(name, db=ctx.tables.meta)
        if table == _GROUPED:
            rows = self._first_of_each_job(start or b"")
        else:
            rows = ctx.transaction.rows(b"", start or b"", db=getattr(ctx.tables, table))
        keys = list(islice(takewhile(end.__gt__, (key for key, _ in rows)), limit + 1))
        if len(keys) > limit:
            ctx.transaction.put(name, keys[limit], db=ctx.tables.meta)
        elif start:
            ctx.transaction.delete(name, db=ctx.tables.meta)
        run_id_at = RUN_ID_AT.get(table, _tick_id)
        return [_Row(run_id_at(key), key) for key in keys[:limit]]

    def _each(self, rows: list[_Row]) -> Iterator[_Row]:
        return (row for row in self._ctx.each(rows, attrgetter("run_id")) if not self._ctx.is_quarantined(row.run_id))

    def _check(self, rows: list[_Row], check: Callable[[Job, str, bytes], None]) -> None:
        for run_id, key in self._each(rows):
            if (job := self._ctx.job(job_id_of(run_id))) is not None:
                check(job, run_id, key)

    def _first_of_each_job(self, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        cursor = self._ctx.transaction.cursor(db=self._ctx.tables.group_queue_by_job)
        while cursor.set_range(start):
            yield cursor.key(), b""
            start = cursor.key().partition(b"\0")[0] + AFTER_SEPARATOR

    def check_grouped(self, job: Job, run_id: str, _key: bytes) -> None:
        ctx, run = self._ctx, self._ctx.run(run_id)
        if run is None or run.turn is None or is_backfill_id(run_id):
            return
        if give_way(ctx, job, run):  # A paused group visits none of its runs.
            return
        if self._is_late(job, queued_since_ms(run)):
            detail = f"the run is due, but waits for group {run.turn.group}"
            mark_late(ctx, job, JobError(run_id=run_id, at_ms=ctx.now_ms, reason=WAITING, detail=detail))
            notify = ctx.notify_of(job)
            if notify is not None and "late" in notify.on and not (run.has_started or run.late_noted):
                ctx.put_run(replace(run, late_noted=True))
                record_late_wait(ctx, run, ctx.now_ms - run.release_ms)

    def check_tick(self, job: Job, run_id: str, key: bytes) -> None:
        # Catch-up waits for the job's parked runs, and an update or a resume may go back to an old tick.
        if not (self._has_parked and any(parked_keys_of_job(self._ctx, job.job_id))):
            self._check_unfired(job, run_id, max(split_due_key(key)[0], job.updated_ms))

    def check_timer(self, job: Job, run_id: str, key: bytes) -> None:
        run = self._ctx.run(run_id)
        self._check_unfired(job, run_id, max(split_due_key(key)[0], 0 if run is None else run.created_ms))

    def check_parked(self, job: Job, run_id: str, _key: bytes) -> None:
        if (run := self._ctx.run(run_id)) is not None:
            note_parked(self._ctx, job, run)

    def check_claim(self, job: Job, run_id: str, _key: bytes) -> None:
        ctx, run = self._ctx, self._ctx.run(run_id)
        if run is None or run.claimed_ms is None:
            return
        since_ms, missing = max(run.claimed_ms, run.release_ms, run.started_ms or 0), "start"
        if run.state is RunState.RUNNING:
            archived = archive_key(job.job_id, run.job_version)
            definition = ctx.transaction.read(archived, ctx.tables.job_archive, decode_job) or job
            since_ms, missing = since_ms + round((definition.timeout_s + definition.kill_grace_s) * 1000), "result"
        elif run.token > 1 and not (run.has_started or run.destination_wait or is_backfill_id(run_id)):
            # A new claim does not restart the wait, or a run that moves between failing or full nodes is never late.
            since_ms = max(run.release_ms, run.created_ms)
        if self._is_late(job, since_ms):
            detail = f"node {run.node} should have reported the {missing} of this run by now"
            mark_late(ctx, job, JobError(run_id=run_id, at_ms=ctx.now_ms, reason=UNREPORTED, detail=detail))
        elif run.turn is not None and run.state is RunState.CLAIMED and not is_backfill_id(run_id):
            since_ms = queued_since_ms(run)  # A group releases each claim anew.
            if self._is_late(job, since_ms):
                detail = f"the run is due, but waits for group {run.turn.group} or for a slot"
                mark_late(ctx, job, JobError(run_id=run_id, at_ms=ctx.now_ms, reason=WAITING, detail=detail))

    def _check_unfired(self, job: Job, run_id: str, since_ms: int) -> None:
        ctx = self._ctx
        if self._is_late(job, since_ms):
            known = read_error(ctx.transaction, ctx.tables.late_jobs, job.job_id)
            cause = JobError(run_id=run_id, at_ms=ctx.now_ms, reason=UNFIRED, detail=LOST_TICK_DETAILS[UNFIRED])
            mark_late(ctx, job, known or cause)

    def _is_late(self, job: Job, since_ms: int) -> bool:
        """Return whether the job has waited too long. After a pause or an outage, the nodes get that time again."""
        ctx = self._ctx
        limit_ms = ctx.now_ms - max(late_after_ms(ctx, job), STALL_MIN_MS)
        return since_ms <= limit_ms and self._recovered_ms <= limit_ms

    @cached_property
    def _has_parked(self) -> bool:
        return bool(self._ctx.transaction.count(self._ctx.tables.parked))

    @cached_property
    def _recovered_ms(self) -> int:
        return recovered_ms(self._ctx)


def _tick_id(key: bytes) -> str:
    due_ms, _, job_id = split_due_key(key)
    return run_id_of(job_id, due_ms)
