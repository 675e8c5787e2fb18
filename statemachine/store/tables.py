"""The layout of the state in LMDB, and how to open it.

There are two complete sets of tables, and the parity of the generation in `state/meta` selects the active one. A
snapshot is received into the standby set and activated by a single write (`State.flip`). Both sets always exist, so the
handles of readers in other processes stay valid.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any

import lmdb

from statemachine.model.cluster_version import UnsupportedVersion
from statemachine.model.records import FORMAT_VERSION
from statemachine.store.checksums import Table, Transaction
from statemachine.store.errors import CorruptState
from statemachine.store.keys import U64
from statemachine.store.read_ahead import ReadAhead

MAP_SIZE_BYTES = 64 * 1024**3
"""The LMDB map size for tests and tools. A node passes its own, because a reader needs at least the writer's."""
DATABASES_MAX = 256
"""Both sets of state tables, the Raft log's tables, and spare capacity."""
READERS_MAX = 512

META_NAME = b"state/meta"
LEDGER_NAME = "ledger"
FIRST_GENERATION = 1
GENERATION_KEY = b"generation"
FORMAT_KEY = b"format"
APPLIED_KEY = b"applied_index"
COUNTERS_KEY = b"counters"
DEPTH_KEY = b"queue_depth"
CLOCK_KEY = b"clock"
TIMEKEEPING_KEY = b"timekeeping"
CHECKPOINTS_KEY = b"checkpoints"
LAST_FAILURE_KEY = b"last_failure"
TICK_CHECK_KEY = b"tick_check"
TURN_KEY = b"turn"
OUTBOX_KEY = b"outbox"
LATE_KEY = b"late"
LATE_UNMATCHED_KEY = b"late_unmatched"
ALARMS_KEY = b"alarms"
BACKUPS_KEY = b"backups"
DEAD_LIST_KEY = b"dead_list"
GROUP_TOKEN_KEY = b"group_token"
HISTORY_KEY = b"history"
INTERRUPTIONS_KEY = b"interruptions"
OUTAGES_KEY = b"outages"
SCHEDULING_KEY = b"scheduling"
TOKENS_REQUIRED_KEY = b"tokens_required"
LATE_PINNED_KEY = b"late_pinned"
LATE_TASKS_KEY = b"late_tasks/"
"""The team at which history/task_queues.py continues or, followed by a team, the key."""
TASKS_SCANNED_KEY = b"tasks_scanned"
VERSIONS_KEY = b"cluster_versions"
QUEUE_SAMPLED_KEY = b"queue_sampled"
POSTPONED_KEY = b"postponed/"
"""Followed by a time and a scope whose parked runs exceeded the budget of an apply (runs/overlap/promotion.py)."""
BEHIND_KEY = b"behind"
STALLS_KEY = b"stalls/"
"""Followed by the name of a table: the key at which history/stalls.py continues."""
_READ_DAMAGE: tuple[type[Exception], ...] = (
    *(lmdb.CorruptedError, lmdb.InvalidError, lmdb.PageNotFoundError, lmdb.CursorFullError, lmdb.ProblemError),
    # The catalog of named databases is damaged. A missing row never raises NotFoundError.
    *(lmdb.BadDbiError, lmdb.IncompatibleError, lmdb.BadTxnError, lmdb.NotFoundError),
)


