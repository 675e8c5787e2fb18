"""Queries on the state, as of one read transaction."""

from collections.abc import Callable, Collection, Iterator
from functools import cache
from heapq import merge
from itertools import islice
from typing import Any, NamedTuple

from msgspec.structs import replace

from statemachine.access.grants import missing_grant, requires_tokens
from statemachine.access.idempotency import read_idempotency_entry
from statemachine.access.sealing import SealingScan
from statemachine.cluster.backups import may_claim_backup, read_backup_status
from statemachine.cluster.integrity import own_report, read_alarms
from statemachine.dead.index import DeadList
from statemachine.dead.redrives import current_retries_min
from statemachine.history.activity import NO_TEAM, Interval, Resolution, count_queued, read_series
from statemachine.history.archive import (
    NeededTimes,
    StoredJob,
    StoredRun,
    find_spare_ticks,
    is_archivable,
    stored_job,
    stored_runs,
)
from statemachine.history.notifications import read_failures, read_outbox
from statemachine.history.retention import ExpiredRecords, RetentionRule, find_expired, jobs_to_check
from statemachine.jobs.completed import crowded_out_before_ms, read_completed
from statemachine.jobs.versions import JobHistory, read_history
from statemachine.model.groups import Group, is_group_name
from statemachine.model.health import Health, job_error_of
from statemachine.model.history_files import HistoryFile, HistoryStatus
from statemachine.model.limits import (
    CALENDAR_NAME_LENGTH_MAX,
    CLOCK_SKEW_MAX_MS,
    DATA_KEY_TEAM,
    GROUP_VISITS_MAX,
    INT_MAX,
    JOB_ID_LENGTH_MAX,
    LAST_TICKS_MAX,
    NONCE_LENGTH_MAX,
    NOTIFICATION_BACKOFF_MAX_MS,
    PRUNED_RUNS_MAX,
    RUNS_SCAN_MAX,
    SECRET_NAME_LENGTH_MAX,
    TEAM_LENGTH_MAX,
    TIME_MS_MAX,
    TOKEN_ID_LENGTH_MAX,
    WORKER_ID_LENGTH_MAX,
)
from statemachine.model.records import (
    BUCKETS,
    DISCONNECTED,
    FINAL_STATES,
    Alarm,
    AuditEntry,
    Backfill,
    BackupStatus,
    BucketOwner,
    Calendar,
    CompletedJob,
    Counters,
    Destination,
    DigestReport,
    IdempotencyEntry,
    Interruption,
    Job,
    JobError,
    JobStats,
    Notification,
    NotificationFailure,
    ReplicaCheck,
    Run,
    RunKind,
    RunState,
    Scheduling,
    Secret,
    Session,
    Team,
    Token,
    Unreachable,
    WaitsFor,
)
from statemachine.model.timekeeping import ClockJump, Gaps, Timekeeping
from statemachine.model.workers import WorkerPool, WorkerSession, WorkerTotals
from statemachine.protocol.codec import (
    decode_audit_entry,
    decode_backfill,
    decode_bucket,
    decode_calendar,
    decode_job,
    decode_notification,
    decode_replica_check,
    decode_run,
    decode_secret,
    decode_session,
    decode_target_score,
    decode_team,
    decode_timer,
    decode_token,
    decode_unreachable,
)
from statemachine.protocol.commands import RepairTable, SpareTicks
from statemachine.queries.due_index import DueIndex, DuePlace, DueTick, rows_until
from statemachine.queries.job_index import JobIndex
from statemachine.queries.renewals import Renewals
from statemachine.queries.requirements import Requirements, requirements_after
from statemachine.queries.run_index import RunIndex
from statemachine.queries.task_index import TaskIndex
from statemachine.queries.tick_index import TickIndex
from statemachine.recovery.snapshot import digest_of
from statemachine.repair.defects import RepairScan, find_stuck
from statemachine.runs.lifecycle import RUN_ID_AT
from statemachine.runs.max_runs import runs_used
from statemachine.store.apply_context import (
    NO_OWNER,
    ApplyContext,
    read_clock_ms,
    read_counters,
    read_gaps,
    read_scheduling,
    read_timekeeping,
)
from statemachine.store.behind import read_behind
from statemachine.store.checksums import Transaction
from statemachine.store.deleted_names import deleted_ids
from statemachine.store.deleted_versions import VersionedKind, deleted_version
from statemachine.store.destinations import decode_destination, waited_key
from statemachine.store.groups import count_due, decode_group
from statemachine.store.interruptions import read_cluster_pauses, read_outages
from statemachine.store.job_health import read_error, read_health, read_stats
from statemachine.store.job_rows import AFTER_ALL, JobRows, row_suffix
from statemachine.store.keys import (
    KEY_BYTES_MAX,
    LANE_END,
    PINNED_START,
    SEPARATOR,
    U16,
    U64,
    UNMATCHED_START,
    archive_key,
    bounded_team,
    due_key,
    group_key,
    job_backfill_key,
    need_of,
    node_scopes_prefix,
    outbox_key,
    overlap_scope,
    parent_id_of,
    parked_prefix,
    parse_run_id,
    secret_key,
    session_prefix,
    split_fan_out_key,
    split_session_key,
    split_waiting_key,
    team_prefix,
)
from statemachine.store.manifest import history_files, read_history_status
from statemachine.store.ready_queue import is_recent, read_depth
from statemachine.store.rollup_queue import backlog_of
from statemachine.store.schedule_cursor import (
    first_unrecorded,
    last_version,
    next_tick,
    recorded_ticks,
    skipped_until,
    upcoming_ms,
)
from statemachine.store.sessions import decode_worker, read_pools, read_worker
from statemachine.store.shelves import encoded_job
from statemachine.store.tables import TableReader, read_applied_index
from statemachine.store.usage import TeamUse, count_of, read_use
from statemachine.store.version_history import read_version
from statemachine.successes import read_mark_ms

