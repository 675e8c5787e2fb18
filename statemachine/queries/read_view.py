"""Queries on the state, as of one read transaction."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from heapq import merge
from itertools import islice
from typing import Any, NamedTuple

from msgspec.structs import replace

from statemachine.model.limits import (
    CALENDAR_NAME_LENGTH_MAX,
    JOB_ID_LENGTH_MAX,
    NODE_LENGTH_MAX,
    NONCE_LENGTH_MAX,
    RUNS_SCAN_MAX,
    TIME_MS_MAX,
)
from statemachine.model.records import (
    BUCKETS,
    Backfill,
    BucketOwner,
    Calendar,
    Counters,
    DueEntry,
    IdempotencyEntry,
    Job,
    Run,
    RunState,
    Session,
    TimerEntry,
)
from statemachine.protocol.codec import (
    decode_backfill,
    decode_bucket,
    decode_calendar,
    decode_due,
    decode_idempotency,
    decode_job,
    decode_run,
    decode_session,
    decode_timer,
)
from statemachine.queries.access import AccessQueries
from statemachine.queries.history import HistoryQueries
from statemachine.queries.jobs import JobQueries
from statemachine.queries.repair import HealingQueries
from statemachine.queries.upcoming import upcoming_ms
from statemachine.recovery.rollback import commands_failed_at
from statemachine.store.apply_context import NO_OWNER, read_clock_ms, read_counters
from statemachine.store.dead_letters import dead_run_ids
from statemachine.store.digest import digest_of
from statemachine.store.keys import (
    SEPARATOR,
    U16,
    U64,
    archive_key,
    due_key,
    job_backfill_key,
    pair_key,
    parse_run_id,
    row_suffix,
    row_prefix,
    row_run_id,
    session_prefix,
    split_due_key,
    split_session_key,
)
from statemachine.store.ready_queue import read_depth
from statemachine.store.schedule_cursor import (
    first_unrecorded,
    last_version,
    next_tick,
    recorded_ticks,
    rows_before,
    skipped_until,
)
from statemachine.store.tables import read_applied_index

DuePlace = tuple[int, int, str]
"""The key of a row in `due`, `timers` or `deadlines`: (at_ms, bucket, job id or run id)."""


class RunsPage(NamedTuple):
    """A page of runs, newest first. `next_key` is the `before_key` of the next page, or None on the last."""

    items: list[Run]
    next_key: str | None


class ReadView(JobQueries, HistoryQueries, HealingQueries, AccessQueries):
    """A consistent view of the state, valid until its transaction ends. Malformed ids are treated as not found."""

    def applied_index(self) -> int:
        return read_applied_index(self._transaction, self._tables)

    def digest(self) -> str:
        """Return a digest of the whole state. This reads every table."""
        return digest_of(self._transaction, self._tables)

    # Jobs

    def job(self, job_id: str) -> Job | None:
        """Return a job. A deleted job is returned in its last version, with `deleted_ms` set."""
        if not 1 <= len(job_id) <= JOB_ID_LENGTH_MAX:
            return None
        value = self._get(self._tables.jobs, job_id.encode())
        if value is not None:
            return decode_job(value)
        return last_version(self._transaction, self._tables, job_id)

    def job_version(self, job_id: str, version: int) -> Job | None:
        """Return a version of a job, or None if it is no longer kept."""
        job = self.job(job_id)
        if job is None or job.version == version:
            return job
        value = self._get(self._tables.job_archive, archive_key(job_id, version))
        return None if value is None else decode_job(value)

    def next_run_ms(self, job_id: str) -> int | None:
        """Return the job's next unfired tick, or None if it has none."""
        job = self.job(job_id)
        if job is None or job.deleted_ms is not None or job.quarantine is not None:
            return None
        return next_tick(self._transaction, self._tables, job)

    def upcoming_ms(self, job: Job) -> int | None:
        """Return when a live job next runs, including runs created ahead of time."""
        return upcoming_ms(self._transaction, self._tables, job, self.clock_ms() or 0)

    def first_unrecorded_ms(self, job_id: str) -> int | None:
        """Return a live job's first tick that has neither a run nor a skip record."""
        job = self.job(job_id)
        if job is None or job.deleted_ms is not None:
            return None
        return first_unrecorded(self._transaction, self._tables, job)

    def skipped_until_ms(self, job_id: str, from_ms: int) -> int | None:
        """Return the end of the job's last skipped range, or None if it ends before `from_ms`."""
        return skipped_until(self._transaction, self._tables, self.run, job_id, from_ms)

    def recorded_ticks(self, job_id: str, from_ms: int) -> frozenset[int]:
        """Return the due times of the job's scheduled records from `from_ms` on."""
        return recorded_ticks(self._transaction, self._tables, job_id, from_ms)

    def backfill(self, backfill_id: str) -> Backfill | None:
        if not 1 <= len(backfill_id) <= NONCE_LENGTH_MAX:
            return None
        value = self._get(self._tables.backfills, backfill_id.encode())
        return None if value is None else decode_backfill(value)

    def backfills_of(self, job_id: str, after: str | None = None) -> Iterator[Backfill]:
        """Yield the job's backfills, oldest first, starting after `after`."""
        prefix = job_backfill_key(job_id[:JOB_ID_LENGTH_MAX], "")
        start = prefix if after is None else prefix + after[:NONCE_LENGTH_MAX].encode() + SEPARATOR
        for key, _ in self._scan_prefix(self._tables.job_backfills, prefix, start):
            found = self.backfill(key[len(prefix) :].decode())
            assert found is not None, "a listed backfill must exist"
            yield found

    def active_backfills(self) -> Iterator[Backfill]:
        """Yield the running backfills of all jobs."""
        for key, _ in self._scan_prefix(self._tables.active_backfills, b""):
            found = self.backfill(key.decode())
            assert found is not None, "an active backfill must exist"
            yield found

    def backfill_outstanding(self, backfill_id: str) -> int:
        """Return the number of unfinished runs of a backfill."""
        return sum(1 for _ in self._scan_prefix(self._tables.backfill_runs, backfill_id.encode() + SEPARATOR))

    def calendar(self, name: str) -> Calendar | None:
        if not 1 <= len(name) <= CALENDAR_NAME_LENGTH_MAX:
            return None
        value = self._get(self._tables.calendars, name.encode())
        return None if value is None else decode_calendar(value)

    def calendars(self, after: str | None = None) -> Iterator[Calendar]:
        """Yield calendars in order of name, starting after `after`."""
        start = b"" if after is None else after[:CALENDAR_NAME_LENGTH_MAX].encode() + SEPARATOR
        for _, value in self._scan_prefix(self._tables.calendars, b"", start):
            yield decode_calendar(value)

    def idempotency_entry(self, team: str, key: str) -> IdempotencyEntry | None:
        """Return the record of a team's idempotency key. It may be older than IDEMPOTENCY_KEPT_MS."""
        value = self._get(self._tables.idempotency, pair_key(team, key))
        return None if value is None else decode_idempotency(value)

    # Ticks, timers and deadlines

    def due_until(
        self, horizon_ms: int, limit: int | None = None, after: DuePlace | None = None
    ) -> Iterator[tuple[int, int, str, DueEntry]]:
        """Yield (due_ms, bucket, job id, entry) for ticks up to `horizon_ms` in time order, starting after `after`."""
        for place, value in self._until(self._tables.due, horizon_ms, limit, after):
            yield (*place, decode_due(value))

    def timers_until(
        self, horizon_ms: int, limit: int | None = None, after: DuePlace | None = None
    ) -> Iterator[tuple[int, int, str, TimerEntry]]:
        """Yield (at_ms, bucket, run id, entry) for timers up to `horizon_ms` in time order, starting after `after`."""
        for place, value in self._until(self._tables.timers, horizon_ms, limit, after):
            yield (*place, decode_timer(value))

    def deadlines_until(self, horizon_ms: int) -> Iterator[DuePlace]:
        """Yield (at_ms, bucket, run id) for deadlines up to `horizon_ms` in time order."""
        for place, _ in self._until(self._tables.deadlines, horizon_ms, None, None):
            yield place

    # Runs

    def run(self, run_id: str) -> Run | None:
        if parse_run_id(run_id) is None:
            return None
        value = self._get(self._tables.runs, run_id.encode())
        return None if value is None else decode_run(value)

    def runs_of_job(
        self,
        job_id: str,
        states: Collection[RunState] = (),
        from_ms: int | None = None,
        to_ms: int | None = None,
        before_key: str | None = None,
        limit: int = 50,
    ) -> RunsPage:
        """Return a page of the job's runs due in [`from_ms`, `to_ms`), newest first, before the run id `before_key`.

        Empty `states` matches any state. A page may be shorter than `limit` and still have a successor.
        """
        items: list[Run] = []
        last = None
        for scanned, run_id in enumerate(self._run_ids(job_id, to_ms, before_key)):
            if len(items) == limit or scanned == RUNS_SCAN_MAX:
                return RunsPage(items, last)
            last = run_id
            run = self._existing_run(run_id)
            if from_ms is not None and run.due_ms < from_ms:
                break
            if not states or run.state in states:
                items.append(run)
        return RunsPage(items, None)

    def dead_runs(
        self, team: str | None = None, job_id: str | None = None, before_key: str | None = None, limit: int = 50
    ) -> RunsPage:
        """Return a page of dead runs, newest first, before the run id `before_key`, optionally of one team or job."""
        run_ids = list(islice(dead_run_ids(self._transaction, self._tables, team, job_id, before_key), limit + 1))
        items = [self._existing_run(run_id) for run_id in run_ids[:limit]]
        return RunsPage(items, items[-1].run_id if len(run_ids) > limit else None)

    def claims_of(self, node: str, incarnation: int) -> Iterator[tuple[str, int]]:
        """Yield (run id, token) for a session's claims, in order of due time."""
        prefix = session_prefix(node, incarnation)
        for key, value in self._scan_prefix(self._tables.claims, prefix):
            yield key[len(prefix) :].decode(), int(U64.unpack(value)[0])

    def stops_of(self, node: str, incarnation: int) -> Iterator[tuple[str, int]]:
        """Yield (run id, token) for a session's claims that must be stopped."""
        prefix = session_prefix(node, incarnation)
        for key, value in self._scan_prefix(self._tables.stops, prefix):
            yield key[len(prefix) :].decode(), int(U64.unpack(value)[0])

    def claims_of_job(self, job_id: str) -> Iterator[str | None]:
        """Yield the ids of the job's claimed runs.

        This scans all claims, and yields None for each claim of another job so that the caller can pause.
        """
        middle = b"-" + job_id.encode()
        for key, _ in self._scan_prefix(self._tables.claims, b""):
            run_id = key[key.index(SEPARATOR) + 1 + U64.size :]
            is_jobs = run_id[12:].startswith(middle) and run_id[12 + len(middle) :][:1] in (b"", b"-")
            yield run_id.decode() if is_jobs else None

    def queue_depth(self) -> list[int]:
        """Return the number of runs in the ready queue, indexed by priority (0-9)."""
        return read_depth(self._transaction, self._tables)

    # Sessions and buckets

    def session(self, node: str) -> Session | None:
        """Return the node's latest session, live or not."""
        if not 1 <= len(node) <= NODE_LENGTH_MAX:
            return None
        value = self._get(self._tables.sessions, node.encode())
        return None if value is None else decode_session(value)

    def sessions(self) -> list[Session]:
        """Return each node's latest session, live or not, in order of node id."""
        return [decode_session(value) for _, value in self._scan_prefix(self._tables.sessions, b"")]

    def ended_sessions(self) -> list[tuple[str, int]]:
        """Return (node, incarnation) for ended sessions that still have claims to revoke."""
        return [split_session_key(key) for key, _ in self._scan_prefix(self._tables.ended_sessions, b"")]

    def buckets(self) -> list[BucketOwner]:
        """Return the owners of all buckets, indexed by bucket."""
        cursor = self._transaction.cursor(db=self._tables.buckets)
        values = list(cursor.iternext(keys=False))
        decoded = {value: decode_bucket(value) for value in dict.fromkeys(values)}
        if len(values) == BUCKETS:  # every bucket has a row, so the keys need not be read
            return [decoded[value] for value in values]
        return [decoded.get(cursor.get(U16.pack(bucket)), NO_OWNER) for bucket in range(BUCKETS)]

    def clock_ms(self) -> int | None:
        """Return the cluster clock as of the last command, or None before the first session."""
        return read_clock_ms(self._transaction, self._tables)

    def counters(self) -> Counters:
        dead = {key.decode(): U64.unpack(value)[0] for key, value in self._scan_prefix(self._tables.dead_counts, b"")}
        return replace(read_counters(self._transaction, self._tables), dead_by_team=dead)

    def commands_failed_at(self, index: int) -> int | None:
        """Return `Counters.commands_failed` as of a past log index, or None if it is no longer known."""
        return commands_failed_at(self._transaction, self._tables, index)

    # Helpers

    def _until(
        self, table: Any, horizon_ms: int, limit: int | None, after: DuePlace | None
    ) -> Iterator[tuple[DuePlace, bytes]]:
        start = b"" if after is None else due_key(*after) + b"\0"
        for key, value in islice(self._scan_prefix(table, b"", start), limit):
            place = split_due_key(key)
            if place[0] > horizon_ms:
                return
            yield place, value

    def _run_ids(self, job_id: str, to_ms: int | None, before_key: str | None) -> Iterator[str]:
        """Yield the ids of the job's runs of all kinds, newest first."""
        if not 1 <= len(job_id) <= JOB_ID_LENGTH_MAX:
            return iter(())
        ends = [] if to_ms is None else [U64.pack(min(max(to_ms, 0), TIME_MS_MAX + 1))]
        before = None if before_key is None else parse_run_id(before_key)
        if before is not None:
            ends.append(row_suffix(before))
        return merge(*(self._rows(job_id, scheduled, ends) for scheduled in (True, False)), reverse=True)

    def _rows(self, job_id: str, scheduled: bool, ends: list[bytes]) -> Iterator[str]:
        prefix = row_prefix(job_id, scheduled=scheduled)
        end = prefix + min(ends) if ends else None
        for key, _ in rows_before(self._transaction, self._tables, prefix, end):
            yield row_run_id(job_id, key)

    def _existing_run(self, run_id: str) -> Run:
        value = self._get(self._tables.runs, run_id.encode())
        assert value is not None, "a row must have its run"
        return decode_run(value)