@dataclass(frozen=True, kw_only=True, slots=True)
class Tables:
    """The `Table` handles of one set. Each comment gives key → value."""

    meta: Any  # applied_index, counters, queue_depth, clock, turn, late
    jobs: Any  # shelf job_id → Job (live ones only)
    job_archive: Any  # job_id \0 version → Job: earlier versions, and the last one of a deleted job
    names: Any  # name key, team → job_id
    team_names: Any  # team \0 name key → job_id
    deleted_names: Any  # digest of name, team \0 newest first, job_id → job_id (deleted_names.py)
    paused_jobs: Any  # job_id → nothing
    pause_ends: Any  # paused_until_ms, job_id → team
    source_jobs: Any  # digest of a source filter, job_id → nothing: applied and imported jobs
    completed_jobs: Any  # team \0 name key → CompletedJob, and their order (jobs/completed.py)
    label_jobs: Any  # team or nothing \0 digests of name, value, job_id → nothing
    health_jobs: Any  # team or nothing \0 health, job_id → nothing, unless it is new or healthy (job_health.py)
    health_counts: Any  # team or nothing \0 → number of jobs by health
    late_jobs: Any  # job_id → JobError: why the job is late
    last_failures: Any  # job_id → JobError
    team_jobs: Any  # team \0 job_id → nothing
    quarantine: Any  # job_id → nothing
    teams: Any  # team → Team
    targets: Any  # digests of team, target name → TargetScore, if it is not 0
    unreachable: Any  # team → the Unreachable targets of its jobs, by node
    destinations: Any  # team \0 digests of name, connection → Destination, if it has refused runs (destinations.py)
    destination_counts: Any  # team \0 → number of its rows in destinations
    destination_queue: Any  # key of destinations, order, position → next_ms, run_id: waiting runs, in three orders
    destination_queue_by_job: Any  # job_id \0 job version, run_id → nothing: the same runs
    destination_queue_counts: Any  # team \0, or key of groups → number of those runs
    destination_timers: Any  # at_ms, key of destinations → nothing; or 0, job_id of a changed job
    team_use: Any  # team → TeamUse
    backfills: Any  # backfill_id → Backfill
    job_backfills: Any  # job_id \0 backfill_id → nothing
    active_backfills: Any  # backfill_id → team: running backfills
    backfill_runs: Any  # backfill_id \0 run_id → nothing: unfinished runs
    calendars: Any  # name → Calendar
    calendar_jobs: Any  # calendar \0 job_id → nothing: live jobs that use the calendar
    groups: Any  # team \0 name \0 → Group
    group_jobs: Any  # key of groups, job_id → nothing: live jobs in the group
    group_queue: Any  # key of groups, class release_ms run_id → nothing: runs that wait for their group
    group_queue_by_job: Any  # job_id \0 job version, is backfill, run_id → nothing: the same runs
    group_timers: Any  # at_ms, key of groups → nothing; or 0, job_id of a changed job (dispatch/groups.py)
    applications: Any  # team \0 name \0 → Application
    tasks: Any  # key of applications, name \0 → Task
    task_queue: Any  # key of tasks, class release_ms run_id → nothing: runs that wait for a worker
    task_workers: Any  # key of applications, name → TaskWorker
    due: Any  # due_ms, stripe, job_id → DueEntry (due_keys.py)
    timers: Any  # at_ms, bucket, run_id → TimerEntry
    deadlines: Any  # at_ms, bucket, run_id → nothing
    runs: Any  # run_id → Run
    runs_by_state: Any  # state \0 run_id → nothing: cancelled and skipped runs (run_filters.py)
    run_nodes: Any  # start of a run_id → checksums of the nodes that these runs have had
    shelves: Any  # job_id, or ~ job_id if it is deleted → shelf (shelves.py)
    job_runs: Any  # shelf job_id \0 class due_ms suffix → (job version, next tick) for ticks
    run_marks: Any  # job_id → the run_id up to which its unfinished runs are in unfinished_runs (unfinished.py)
    unfinished_runs: Any  # job_id \0 run_id → nothing
    walks: Any  # job_id → Walk: changed jobs whose runs have not all been visited (walks.py)
    waiting: Any  # need, team \0 class release_ms run_id → nothing
    claims: Any  # node \0 incarnation run_id → token
    stops: Any  # like claims: the claims that must be stopped
    run_counts: Any  # job_id → max_runs budget (runs/max_runs.py)
    success_marks: Any  # scope → due time up to which runs have succeeded, node of a node run (successes.py)
    ended: Any  # sequence number → RollupEntry, or a list of them (rollup_queue.py)
    activity: Any  # step_ms, start_ms, team or nothing for the total → Activity (history/activity.py)
    history_files: Any  # day, sequence number → HistoryFile: the manifest of the archive
    expired_ticks: Any  # job_id or another scope → spans of due times whose runs were deleted (expired_ticks.py)
    job_stats: Any  # shelf job_id → JobStats
    dead_runs: Any  # team \0 run_id → nothing
    dead_counts: Any  # team → total number of runs that ended dead
    dead_slices: Any  # job_id \0 cause \0 last stamp → DeadSlice: the dead list (statemachine/dead)
    dead_groups: Any  # team \0 job_id \0 cause \0 → number of runs, last stamp
    dead_group_order: Any  # team or nothing \0 last stamp, key of dead_groups → nothing
    dead_list_counts: Any  # team or nothing \0 → number of runs in the dead list
    dismissed_runs: Any  # job_id \0 stamp run_id → nothing: runs that were dismissed one by one
    redriven_runs: Any  # job_id \0 run_id → lowest current `retries`, time of the redrive (dead/redrives.py)
    active_by_job: Any  # scope \0 run_id → "c" if catch-up: runs that count against a concurrency limit
    parked: Any  # scope \0 release_ms run_id → "c" if catch-up: runs blocked by that limit
    fan_outs: Any  # team \0 class [place \0] run_id → nothing: parent runs with work to do (dispatch/fan_out.py)
    node_run_use: Any  # team → its use of the limits on node runs (runs/node_runs.py)
    outbox: Any  # next_ms, number → Notification
    outbox_counts: Any  # team \0 → number of its pending notifications
    notification_failures: Any  # job_id → NotificationFailure of each failing destination, newest first
    alert_timers: Any  # at_ms or 0 for now, job_id or run_id → nothing (history/alerts.py)
    incidents: Any  # job_id → Incident
    sessions: Any  # node → Session
    workers: Any  # node → WorkerSession
    timeout_scales: Any  # node → the timeout scale of its latest session (1 byte), unless that is 1
    worker_pools: Any  # pool id → WorkerPool
    pool_workers: Any  # pool id, node → nothing (sessions.py)
    free_workers: Any  # kind, ahead, room, pool id, node → nothing (sessions.py)
    ended_sessions: Any  # node \0 incarnation → `started_until_ms`, if known: sessions with claims left to revoke
    replica_checks: Any  # node → ReplicaCheck
    buckets: Any  # bucket → BucketOwner
    idempotency: Any  # digests of team, key → IdempotencyEntry
    idempotency_times: Any  # created_ms, key → nothing
    proposers: Any  # node → Proposer
    results: Any  # node \0 incarnation, seq → replies
    tokens: Any  # token_id → Token
    token_names: Any  # digests of name, team (or digest of person, token_id) → token_id
    token_counts: Any  # team \0 → number of its tokens
    secrets: Any  # team \0 name → Secret
    secret_keys: Any  # encryption key fingerprint \0 → number of secrets
    deleted_versions: Any  # short digest of kind and name → highest version at a deletion (deleted_versions.py)
    audit: Any  # sequence number → AuditEntry
    audit_series: Any  # digests of owner, kind → AuditSeries (access/audit_retention.py)
    audit_overflow: Any  # key of audit_series, number → number of the caller's last entry within the allowance, or 0
    audit_removed: Any  # that last number → how many of those overflow entries were removed
    rotation: Any  # need → the key of `waiting` at which its scan resumes (queue_scan.py); see also worker_ring.py


