"""Protocols for the parts of the state that each component reads. One read view implements them all (state_view.py)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol

from statemachine.history.retention import ExpiredRecords, RetentionRule
from statemachine.model.records import (
    Backfill,
    BucketOwner,
    Calendar,
    Counters,
    DigestReport,
    Job,
    JobStats,
    Notification,
    ReplicaCheck,
    Run,
    Scheduling,
    Secret,
    Session,
    Team,
    Token,
)
from statemachine.model.workers import WorkerSession, WorkerTotals
from statemachine.protocol.commands import RepairTable
from statemachine.repair.defects import RepairScan


class CalendarSource(Protocol):
    def calendar(self, name: str) -> Calendar | None:
        """Return the current version of a calendar."""
        ...


class JobSource(CalendarSource, Protocol):
    def job(self, job_id: str) -> Job | None:
        """Return the current version of a job."""
        ...


class DueCount(Protocol):
    def due_counts(self, from_ms: int, until_ms: int, *, window_ms: int, instants_max: int) -> dict[int, int]:
        """Estimate the ticks per window, keyed by window start, from the first `instants_max` distinct due times."""
        ...


class DueTick(NamedTuple):
    """An entry of the `due` index: a job's next tick. Sorts in index order."""

    due_ms: int
    bucket: int
    job_id: str
    version: int
    team: str = ""


DeadlineDue = tuple[int, int, str]
"""(at_ms, bucket, run id)"""


class BackfillView(JobSource, Protocol):
    """State read by the backfill stepper."""

    def active_backfills(self) -> Iterable[Backfill]:
        """Return all running backfills."""
        ...

    def backfill_outstanding(self, backfill_id: str) -> int:
        """Count the backfill's unfinished runs."""
        ...


class DeadlinesView(Protocol):
    """State read by the deadline watch."""

    def clock_ms(self) -> int | None:
        """Return the cluster clock."""
        ...

    def deadlines_until(self, until_ms: int) -> Iterable[DeadlineDue]:
        """Return the deadlines up to `until_ms`, earliest first."""
        ...


class CoordinatorView(Protocol):
    """State read by the coordinator."""

    def sessions(self) -> Sequence[Session]:
        """Return the latest session of every node that has a replica, live or not."""
        ...

    def session(self, node: str) -> Session | None: ...

    def workers(self, after: str = "") -> Iterator[WorkerSession]:
        """Yield the latest session of each stateless worker whose id follows `after`, in order of id."""
        ...

    def cluster_version(self) -> int: ...

    def worker_totals(self) -> WorkerTotals: ...

    def buckets(self) -> Sequence[BucketOwner]:
        """Return the bucket owners, indexed by bucket."""
        ...

    def clock_ms(self) -> int | None:
        """Return the cluster clock."""
        ...

    def ended_sessions(self) -> Sequence[tuple[str, int]]:
        """Return (node, incarnation) of each ended session that still holds claims."""
        ...

    def claims_of(self, node: str, incarnation: int) -> Iterable[tuple[str, int]]: ...

    def run(self, run_id: str) -> Run | None: ...


class RepairView(Protocol):
    """State read by the repair scan."""

    def clock_ms(self) -> int | None: ...

    def find_stuck(
        self, place: RepairTable, after_key: bytes | None, *, rows_max: int, keys_max: int, until_ms: int | None = None
    ) -> RepairScan:
        """Scan the next rows of a table for records that need repair."""
        ...


class RetentionView(Protocol):
    """State read by the retention scan."""

    def clock_ms(self) -> int | None: ...

    def team(self, team: str) -> Team | None: ...

    def jobs_to_check(self, after_id: str, *, only_deleted: bool) -> Iterator[tuple[str, Job | None]]:
        """Yield the jobs after `after_id` that have history, in order of id. A job is None if nothing can expire."""
        ...

    def find_expired(self, job: Job, keep: RetentionRule, now_ms: int, runs_max: int) -> ExpiredRecords: ...


class SecretsView(Protocol):
    """State read to resolve secret references."""

    def secret(self, team: str, name: str) -> Secret | None:
        """Return a secret with its encrypted value."""
        ...


class KeysView(Protocol):
    """State read to rotate the encryption key."""

    def sessions(self) -> Sequence[Session]:
        """Return the latest session of every node."""
        ...

    def secrets(self, team: str | None = None, after: tuple[str, str] | None = None) -> Iterator[Secret]:
        """Yield secrets in order of (team, name)."""
        ...

    def secrets_by_key(self) -> Mapping[str, int]:
        """Return the number of stored secrets for each encryption key fingerprint."""
        ...


