"""The layout of the state in LMDB, and how to open it.

There are two complete sets of tables, and the parity of the generation in `state/meta` selects the active one. A
snapshot is received into the standby set and activated by a single write (`State.flip`). Both sets always exist, so the
handles of readers in other processes stay valid.
"""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Any, NamedTuple

import lmdb

from statemachine.model.records import FORMAT_VERSION
from statemachine.store.keys import U64

MAP_SIZE_BYTES = 64 * 1024**3
"""LMDB map size, the same in every process that opens the environment. The file is sparse and grows as it is used."""
DATABASES_MAX = 128
"""Both sets of state tables, the Raft log's tables, and spare capacity."""
READERS_MAX = 512

FIRST_GENERATION = 1
_META = b"state/meta"
_GENERATION = b"generation"
_FORMAT = b"format"
APPLIED_KEY = b"applied_index"
COUNTERS_KEY = b"counters"
DEPTH_KEY = b"queue_depth"
CLOCK_KEY = b"clock"
TURN_KEY = b"turn"
OUTBOX_KEY = b"outbox"
LATE_KEY = b"late"
LATE_UNMATCHED_KEY = b"late_unmatched"
SCHEDULING_KEY = b"scheduling"
TOKENS_REQUIRED_KEY = b"tokens_required"


@dataclass(frozen=True, kw_only=True, slots=True)
class Tables:
    """LMDB handles of one set of tables. Each comment gives key → value."""

    meta: Any  # applied_index, counters, queue_depth, clock, turn, late
    jobs: Any  # job_id → Job (live ones only)
    job_archive: Any  # job_id \0 version → Job: earlier versions, and the last one of a deleted job
    job_names: Any  # digests of name, team → job_id
    team_jobs: Any  # team \0 job_id → nothing
    quarantine: Any  # job_id → nothing
    failed_entries: Any  # log index → Counters.commands_failed before that entry
    teams: Any  # team → Team
    targets: Any  # digests of team, target name → TargetScore, if it is not 0
    team_use: Any  # team → TeamUse
    backfills: Any  # backfill_id → Backfill
    job_backfills: Any  # job_id \0 backfill_id → nothing
    active_backfills: Any  # backfill_id → team: running backfills
    backfill_runs: Any  # backfill_id \0 run_id → nothing: unfinished runs
    calendars: Any  # name → Calendar
    calendar_jobs: Any  # calendar \0 job_id → nothing: live jobs that use the calendar
    due: Any  # due_ms, bucket, job_id → DueEntry
    timers: Any  # at_ms, bucket, run_id → TimerEntry
    deadlines: Any  # at_ms, bucket, run_id → nothing
    runs: Any  # run_id → Run
    job_runs: Any  # job_id \0 class due_ms suffix → (job version, next tick) for ticks
    waiting: Any  # need, team \0 class release_ms run_id → nothing
    claims: Any  # node \0 incarnation run_id → token
    stops: Any  # like claims: the claims that must be stopped
    run_counts: Any  # job_id → max_runs budget (runs/max_runs.py)
    ended: Any  # sequence number → RollupEntry
    job_stats: Any  # job_id → JobStats
    dead_runs: Any  # team \0 run_id → nothing
    dead_counts: Any  # team → total number of runs that ended dead
    active_by_job: Any  # job_id \0 run_id → "c" if catch-up: runs that count against a concurrency limit
    parked: Any  # job_id \0 release_ms run_id → "c" if catch-up: runs blocked by that limit
    outbox: Any  # next_ms, number → Notification
    outbox_counts: Any  # team \0 → number of its pending notifications
    sessions: Any  # node → Session
    ended_sessions: Any  # node \0 incarnation → nothing: sessions with claims left to revoke
    buckets: Any  # bucket → BucketOwner
    idempotency: Any  # digests of team, key → IdempotencyEntry
    idempotency_times: Any  # created_ms, key → nothing
    proposers: Any  # node → Proposer
    results: Any  # node \0 incarnation, seq → replies
    tokens: Any  # token_id → Token
    token_names: Any  # digest of name → token_id
    token_counts: Any  # team \0 → number of its tokens
    secrets: Any  # team \0 name → Secret
    audit: Any  # sequence number → AuditEntry
    audit_by_team: Any  # caller's team \0 number → nothing
    audit_counts: Any  # caller's team \0 → number of its audit entries
    rotation: Any  # need → the key of `waiting` at which its scan resumes (queue_scan.py)


TABLE_NAMES = tuple(sorted(field.name for field in fields(Tables)))


def open_environment(path: Any, *, readonly: bool = False) -> Any:
    """Open the LMDB directory as its only writer, or read-only. Raise `lmdb.Error` on failure."""
    return lmdb.open(
        path,
        map_size=MAP_SIZE_BYTES,
        max_dbs=DATABASES_MAX,
        max_readers=READERS_MAX,
        readonly=readonly,
        create=not readonly,
        lock=True,
    )


class State(NamedTuple):
    """Handles of both sets of tables. Each transaction determines which set is active."""

    meta: Any
    slots: tuple[Tables, Tables]
    """Indexed by the parity of the generation."""

    def generation(self, transaction: Any) -> int:
        """Return the active generation as of this transaction."""
        return int(U64.unpack(transaction.get(_GENERATION, db=self.meta))[0])

    def tables(self, transaction: Any) -> Tables:
        """Return the active tables as of this transaction."""
        return self.slots[self.generation(transaction) % 2]

    def standby(self, transaction: Any) -> Tables:
        """Return the standby tables, which hold an incoming snapshot or the remains of the previous generation."""
        return self.slots[(self.generation(transaction) + 1) % 2]

    def flip(self, transaction: Any) -> None:
        """Make the standby tables active."""
        transaction.put(_GENERATION, U64.pack(self.generation(transaction) + 1), db=self.meta)


def create_state(environment: Any) -> State:
    """Open or create all tables. Must not be called inside a write transaction."""
    with environment.begin(write=True) as transaction:
        meta = environment.open_db(_META, txn=transaction)
        if transaction.get(_GENERATION, db=meta) is None:
            transaction.put(_FORMAT, U64.pack(FORMAT_VERSION), db=meta)
            transaction.put(_GENERATION, U64.pack(FIRST_GENERATION), db=meta)
        (stored,) = U64.unpack(transaction.get(_FORMAT, db=meta))
        if stored != FORMAT_VERSION:
            raise ValueError(
                f"the data directory has state format {stored} and this version requires {FORMAT_VERSION}; "
                "run the version that wrote it, or start with an empty directory"
            )
        return State(meta, _open_slots(environment, transaction, create=True))


def open_state(environment: Any) -> State:
    """Open the existing tables. Raise `lmdb.NotFoundError` if the writer has never started."""
    meta = environment.open_db(_META, create=False)
    return State(meta, _open_slots(environment, None, create=False))


def read_applied_index(transaction: Any, tables: Tables) -> int:
    """Return the index of the last applied entry, or 0 for an empty store."""
    value = transaction.get(APPLIED_KEY, db=tables.meta)
    return 0 if value is None else int(U64.unpack(value)[0])


def _open_slots(environment: Any, transaction: Any, *, create: bool) -> tuple[Tables, Tables]:
    even, odd = (
        Tables(
            **{
                name: environment.open_db(f"state/{slot:08d}/{name}".encode(), txn=transaction, create=create)
                for name in TABLE_NAMES
            }
        )
        for slot in (FIRST_GENERATION + 1, FIRST_GENERATION)
    )
    return even, odd