TABLE_NAMES = ("meta", *sorted(field.name for field in fields(Tables) if field.name != "meta"))
"""In snapshot order. `meta` is first, so that a recipient sees the cluster version before any table it may not know."""


def open_environment(path: Any, *, readonly: bool = False, map_bytes: int = MAP_SIZE_BYTES) -> Any:
    """Open the LMDB directory as its only writer, or read-only. Raise `lmdb.Error` on failure.

    Scans ask for their own pages (read_ahead.py).
    """
    return lmdb.open(
        path,
        map_size=map_bytes,
        max_dbs=DATABASES_MAX,
        max_readers=READERS_MAX,
        readonly=readonly,
        create=not readonly,
        lock=True,
        readahead=False,
    )


def slot_prefix(generation: int) -> str:
    """Return the start of the LMDB names of the tables that are active in a generation."""
    return "state/00000001/" if generation % 2 else "state/00000002/"


class State:
    """Handles of both sets of tables. Each transaction determines which set is active.

    Once a damaged row has been found, `active` raises the same CorruptState again, so the state is never used further.
    """

    def __init__(self, environment: Any, transaction: Any = None) -> None:
        """Open the tables, or create them in a write transaction. Raise `lmdb.NotFoundError` if there are none."""
        self.damage: list[CorruptState] = []
        create = transaction is not None
        data_file = Path(environment.path()) / "data.mdb"
        page_bytes = environment.stat()["psize"]

        def table(stored_name: bytes, name: str) -> Table:
            handle = environment.open_db(stored_name, txn=transaction, create=create)
            return Table(name, handle, self.damage, ReadAhead(data_file, page_bytes, stored_name))

        def slot(prefix: str) -> tuple[Tables, Table]:
            tables = {name: table(f"{prefix}{name}".encode(), name) for name in sorted((*TABLE_NAMES, LEDGER_NAME))}
            ledger = tables.pop(LEDGER_NAME)
            return Tables(**tables), ledger

        # Tables that are created in order of name fill the pages of LMDB's catalog, so a commit rewrites fewer of them.
        odd, even = slot(slot_prefix(1)), slot(slot_prefix(2))
        self._slots = [even, odd]
        self.meta = table(META_NAME, "meta")

    def raise_if_damaged(self) -> None:
        if self.damage:
            raise self.damage[0].with_traceback(None)

    def active(self, transaction: Any) -> Transaction:
        """Wrap an LMDB transaction for access to the active tables."""
        self.raise_if_damaged()
        return Transaction(transaction, *self._slots[self.read(transaction, GENERATION_KEY) % 2])

    def standby(self, transaction: Any) -> Transaction:
        """Wrap an LMDB transaction for the standby tables: an incoming snapshot, or the previous generation."""
        return Transaction(transaction, *self._slots[(self.read(transaction, GENERATION_KEY) + 1) % 2])

    def flip(self, transaction: Any) -> None:
        """Make the standby tables active."""
        self.write(transaction, GENERATION_KEY, self.read(transaction, GENERATION_KEY) + 1)

    def read(self, transaction: Any, key: bytes) -> int:
        """Return a number from `state/meta`. Raise CorruptState if it is missing or damaged."""
        stored = transaction.get(key, b"", self.meta.handle)
        self.meta.verify(key, stored)
        return int(U64.unpack_from(stored)[0])

    def write(self, transaction: Any, key: bytes, number: int) -> None:
        transaction.put(key, self.meta.seal(key, U64.pack(number)), db=self.meta.handle)

    @contextmanager
    def recording_damage(self, *also: type[Exception]) -> Iterator[None]:
        """Turn LMDB's own reports of a damaged file, and the errors in `also`, into a recorded CorruptState."""
        try:
            yield
        except CorruptState:
            raise
        except _READ_DAMAGE + also as error:
            self.damage.append(CorruptState(f"state database: {error}"))
            raise self.damage[-1] from error


def create_state(environment: Any, check: Callable[[Transaction], None]) -> State:
    """Open or create all tables, outside any write transaction. If `check` raises, the database is left unchanged."""
    with environment.begin(write=True) as transaction:
        is_new = not any(name.startswith(b"state/") for name, _ in transaction.cursor())
        state = State(environment, transaction)
        if is_new:
            state.write(transaction, FORMAT_KEY, FORMAT_VERSION)
            state.write(transaction, GENERATION_KEY, FIRST_GENERATION)
        if state.read(transaction, FORMAT_KEY) != FORMAT_VERSION:
            raise UnsupportedVersion("the data directory has the format of another release")
        check(state.active(transaction))
        return state


def pages_of(transaction: Transaction, table: Table) -> int:
    """Return the number of LMDB pages that a table uses."""
    stat = transaction.stat(table)
    return int(stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"])


def read_applied_index(transaction: Transaction, tables: Tables) -> int:
    """Return the index of the last applied entry, or 0 for an empty store."""
    return transaction.number(APPLIED_KEY, tables.meta)


class TableReader:
    """A base class for queries that are valid until their transaction ends."""

    def __init__(self, transaction: Transaction, tables: Tables) -> None:
        self._transaction = transaction
        self._tables = tables
