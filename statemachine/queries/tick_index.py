"""Read the rows that the check of next ticks and `horae verify` need."""

from collections.abc import Iterator
from heapq import merge
from itertools import groupby, islice
from typing import Literal, NamedTuple

from statemachine.jobs.completed import runs_used_before_deletion
from statemachine.model.health import WRONG_NEXT_TICK
from statemachine.model.records import Job, JobError, Run, RunKind, RunState, TickCheck
from statemachine.protocol.codec import decode_run, decoder_of
from statemachine.queries.job_index import JobIndex
from statemachine.queries.run_index import RUN_ID_IN
from statemachine.runs.max_runs import runs_used
from statemachine.store.expired_ticks import Span, read_expired
from statemachine.store.job_health import read_error
from statemachine.store.job_rows import JobRows, Row, unpack_row
from statemachine.store.keys import AFTER_SEPARATOR, SEPARATOR, U64, is_backfill_id, split_due_key
from statemachine.store.schedule_cursor import first_unrecorded
from statemachine.store.shelves import live_ids_from
from statemachine.store.tables import TICK_CHECK_KEY, TableReader

ScannedTable = Literal[
    "jobs",
    "late_jobs",
    "due",
    "runs",
    "timers",
    "claims",
    "waiting",
    "parked",
    "group_queue_by_job",
    "destination_queue_by_job",
    "task_queue",
]
LATE_JOBS_READ_MAX = 10_000
_ID_IN = RUN_ID_IN | {"due": lambda key: split_due_key(key)[2]}
_decode_error = decoder_of(JobError)
_decode_check = decoder_of(TickCheck)


class TickRecord(NamedTuple):
    """A row of a job's fired ticks. `run` is None if the run was archived."""

    due_ms: int
    job_version: int
    run: Run | None


class TickIndex(TableReader):
    """The stored next ticks and the records around them."""

    def last_check(self) -> TickCheck | None:
        """Return the conditions under which all jobs were last checked, or None if they never were."""
        return self._transaction.read(TICK_CHECK_KEY, self._tables.meta, _decode_check)

    def stored_ms(self, job: Job) -> int | None:
        """Return the job's stored next tick, also if it is paused or deleted."""
        return first_unrecorded(self._transaction, self._tables, job)

    def is_used_up(self, job: Job) -> bool:
        """Return whether the job, which may be deleted, has reached its `max_runs`."""
        count = runs_used if job.deleted_ms is None else runs_used_before_deletion
        return job.max_runs is not None and count(self._transaction, self._tables, job) >= job.max_runs

    def scan(self, table: ScannedTable, start: bytes) -> Iterator[tuple[bytes, str]]:
        """Yield each key of a table from `start` on, with the job id or run id in it."""
        if table == "jobs":
            return ((job_id, job_id.decode()) for job_id in live_ids_from(self._transaction, self._tables, start))
        id_in = _ID_IN.get(table, bytes.decode)
        return ((key, id_in(key)) for key, _ in self._transaction.rows(b"", start, db=getattr(self._tables, table)))

    def records_until(self, job_id: str, until_ms: int) -> Iterator[TickRecord]:
        """Yield the job's ticks that are due up to `until_ms`, newest first."""
        return self._records(self._rows(job_id).ticks_until(until_ms))

    def records_after(self, job_id: str, after_ms: int) -> Iterator[TickRecord]:
        """Yield the job's ticks that are due after `after_ms`, oldest first."""
        return self._records(self._rows(job_id).ticks_after(after_ms))

    def backfill_successes(self, job_id: str, first_ms: int, last_ms: int) -> Iterator[Run | None]:
        """Yield the job's stored backfill runs that succeeded, and None for each other row that it reads."""
        for due_ms, run_id, _ in self._rows(job_id).oldest(scheduled=False, start=U64.pack(max(first_ms, 0))):
            if due_ms > last_ms:
                return
            run = None
            if is_backfill_id(run_id):
                run = self._transaction.read(run_id.encode(), self._tables.runs, decode_run)
            yield run if run and (run.kind, run.state) == (RunKind.BACKFILL, RunState.SUCCEEDED) else None

    def expired(self, scope: str) -> list[Span]:
        """Return the due times for which runs were deleted. store/expired_ticks.py defines the scopes."""
        return read_expired(self._transaction, self._tables, scope)

    def job_ids(self, team: str | None, after_id: str) -> Iterator[str]:
        """Yield, in order, the ids of the team's live jobs and of all teams' deleted or changed jobs."""
        live = JobIndex(self._transaction, self._tables).by_id(team, after_id)
        return (job_id for job_id, _ in groupby(merge(live, self._archived_ids(after_id.encode()))))

    def _archived_ids(self, job_id: bytes) -> Iterator[str]:
        cursor = self._transaction.cursor(db=self._tables.job_archive)
        while cursor.set_range(job_id + AFTER_SEPARATOR):
            job_id = cursor.key().partition(SEPARATOR)[0]
            yield job_id.decode()

    def late_cause(self, job_id: str) -> JobError | None:
        """Return why a job is late, also if another health hides that."""
        return read_error(self._transaction, self._tables.late_jobs, job_id)

    def wrong_next_ticks(self) -> int:
        """Count the jobs with an uncorrected next tick, among the first LATE_JOBS_READ_MAX late jobs."""
        rows = islice(self._transaction.cursor(db=self._tables.late_jobs), LATE_JOBS_READ_MAX)
        return sum(_decode_error(value).reason == WRONG_NEXT_TICK for _, value in rows)

    def _rows(self, job_id: str) -> JobRows:
        return JobRows(self._transaction, self._tables, job_id)

    def _records(self, rows: Iterator[Row]) -> Iterator[TickRecord]:
        for due_ms, run_id, value in rows:
            run = self._transaction.read(run_id.encode(), self._tables.runs, decode_run)
            yield TickRecord(due_ms, unpack_row(value)[0], run)
