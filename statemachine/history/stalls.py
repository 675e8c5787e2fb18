"""Make a job late if its work is stuck outside the ready queue, which lateness.py scans.

A tick or an unfinished run is always in `due`, `timers`, `parked`, `group_queue`, `claims` or that queue, so the two
scans find every stop, whatever its cause. They report it, and repair/ intervenes, much later. A run in
`destination_queue` has already made its job failing.
"""

from collections.abc import Callable, Iterator
from functools import cached_property
from itertools import islice, takewhile

from msgspec.structs import replace

from statemachine.history.lateness import queued_since_ms
from statemachine.model.health import LOST_TICK_DETAILS, UNFIRED, UNREPORTED, WAITING
from statemachine.model.limits import CLOCK_SKEW_MAX_MS, LATE_ROWS_MAX, STALL_MIN_MS, STALL_ROWS_MAX
from statemachine.model.records import Job, JobError, RunState
from statemachine.protocol.codec import decode_job
from statemachine.runs.finished_queue import record_late_wait
from statemachine.runs.lifecycle import RUN_ID_AT
from statemachine.runs.overlap.blocked import note_parked
from statemachine.runs.scopes import parked_keys_of_job
from statemachine.runs.ticks.overdue import give_way
from statemachine.store.apply_context import ApplyContext
from statemachine.store.interruptions import last_resume_ms, read_outages
from statemachine.store.job_health import HealthChange, index_health, late_after_ms, mark_late, read_error, store_late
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


def scan_stalls(ctx: ApplyContext) -> None:
    """Continue the scan of each table."""
    if ctx.scheduling.pause is not None:
        return
    scan = _Scan(ctx)
    overdue = U64.pack(max(ctx.now_ms - STALL_MIN_MS, 0))
    scan.rows("due", overdue, LATE_ROWS_MAX, scan.check_tick)
    scan.rows("timers", overdue, LATE_ROWS_MAX, scan.check_timer)
    if scan.changes:
        index_health(ctx, scan.changes)
    scan.rows("parked", _NO_END, STALL_ROWS_MAX, scan.check_parked)
    scan.rows("claims", _NO_END, STALL_ROWS_MAX, scan.check_claim)
    if ctx.groups.has_any:
        scan.rows(_GROUPED, _NO_END, STALL_ROWS_MAX, scan.check_grouped)


class _Scan:
    """One step of the scan. Each check gets a live job, a run id and the key of the row."""

    def __init__(self, ctx: ApplyContext) -> None:
        self._ctx = ctx
        self.changes: list[HealthChange] = []
        """The jobs that unfired ticks and timers have made late. They are indexed together."""

    def rows(self, table: str, end: bytes, limit: int, check: Callable[[Job, str, bytes], None]) -> None:
        """Check the next `limit` rows before the key `end`, and store where to continue."""
        ctx, name = self._ctx, STALLS_KEY + table.encode()
        start = ctx.transaction.get(name, db=ctx.tables.meta)
        if table == _GROUPED:
            rows = self._first_of_each_job(start or b"")
        else:
            rows = ctx.transaction.rows(b"", start or b"", db=getattr(ctx.tables, table))
        keys = list(islice(takewhile(end.__gt__, (key for key, _ in rows)), limit + 1))
        run_id_at = RUN_ID_AT.get(table, _tick_id)
        for run_id, key in zip(ctx.each(map(run_id_at, keys[:limit])), keys, strict=False):
            if not ctx.is_quarantined(run_id) and (job := ctx.job(job_id_of(run_id))) is not None:
                check(job, run_id, key)
        if len(keys) > limit:
            ctx.transaction.put(name, keys[limit], db=ctx.tables.meta)
        elif start:
            ctx.transaction.delete(name, db=ctx.tables.meta)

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
            cause = known or JobError(
                run_id=run_id, at_ms=ctx.now_ms, reason=UNFIRED, detail=LOST_TICK_DETAILS[UNFIRED]
            )
            self.changes += store_late(ctx, job, known, cause)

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
        """The end of the last pause or outage, or 0."""
        ctx = self._ctx
        # A cluster whose work is stuck is idle, which can look like a short outage.
        outages = [(item.since_ms, item.until_ms or 0) for item in read_outages(ctx.transaction, ctx.tables)]
        outages_ms = [until_ms for from_ms, until_ms in outages if until_ms - from_ms > CLOCK_SKEW_MAX_MS]
        ends_ms = [last_resume_ms(ctx.transaction, ctx.tables), *outages_ms]
        return max((end_ms for end_ms in ends_ms if end_ms <= ctx.now_ms), default=0)


def _tick_id(key: bytes) -> str:
    due_ms, _, job_id = split_due_key(key)
    return run_id_of(job_id, due_ms)