_UNSTARTED = (RunState.SCHEDULED, RunState.QUEUED, RunState.CLAIMED)


class TimerDue(NamedTuple):
    """A row of the `timers` index: a run that its bucket's owner must release at `at_ms`."""

    at_ms: int
    bucket: int
    run_id: str
    token: int
    team: str = ""
    kind: str = "release"


class RunsPage(NamedTuple):
    """A page of runs, newest first. `next_key` is the `before_key` of the next page, or None on the last."""

    items: list[Run]
    next_key: str | None


class ReadView(TableReader):
    """A consistent view of the state, valid until its transaction ends. Malformed ids are treated as not found."""

    def applied_index(self) -> int:
        return read_applied_index(self._transaction, self._tables)

    def overlay(self) -> Transaction:
        """Return a private, writable copy of the state for `apply_to_overlay`. It is valid as long as this view."""
        return self._transaction.overlay()

    def digest(self) -> str:
        """Return a digest of the whole state. This reads every table."""
        return digest_of(self._transaction, self._tables)

    # Jobs

    def job(self, job_id: str) -> Job | None:
        """Return a job. A deleted job is returned in its last version, with `deleted_ms` set."""
        if not 1 <= len(job_id) <= JOB_ID_LENGTH_MAX:
            return None
        value = encoded_job(self._transaction, self._tables, job_id)
        if value is not None:
            return decode_job(value)
        return last_version(self._transaction, self._tables, job_id)

    def jobs(
        self, team: str | None = None, name: str | None = None, after_id: str | None = None, limit: int | None = 50
    ) -> list[Job]:
        """Return live jobs in order of id, starting after `after_id`, optionally filtered by team and exact name."""
        return list(islice(self.jobs_after(team, name, after_id), limit))

    def jobs_after(
        self, team: str | None = None, name: str | None = None, after_id: str | None = None
    ) -> Iterator[Job]:
        """Yield the same jobs as `jobs`, without a limit."""
        index = self.job_index()
        for job_id in index.by_id(team, after_id) if name is None else index.named(team, name):
            if job_id > (after_id or ""):
                yield decode_job(encoded_job(self._transaction, self._tables, job_id))

    def deleted_jobs(self, team: str | None, name: str, after: str | None = None) -> Iterator[Job]:
        """Yield the deleted jobs of this name that have a history, by team and then newest first."""
        return filter(None, map(self.job, deleted_ids(self._transaction, self._tables, team, name, after or "")))

    def requirements_after(self, place: str) -> Iterator[Requirements]:
        """Yield what each live job needs, in the order of the table, starting after a place in it."""
        return requirements_after(self._transaction, self._tables, place)

    def job_rows(self, job_id: str) -> JobRows:
        return JobRows(self._transaction, self._tables, job_id)

    def job_index(self) -> JobIndex:
        return JobIndex(self._transaction, self._tables)

    def quarantined_jobs(self, after_id: str | None = None) -> Iterator[Job]:
        """Yield the live quarantined jobs in order of id, starting after `after_id`."""
        start = (after_id or "")[:JOB_ID_LENGTH_MAX].encode() + SEPARATOR
        for key, _ in self._transaction.rows(b"", start, db=self._tables.quarantine):
            value = encoded_job(self._transaction, self._tables, key.decode())
            if value is not None:
                yield decode_job(value)

    def job_version(self, job_id: str, version: int) -> Job | None:
        """Return a version of a job, or None if it is no longer kept."""
        job = self.job(job_id)
        if job is None or job.version == version:
            return job
        return self._transaction.read(archive_key(job_id, version), self._tables.job_archive, decode_job)

    def superseded_by(self, run: Run) -> int | None:
        """Return the version of a run's job if the run has an earlier one, INT_MAX if the job is deleted, or None."""
        job = self.job(run.job_id)
        if job is None or job.deleted_ms is not None:
            return INT_MAX
        return None if job.version == run.job_version else job.version

    def job_history(self, job_id: str) -> JobHistory | None:
        """Return the kept versions of a live or deleted job, or None if it is unknown."""
        job = self.job(job_id)
        return None if job is None else read_history(self._transaction, self._tables, job)

    def next_run_ms(self, job_id: str) -> int | None:
        """Return the job's next unfired tick, or None if it has none."""
        job = self.job(job_id)
        if job is None or job.deleted_ms is not None or job.quarantine is not None:
            return None
        return next_tick(self._transaction, self._tables, job)

    def upcoming_ms(self, job: Job, after_ms: int) -> int | None:
        """Return the first tick after a time whose run has not started, or else the live job's next tick."""
        return upcoming_ms(self._transaction, self._tables, job, after_ms)

    def is_finished(self, job: Job) -> bool:
        """Return whether a live job has no tick left, and the runs of its last ticks have ended."""
        if first_unrecorded(self._transaction, self._tables, job) is not None:
            return False
        last = islice(self.tick_index().records_until(job.job_id, TIME_MS_MAX), LAST_TICKS_MAX)
        return all(tick.run is None or tick.run.state in FINAL_STATES for tick in last)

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

    def previous_success_ms(self, job: Job) -> int | None:
        """Return the position of an incremental job. An `all_nodes` job has none, because each node has its own."""
        has_position = job.uses_previous_success and not job.all_nodes
        return read_mark_ms(self._transaction, self._tables, job.job_id) if has_position else None

    def runs_used(self, job: Job) -> int:
        """Return the number of ticks that count against a live job's `max_runs`."""
        return runs_used(self._transaction, self._tables, job)

    def crowded_out_before_ms(self, team: str) -> int:
        """Return the time before which the team's finished one-offs are too many to keep, or 0."""
        return crowded_out_before_ms(self._transaction, self._tables, team)

    def completed_job(self, team: str, name: str) -> CompletedJob | None:
        """Return the record of a job that `after_completion: delete` removed, if it is remembered."""
        return read_completed(self._transaction, self._tables, team, name)

    def tick_index(self) -> TickIndex:
        return TickIndex(self._transaction, self._tables)

    # Backfills, calendars, groups and idempotency keys

    def backfill(self, backfill_id: str) -> Backfill | None:
        return self._record(self._tables.backfills, backfill_id, NONCE_LENGTH_MAX, decode_backfill)

    def backfills_of(self, job_id: str, after: str | None = None) -> Iterator[Backfill]:
        """Yield the job's backfills, oldest first, starting after `after`."""
        prefix = job_backfill_key(job_id[:JOB_ID_LENGTH_MAX], "")
        start = prefix if after is None else prefix + after[:NONCE_LENGTH_MAX].encode() + SEPARATOR
        for key, _ in self._transaction.rows(prefix, start, db=self._tables.job_backfills):
            found = self.backfill(key[len(prefix) :].decode())
            assert found is not None, "a listed backfill must exist"
            yield found

    def active_backfills(self) -> Iterator[Backfill]:
        """Yield the running backfills of all jobs."""
        for key, _ in self._transaction.cursor(db=self._tables.active_backfills):
            found = self.backfill(key.decode())
            assert found is not None, "an active backfill must exist"
            yield found

    def backfill_outstanding(self, backfill_id: str) -> int:
        """Return the number of unfinished runs of a backfill."""
        return sum(1 for _ in self._transaction.rows(backfill_id.encode() + SEPARATOR, db=self._tables.backfill_runs))

    def calendar(self, name: str) -> Calendar | None:
        return self._record(self._tables.calendars, name, CALENDAR_NAME_LENGTH_MAX, decode_calendar)

    def calendars(self, after: str | None = None) -> Iterator[Calendar]:
        """Yield calendars in order of name, starting after `after`."""
        start = b"" if after is None else after[:CALENDAR_NAME_LENGTH_MAX].encode() + SEPARATOR
        for _, value in self._transaction.rows(b"", start, db=self._tables.calendars):
            yield decode_calendar(value)

    def group(self, team: str, name: str) -> Group | None:
        key = group_key(bounded_team(team), name)
        return self._transaction.read(key, self._tables.groups, decode_group) if is_group_name(name) else None

    def groups(self, team: str | None = None, after: tuple[str, str] | None = None) -> Iterator[Group]:
        """Yield the concurrency groups of one team or of all, in order of (team, name), starting after `after`."""
        prefix = b"" if team is None else team_prefix(bounded_team(team))
        start = b"" if after is None else (group_key(*after) + SEPARATOR)[:KEY_BYTES_MAX]
        for _, value in self._transaction.rows(prefix, max(prefix, start), db=self._tables.groups):
            yield decode_group(value)

    def due_in_group(self, group: Group, now_ms: int) -> int:
        """Count a group's runs that wait for it or for a destination, without the ticks that were fired ahead."""
        held_back = self._transaction.number(group_key(group.team, group.name), self._tables.destination_queue_counts)
        return held_back + count_due(self._transaction, self._tables, group, max(now_ms, self.clock_ms() or 0))

    def next_group_timer_ms(self) -> int | None:
        """Return when a group next needs a dispatch, or None if none does."""
        rows = self._transaction.rows(b"", db=self._tables.group_timers)
        return next((U64.unpack_from(key)[0] for key, _ in rows), None)

    def walked_jobs(self, after: str = "") -> Iterator[str]:
        """Yield the IDs after `after` of the changed jobs whose walk has not ended, in order."""
        for key, _ in self._transaction.rows(b"", after.encode() + b"\0", db=self._tables.walks):
            yield key.decode()

    def idempotency_entry(self, team: str, key: str) -> IdempotencyEntry | None:
        """Return the record of a team's idempotency key. It may be older than IDEMPOTENCY_KEPT_MS."""
        return read_idempotency_entry(self._transaction, self._tables, team, key)

    # Ticks, timers and deadlines

    def due_until(self, horizon_ms: int, limit: int | None = None, after: DuePlace | None = None) -> Iterator[DueTick]:
        """Yield the ticks up to `horizon_ms` in time order, starting after `after`."""
        return self.due_index().until(horizon_ms, limit, after)

    def due_tick(self, job_id: str, due_ms: int) -> DueTick | None:
        """Return the job's next tick if it is at `due_ms`, or else None."""
        return self.due_index().tick(job_id, due_ms)

    def due_counts(self, from_ms: int, until_ms: int, owned: Collection[int]) -> tuple[dict[int, int], int]:
        """Estimate the ticks in each second. See `DueIndex.counts`."""
        return self.due_index().counts(from_ms, until_ms, owned)

    def due_index(self) -> DueIndex:
        return DueIndex(self._transaction, self._tables)

    def last_tick_run(self, job_id: str, until_ms: int) -> Run | None:
        """Return the record of the job's last fired tick up to `until_ms`, or None if it has none or was archived."""
        rows = self.job_rows(job_id).ticks_until(until_ms)
        return next((self.run(run_id) for _, run_id, _ in rows), None)

    def is_tick_waiting(self, job_id: str, until_ms: int, claimed_by_ms: int = TIME_MS_MAX) -> bool:
        """Return whether the run of the job's last tick up to `until_ms` is unstarted and waits only for a node.

        A run that was claimed after `claimed_by_ms` does not count: it has probably run, and its report is on its way.
        """
        run = self.last_tick_run(job_id, until_ms)
        if run is None:
            return False
        if run.state is RunState.CLAIMED and (run.claimed_ms or 0) > claimed_by_ms:
            return False
        is_held = run.parked or run.waits_for is WaitsFor.GROUP or run.destination_wait
        return run.state in _UNSTARTED and not (is_held or run.has_started)

    def timers_until(
        self, horizon_ms: int, limit: int | None = None, after: DuePlace | None = None
    ) -> Iterator[TimerDue]:
        """Yield the timers up to `horizon_ms` in time order, starting after `after`."""
        decode = cache(decode_timer)  # As in `due_until`.
        for place, value in rows_until(self._transaction, self._tables.timers, horizon_ms, limit, after):
            entry = decode(value)
            yield TimerDue._make((*place, entry.token, entry.team, entry.kind))

    def has_timer(self, timer: TimerDue) -> bool:
        """Return whether a timer from an earlier view is still set."""
        entry = self._transaction.read(due_key(*timer[:3]), self._tables.timers, decode_timer)
        return entry is not None and entry.token == timer.token

    def deadlines_until(self, horizon_ms: int) -> Iterator[DuePlace]:
        """Yield (at_ms, bucket, run id) for deadlines up to `horizon_ms` in time order."""
        for place, _ in rows_until(self._transaction, self._tables.deadlines, horizon_ms, None, None):
            yield place

    # Runs

    def run(self, run_id: str) -> Run | None:
        if parse_run_id(run_id) is None:
            return None
        return self._transaction.read(run_id.encode(), self._tables.runs, decode_run)

    def run_index(self) -> RunIndex:
        return RunIndex(self._transaction, self._tables)

    def node_run_args(self, run_id: str) -> bytes | None:
        """Return the args override of a node run, which only its parent or the parent's backfill stores."""
        parent_id = parent_id_of(run_id)
        key = parse_run_id(parent_id)
        owner = self.backfill(key.nonce) if key is not None and key.kind is RunKind.BACKFILL else self.run(parent_id)
        return None if owner is None else owner.args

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
            run = self.run(run_id)
            if run is None:  # archived
                continue
            if from_ms is not None and run.due_ms < from_ms:
                break
            if not states or run.state in states:
                items.append(run)
        return RunsPage(items, None)

    def stored_runs_of_job(self, job_id: str) -> Iterator[Run]:
        """Yield the job's runs that have not been archived, newest first."""
        return filter(None, map(self.run, self._run_ids(job_id, None, None)))

    def has_parked_runs(self, job_id: str) -> bool:
        """Return whether a run of the job waits for another of its runs."""
        prefixes = (parked_prefix(job_id), node_scopes_prefix(job_id))
        return any(any(self._transaction.rows(prefix, db=self._tables.parked)) for prefix in prefixes)

    def blocking_run_id(self, run: Run) -> str | None:
        """Return the oldest active run in the scope of a parked run."""
        prefix = parked_prefix(overlap_scope(run))
        return next(
            (key[len(prefix) :].decode() for key, _ in self._transaction.rows(prefix, db=self._tables.active_by_job)),
            None,
        )

    @property
    def task_index(self) -> TaskIndex:
        return TaskIndex(self._transaction, self._tables)

    @property
    def dead_list(self) -> DeadList:
        return DeadList(self._transaction, self._tables)

    def claims_of(self, node: str, incarnation: int) -> Iterator[tuple[str, int]]:
        """Yield (run id, token) for a session's claims, in order of due time."""
        return self._tokens(self._tables.claims, session_prefix(node, incarnation))

    def disconnected_claims(self, node: str) -> int:
        """Count the started attempts that wait for the node's next session."""
        return sum(1 for _ in self.claims_of(node, DISCONNECTED))

    def stops_of(self, node: str, incarnation: int) -> Iterator[tuple[str, int]]:
        """Yield (run id, token) for a session's claims that must be stopped."""
        return self._tokens(self._tables.stops, session_prefix(node, incarnation))

    def claimed_run_ids(self) -> Iterator[str]:
        """Yield the run ids of all claims, including those of ended sessions."""
        for key, _ in self._transaction.cursor(db=self._tables.claims):
            yield key[key.index(SEPARATOR) + 1 + U64.size :].decode()

    def claims_of_jobs(self, job_ids: Collection[str]) -> Iterator[str | None]:
        """Yield the ids of the claimed runs of these jobs.

        This scans all claims and yields None for those of other jobs, so that the caller can let other tasks run.
        """
        wanted = {job_id.encode() for job_id in job_ids}
        for key, _ in self._transaction.cursor(db=self._tables.claims):
            run_id = key[key.index(SEPARATOR) + 1 + U64.size :]
            yield run_id.decode() if run_id[13:].partition(b"-")[0] in wanted else None

    # The ready queue

    def waiting_run_ids(self) -> Iterator[str]:
        """Yield the ids of the runs in the ready queue, in key order."""
        for key, _ in self._transaction.cursor(db=self._tables.waiting):
            yield split_waiting_key(key)[3]

    def blocked_run_ids(self) -> Iterator[str]:
        """Yield the ids of the runs that wait for another run, a group, a destination, a task's worker or a fan-out."""
        for name in ("parked", "group_queue_by_job", "destination_queue_by_job", "task_queue", "fan_outs"):
            run_id_at = RUN_ID_AT.get(name, split_fan_out_key)
            yield from (run_id_at(key) for key, _ in self._transaction.cursor(db=getattr(self._tables, name)))

    def needs_waiting(self) -> Iterator[tuple[bytes, Run]]:
        """Yield each need (runs/lanes.py) with one of its waiting runs, except needs for a tag that no node has."""
        cursor = self._transaction.cursor(db=self._tables.waiting)
        found = cursor.first()
        while found and (key := cursor.key()) < UNMATCHED_START:
            value = self._transaction.get(split_waiting_key(key)[3].encode(), db=self._tables.runs)
            assert value is not None, "a waiting run must exist"
            yield need_of(key), decode_run(value)
            found = cursor.set_range(need_of(key) + LANE_END)

    def need_depth(self, need: bytes, limit: int) -> int:
        """Count the runs that wait with this need, up to the limit."""
        return sum(1 for _ in islice(self._transaction.rows(need, db=self._tables.waiting), limit))

    def unmatched_depth(self, limit: int) -> int:
        """Count the runs that wait for a tag that no node has, up to the limit."""
        rows = islice(self._transaction.rows(b"", UNMATCHED_START, db=self._tables.waiting), limit)
        return sum(key < PINNED_START for key, _ in rows)

    def slow_targets(self) -> list[str]:
        """Return the names of slow targets, once per team, among the first RUNS_SCAN_MAX scores."""
        rows = islice(self._transaction.cursor(db=self._tables.targets), RUNS_SCAN_MAX)
        scores = [decode_target_score(value) for _, value in rows]
        return sorted(score.target for score in scores if score.slow)

    def outstanding_runs(self) -> int:
        """Count the runs that are in the ready queue, held by a session, or waiting to create node runs."""
        tables = (self._tables.waiting, self._tables.claims, self._tables.fan_outs)
        return sum(self._transaction.count(table) for table in tables)

    def rollup_backlog(self) -> int:
        """Count the run results that job statistics and notifications do not reflect yet."""
        return backlog_of(self._transaction, self._tables)

    def queue_depth(self) -> list[int]:
        """Return the number of runs in the ready queue, indexed by priority (0-9)."""
        return read_depth(self._transaction, self._tables)

    def queued_runs(self, team: str | None, now_ms: int) -> int | None:
        """Count the due runs that wait for a slot, a group, a destination or a task worker.

        Return None if there are too many to count one team's. Beyond GROUP_VISITS_MAX groups with a queue, the result
        includes their ticks that were fired ahead.
        """
        total, teams = count_queued(self._transaction, self._tables, now_ms)
        groups = (group for group in self.groups(team) if group.waiting)
        counted = islice(groups, GROUP_VISITS_MAX)
        grouped = sum(count_due(self._transaction, self._tables, group, now_ms) for group in counted)
        grouped += sum(group.waiting for group in groups)
        if (tasks := self.task_index.due_runs(team, now_ms)) is None:
            return None
        if team is None:
            return total + grouped + tasks + self._transaction.count(self._tables.destination_queue_by_job)
        held_back = count_of(self._transaction, self._tables.destination_queue_counts, bounded_team(team))
        return None if teams is None else teams[team] + grouped + tasks + held_back

    # Sessions and buckets

    def session(self, node: str) -> Session | None:
        """Return the node's latest session, live or not."""
        if not 1 <= len(node) <= WORKER_ID_LENGTH_MAX:
            return None
        value = self._transaction.get(node.encode(), db=self._tables.sessions)
        return read_worker(self._transaction, self._tables, node) if value is None else decode_session(value)

    def sessions(self) -> list[Session]:
        """Return the latest session, live or not, of each node that has a replica, in order of node id."""
        return [decode_session(value) for _, value in self._transaction.cursor(db=self._tables.sessions)]

    def timeout_scale(self, node: str) -> int:
        """Return the factor by which a node's latest session extends its timeouts."""
        return int.from_bytes(self._transaction.get(node.encode(), db=self._tables.timeout_scales) or b"\1")

    def workers(self, after: str = "", prefix: str = "") -> Iterator[WorkerSession]:
        """Yield the latest session, live or not, of each stateless worker whose id follows `after`, in order of id."""
        start = after[:WORKER_ID_LENGTH_MAX].encode() + SEPARATOR
        rows = self._transaction.rows(prefix[: WORKER_ID_LENGTH_MAX + 1].encode(), start, db=self._tables.workers)
        return (decode_worker(value) for _, value in rows)

    def worker_pools(self) -> list[WorkerPool]:
        return list(read_pools(self._transaction, self._tables).values())

    def worker_totals(self) -> WorkerTotals:
        return WorkerTotals(*map(sum, zip(*(pool.totals for pool in self.worker_pools()), strict=True)))

    def renewals(self) -> Renewals:
        return Renewals(self._transaction, self._tables)

    def ended_sessions(self) -> list[tuple[str, int]]:
        """Return (node, incarnation) for ended sessions that still have claims to revoke."""
        return [split_session_key(key) for key, _ in self._transaction.cursor(db=self._tables.ended_sessions)]

    def buckets(self) -> list[BucketOwner]:
        """Return the owners of all buckets, indexed by bucket."""
        rows = dict(self._transaction.cursor(db=self._tables.buckets))
        decoded = {value: decode_bucket(value) for value in dict.fromkeys(rows.values())}
        if len(rows) == BUCKETS:
            return [decoded[value] for value in rows.values()]
        return [decoded.get(rows.get(U16.pack(bucket), b""), NO_OWNER) for bucket in range(BUCKETS)]

    def owned_buckets(self, node: str) -> dict[int, int]:
        """Return the epoch of each bucket that the node owns."""
        return {bucket: owner.epoch for bucket, owner in enumerate(self.buckets()) if owner.node == node}

    def cluster_version(self) -> int:
        return read_version(self._transaction, self._tables)

    def clock_ms(self) -> int | None:
        """Return the cluster clock as of the last command, or None before the first session."""
        return read_clock_ms(self._transaction, self._tables)

    def clock_at_ms(self, now_ms: int) -> int | None:
        """Return the cluster clock as a command with the timestamp `now_ms` would find it, having advanced it."""
        clock_ms = self.clock_ms()
        advances = self.timekeeping() is not None and 0 < now_ms - (clock_ms or 0) <= CLOCK_SKEW_MAX_MS
        return now_ms if advances else clock_ms

    def timekeeping(self) -> Timekeeping | None:
        """Return the history of the cluster clock, or None until the leader keeps the time."""
        return read_timekeeping(self._transaction, self._tables)

    def clock_jump(self) -> ClockJump | None:
        """Return the jump of the members' wall clocks that the cluster is not following, if any."""
        timekeeping = self.timekeeping()
        return None if timekeeping is None else timekeeping.jump

    def clock_gaps(self) -> Gaps:
        """Return the periods that the cluster clock skipped. Use `age_cutoff_ms` with them to delete by age."""
        return read_gaps(self._transaction, self._tables)

    def destinations(self, team: str | None = None) -> Iterator[Destination]:
        """Yield the destinations that have recently refused runs, of one team or of all.

        Those with the same name are adjacent. Some may have no waiting runs.
        """
        prefix = b"" if team is None else team_prefix(bounded_team(team))
        return (decode_destination(value) for _, value in self._transaction.rows(prefix, db=self._tables.destinations))

    def destination_of(self, run: Run) -> Destination | None:
        """Return the destination for which a run waits or has waited."""
        return self._transaction.read(waited_key(run), self._tables.destinations, decode_destination)

    def teams_with_destinations(self) -> Iterator[str]:
        """Yield the teams that have `destinations`."""
        return (key[:-1].decode() for key, _ in self._transaction.cursor(db=self._tables.destination_counts))

    def unreachable(self, team: str, now_ms: int) -> list[Unreachable]:
        """Return the team's targets that a live node cannot reach although another can, latest failure first."""
        entries = self._transaction.load(team.encode(), self._tables.unreachable, decode_unreachable) or ()
        live = {node for node in {entry.node for entry in entries} if (session := self.session(node)) and session.live}
        return [entry for entry in entries if entry.node in live and is_recent(entry, now_ms)]

    def teams_with_unreachable(self) -> Iterator[str]:
        """Yield the teams for which `unreachable` may return something."""
        return (key.decode() for key, _ in self._transaction.cursor(db=self._tables.unreachable))

    def alarms(self) -> tuple[Alarm, ...]:
        return read_alarms(self._transaction, self._tables)

    def backup_status(self) -> BackupStatus:
        return read_backup_status(self._transaction, self._tables)

    def may_claim_backup(self, node: str, due_ms: int, now_ms: int) -> bool:
        return may_claim_backup(self._transaction, self._tables, node, due_ms, now_ms)

    def scheduling(self) -> Scheduling:
        return read_scheduling(self._transaction, self._tables)

    def cluster_pauses(self) -> tuple[Interruption, ...]:
        """Return the cluster's recent pauses that have ended, oldest first."""
        return read_cluster_pauses(self._transaction, self._tables)

    def outages(self) -> tuple[Interruption, ...]:
        """Return the cluster's recent outages, oldest first."""
        return read_outages(self._transaction, self._tables)

    def counters(self) -> Counters:
        dead = {
            key.decode(): U64.unpack(value)[0] for key, value in self._transaction.cursor(db=self._tables.dead_counts)
        }
        return replace(read_counters(self._transaction, self._tables), dead_by_team=dead)

    def digest_report(self) -> DigestReport:
        """Return this replica's digest at the latest checkpoint, and the time of its last complete scrub."""
        return own_report(self._transaction, self._tables)

    def replica_checks(self) -> dict[str, ReplicaCheck]:
        """Return each node's latest digest report, compared with this replica."""
        rows = self._transaction.cursor(db=self._tables.replica_checks)
        return {key.decode(): decode_replica_check(value) for key, value in rows}

    # Teams and access

    def team(self, team: str) -> Team | None:
        """Return the team's settings, or None if it uses the defaults."""
        return self._record(self._tables.teams, team, TEAM_LENGTH_MAX, decode_team)

    def team_use(self, team: str) -> TeamUse:
        return read_use(self._transaction, self._tables, team[:TEAM_LENGTH_MAX] or " ")

    def team_names(self, after: str | None = None) -> Iterator[str]:
        """Yield, in order and starting after `after`, the teams that have settings, jobs or claims."""
        start = b"" if after is None else team_prefix(after[:TEAM_LENGTH_MAX])
        tables = (self._tables.teams, self._tables.team_use)
        last = None
        for key, _ in merge(*(self._transaction.rows(b"", start, db=table) for table in tables)):
            if key != last:
                yield key.decode()
            last = key

    def requires_tokens(self) -> bool:
        """Return whether every node must authenticate its callers."""
        return requires_tokens(self._transaction, self._tables)

    def missing_grant(self, job: Job) -> str | None:
        """Return an error message if the job's team may not use its target type, else None."""
        return missing_grant(self._transaction, self._tables, job)

    def token(self, token_id: str) -> Token | None:
        """Return a token, even if it has expired. None if it is unknown or revoked."""
        return self._record(self._tables.tokens, token_id, TOKEN_ID_LENGTH_MAX, decode_token)

    def tokens(self, after: str | None = None) -> Iterator[Token]:
        """Yield tokens in order of id, starting after `after`."""
        start = b"" if after is None else after[:TOKEN_ID_LENGTH_MAX].encode() + SEPARATOR
        for _, value in self._transaction.rows(b"", start, db=self._tables.tokens):
            yield decode_token(value)

    def deleted_version(self, kind: VersionedKind, *names: str) -> int:
        """Return the version after which a new object of this name starts."""
        return deleted_version(self._transaction, self._tables, kind, *names)

    def secret(self, team: str, name: str) -> Secret | None:
        """Return a team's secret, still encrypted."""
        if not (1 <= len(team) <= TEAM_LENGTH_MAX and 1 <= len(name) <= SECRET_NAME_LENGTH_MAX):
            return None
        return self._transaction.read(secret_key(team, name), self._tables.secrets, decode_secret)

    def secrets(self, team: str | None = None, after: tuple[str, str] | None = None) -> Iterator[Secret]:
        """Yield the secrets of one team or of all, in order of (team, name), starting after `after`."""
        return (secret for secret in self.secrets_and_data_keys(team, after) if secret.team != DATA_KEY_TEAM)

    def secrets_and_data_keys(self, team: str | None, after: tuple[str, str] | None) -> Iterator[Secret]:
        """Yield what `secrets` does, and the data keys: everything that the encryption key protects."""
        prefix = b"" if team is None else team_prefix(team[:TEAM_LENGTH_MAX])
        start = b""
        if after is not None:
            start = secret_key(after[0][:TEAM_LENGTH_MAX], after[1][:SECRET_NAME_LENGTH_MAX]) + SEPARATOR
        for _, value in self._transaction.rows(prefix, start, db=self._tables.secrets):
            yield decode_secret(value)

    def sealing_scan(self) -> SealingScan:
        return SealingScan(self._transaction, self._tables)

    def secrets_by_key(self) -> dict[str, int]:
        """Return the number of stored secrets for each encryption key fingerprint."""
        rows = self._transaction.cursor(db=self._tables.secret_keys)
        return {key[:-1].decode(): U64.unpack(value)[0] for key, value in rows}

    def audit_entries(self, before: int = INT_MAX) -> Iterator[AuditEntry]:
        """Yield audit entries numbered below `before`, newest first."""
        rows = self._transaction.rows_before(b"", U64.pack(before), db=self._tables.audit)
        return (decode_audit_entry(value) for _, value in rows)

    def audit_entries_after(self, number: int) -> Iterator[AuditEntry]:
        """Yield audit entries numbered above `number`, oldest first."""
        rows = self._transaction.rows(b"", U64.pack(number + 1), db=self._tables.audit)
        return (decode_audit_entry(value) for _, value in rows)

    def audit_removed_after(self, number: int) -> int:
        """Return how many entries like this one, by its caller and on its day, were removed as overflow."""
        return self._transaction.number(U64.pack(number), self._tables.audit_removed)

    # History, retention and repair

    def job_stats(self, job_id: str) -> JobStats:
        """Return the job's statistics, which lag its runs by a second or two."""
        return read_stats(self._transaction, self._tables, job_id)

    def job_health(self, job: Job) -> Health:
        """Return a live job's indexed health. It lags like the statistics."""
        return read_health(self._transaction, self._tables, job)

    def behind_since_ms(self) -> int | None:
        """Return since when the cluster has been behind, or None if it keeps up."""
        behind = read_behind(self._transaction, self._tables)
        return None if behind is None else behind.since_ms

    def last_error(self, job_id: str, health: Health, stats: JobStats) -> JobError | None:
        """Return why a job is late if that is its health, else its last failure, however old."""
        table = self._tables.late_jobs if health == "late" else self._tables.last_failures
        error = read_error(self._transaction, table, job_id)
        if error is not None or stats.last_failure_run_id is None or stats.last_failure_ms is None:
            return error
        run = self.run(stats.last_failure_run_id)  # Deleting a job removes its row.
        detail = run.attempts[-1].detail if run and run.state is RunState.DEAD and run.attempts else None
        return job_error_of(stats.last_failure_run_id, stats.last_failure_ms, run.reason if run else None, detail)

    def activity(self, resolution: Resolution, team: str | None, now_ms: int) -> list[Interval]:
        """Return the time series of one team or of all teams, oldest first."""
        name = NO_TEAM if team is None else bounded_team(team)
        return read_series(self._transaction, self._tables, resolution, name, now_ms)

    def notifications_until(self, horizon_ms: int) -> Iterator[Notification]:
        """Yield the pending notifications due by `horizon_ms`, earliest first."""
        end = outbox_key(horizon_ms + 1, 0)
        for key, value in self._transaction.cursor(db=self._tables.outbox):
            if key >= end:
                return
            yield decode_notification(value)

    def notifications_due(self, now_ms: int) -> Iterator[Notification]:
        """Yield the notifications to deliver now. No backoff explains a distant time, so the clock has gone back."""
        yield from self.notifications_until(now_ms)
        distant = outbox_key(now_ms + NOTIFICATION_BACKOFF_MAX_MS + CLOCK_SKEW_MAX_MS, 0)
        for _, value in self._transaction.rows(b"", distant, db=self._tables.outbox):
            yield decode_notification(value)

    def notification_failures(self, job_id: str) -> list[NotificationFailure]:
        """Return the last failure of each destination that the job's notifications do not reach, newest first."""
        return read_failures(self._transaction, self._tables, job_id)

    def jobs_with_notification_failures(self, from_id: str = "") -> Iterator[Job]:
        """Yield the jobs that have `notification_failures` in order of id, including deleted ones."""
        rows = self._transaction.rows(b"", from_id.encode(), db=self._tables.notification_failures)
        return filter(None, (self.job(key.decode()) for key, _ in rows))

    def notifications_pending(self) -> int:
        """Return the number of pending notifications."""
        return read_outbox(self._transaction, self._tables)[1]

    def jobs_to_check(self, after: str = "", *, only_deleted: bool = False) -> Iterator[tuple[str, Job | None]]:
        """Yield the jobs that have history, each with its place in the scan. A job is None if nothing can expire."""
        return jobs_to_check(self._transaction, self._tables, after, only_deleted=only_deleted)

    def find_expired(
        self, job: Job, keep: RetentionRule, now_ms: int, runs_max: int = PRUNED_RUNS_MAX
    ) -> ExpiredRecords:
        """Return the job's records that have expired under `keep`. `now_ms` is the cluster clock."""
        return find_expired(self._transaction, self._tables, job, keep, now_ms, runs_max)

    def current_retries_min(self, run_id: str) -> int:
        """Return the value of `retries` below which an archived copy of the run predates a redrive."""
        return current_retries_min(self._transaction, self._tables, run_id)

    def history_status(self) -> HistoryStatus:
        return read_history_status(self._transaction, self._tables)

    def history_files(self, from_ms: int | None = None, to_ms: int | None = None) -> Iterator[HistoryFile]:
        """Yield the archive's files that may have runs due in [`from_ms`, `to_ms`), newest day first."""
        return history_files(self._transaction, self._tables, from_ms, to_ms)

    def stored_runs(self, after_id: str, before_ms: int) -> Iterator[StoredRun]:
        """Yield the runs with ids above `after_id` that were due before `before_ms`, in order of id."""
        return stored_runs(self._transaction, self._tables, after_id, before_ms)

    def stored_job(self, job_id: str) -> StoredJob | None:
        """Return a live or deleted job with what `spare_ticks` needs."""
        return stored_job(self._transaction, self._tables, job_id)

    def spare_ticks(self, stored: StoredJob, run: Run, known: NeededTimes) -> SpareTicks | None:
        """Return the job's rows that ArchiveRuns can delete with one of its runs, or None."""
        return find_spare_ticks(self._transaction, self._tables, stored, run, known)

    def is_archivable(self, job: Job, run: Run, ended_before_ms: int) -> bool:
        """Return whether the job's run ended before `ended_before_ms` and the state machine no longer needs it."""
        return is_archivable(self._transaction, self._tables, job, run, ended_before_ms)

    def find_stuck(
        self, table: RepairTable, after_key: bytes | None, *, rows_max: int, keys_max: int, until_ms: int | None = None
    ) -> RepairScan:
        """Scan up to `rows_max` rows after `after_key`, and return at most `keys_max` keys that need repair.

        In a table ordered by time, the scan ends at `until_ms`.
        """
        ctx = ApplyContext(self._transaction, self._tables, proposer="")
        return find_stuck(ctx, table, after_key, rows_max, keys_max, until_ms)

    # Helpers

    def _record[T](self, table: Any, key: str, length_max: int, decode: Callable[[bytes], T]) -> T | None:
        return self._transaction.read(key.encode(), table, decode) if 1 <= len(key) <= length_max else None

    def _tokens(self, table: Any, prefix: bytes) -> Iterator[tuple[str, int]]:
        for key, value in self._transaction.rows(prefix, db=table):
            yield key[len(prefix) :].decode(), int.from_bytes(value)

    def _run_ids(self, job_id: str, to_ms: int | None, before_key: str | None) -> Iterator[str]:
        """Yield the ids of the job's runs of all kinds, newest first."""
        if not 1 <= len(job_id) <= JOB_ID_LENGTH_MAX:
            return iter(())
        ends = [] if to_ms is None else [U64.pack(min(max(to_ms, 0), TIME_MS_MAX + 1))]
        before = None if before_key is None else parse_run_id(before_key)
        if before is not None:
            ends.append(row_suffix(before))
        return self.job_rows(job_id).run_ids_before(min(ends, default=AFTER_ALL))