class TimerDue(NamedTuple):
    """An entry of the `timers` index: a run that its bucket's owner must release at `at_ms`."""

    at_ms: int
    bucket: int
    run_id: str
    token: int
    team: str = ""


class BacklogView(Protocol):
    """State read to decide on backpressure."""

    def outstanding_runs(self) -> int:
        """Count the cluster's runs that are in the ready queue or held by a session."""
        ...

    def is_tick_waiting(self, job_id: str, until_ms: int) -> bool:
        """Return whether the run of the job's last tick up to `until_ms` has yet to start, and is not parked."""
        ...


class TickerView(BacklogView, DueCount, JobSource, Protocol):
    """State read by the ticker."""

    def due_ticks(self, after: DueTick | None, until_ms: int) -> Iterable[DueTick]:
        """Return ticks in index order, after `after` (None: from the start) and up to `until_ms` inclusive."""
        ...

    def due_timers(self, until_ms: int, after: TimerDue | None = None) -> Iterable[TimerDue]:
        """Return timers in index order, after `after` (None: from the start) and up to `until_ms` inclusive."""
        ...

    def recorded_ticks(self, job_id: str, from_ms: int) -> frozenset[int]:
        """Return the due times of the job's scheduled runs and skips from `from_ms` on."""
        ...

    def clock_ms(self) -> int | None:
        """Return the cluster clock as of the last applied command."""
        ...


class ClaimsView(Protocol):
    """State read to reconcile the release timers."""

    def applied_index(self) -> int: ...

    def claims_of(self, node: str, incarnation: int) -> Iterable[tuple[str, int]]:
        """Return (run id, fencing token) of every claim of a session."""
        ...

    def stops_of(self, node: str, incarnation: int) -> Iterable[tuple[str, int]]:
        """Return (run id, fencing token) of the session's claims that were asked to stop."""
        ...

    def run(self, run_id: str) -> Run | None: ...


class DefinitionView(Protocol):
    """State read to build an attempt."""

    def job(self, job_id: str) -> Job | None: ...

    def job_version(self, job_id: str, version: int) -> Job | None:
        """Return a version of a job, even if the job was updated or deleted since."""
        ...

    def run(self, run_id: str) -> Run | None: ...

    def backfill(self, backfill_id: str) -> Backfill | None: ...

    def node_run_args(self, run_id: str) -> bytes | None: ...

    def team(self, team: str) -> Team | None: ...


class OutboxView(Protocol):
    """State read by the notifier."""

    def notifications_until(self, horizon_ms: int) -> Iterable[Notification]:
        """Return the notifications due by `horizon_ms`, earliest first."""
        ...

    def job_stats(self, job_id: str) -> JobStats: ...


class WorkerView(ClaimsView, DefinitionView, Protocol):
    """State read by the worker loop. A stateless worker implements it from its own claims."""

    def sessions(self) -> Sequence[Session]: ...

    def scheduling(self) -> Scheduling:
        """Return the cluster-wide pause state."""
        ...

    def missing_grant(self, job: Job) -> str | None:
        """Return an error message if the job's team may not use its target type, else None."""
        ...

    def session(self, node: str) -> Session | None:
        """Return the node's latest session, live or not."""
        ...

    def owned_buckets(self, node: str) -> Mapping[int, int]:
        """Return the epoch of each bucket that the node owns."""
        ...


class WorkerSource(Protocol):
    def view(self) -> AbstractContextManager[WorkerView]: ...


class StateView(
    TickerView,
    BackfillView,
    DeadlinesView,
    CoordinatorView,
    RepairView,
    WorkerView,
    OutboxView,
    RetentionView,
    SecretsView,
    KeysView,
    Protocol,
):
    """A consistent view of the state at one applied index."""

    def cluster_version(self) -> int:
        """Return the cluster version. A node must check it before it proposes anything that is marked `since`."""
        ...

    def requires_tokens(self) -> bool:
        """Return whether the cluster requires token authentication."""
        ...

    def token(self, token_id: str) -> Token | None: ...

    def counters(self) -> Counters: ...

    def digest_report(self) -> DigestReport: ...

    def replica_checks(self) -> Mapping[str, ReplicaCheck]: ...


class StateSource(Protocol):
    def view(self) -> AbstractContextManager[StateView]:
        """Open a view of this node's latest committed state. Close it promptly, because it pins LMDB pages."""
        ...
