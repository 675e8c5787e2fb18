"""The state as the node's parts read it: one Protocol each, all served by one snapshot (see state_view.py)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol

from statemachine.history.retention import ExpiredRecords, RetentionRule
from statemachine.model.records import Backfill, BucketOwner, Calendar, Job, Notification, Run, Secret, Session, Team
from statemachine.protocol.commands import RepairTable
from statemachine.queries.repair import RepairScan


class CalendarSource(Protocol):
    def calendar(self, name: str) -> Calendar | None:
        """The calendar as it is now."""
        ...


class JobSource(CalendarSource, Protocol):
    def job(self, job_id: str) -> Job | None:
        """The job's current definition."""
        ...


class DueCount(Protocol):
    def due_counts(self, from_ms: int, until_ms: int, *, window_ms: int, instants_max: int) -> dict[int, int]:
        """About how many ticks stand in each window of the span (by the window's start). Cheap: an estimate, and of
        the first `instants_max` different instants only."""
        ...


class DueTick(NamedTuple):
    """An entry of the `due` index: the tick that a job stands at. Sorts as its key does."""

    due_ms: int
    bucket: int
    job_id: str
    version: int
    team: str = ""


DeadlineDue = tuple[int, int, str]
"""(at_ms, bucket, run id)"""


class BackfillView(JobSource, Protocol):
    """What is read of the state."""

    def active_backfills(self) -> Iterable[Backfill]:
        """Those that are running, of all jobs."""
        ...

    def backfill_outstanding(self, backfill_id: str) -> int:
        """How many of its runs are not over."""
        ...


class DeadlinesView(Protocol):
    """What is read of the state."""

    def clock_ms(self) -> int | None:
        """The cluster's clock, which judges deadlines."""
        ...

    def deadlines_until(self, until_ms: int) -> Iterable[DeadlineDue]:
        """In order of time."""
        ...


class CoordinatorView(Protocol):
    """What the duties look at: a snapshot of the state."""

    def sessions(self) -> Sequence[Session]:
        """The last session of every node, live or not."""
        ...

    def bucket_owners(self) -> Sequence[BucketOwner]:
        """The owner of bucket 0, 1, … up to the last."""
        ...

    def clock_ms(self) -> int | None:
        """The cluster's clock, which those of the sessions are compared with."""
        ...

    def ended_sessions(self) -> Sequence[tuple[str, int]]:
        """(node, incarnation) of the ended sessions that still have claims to be given back."""
        ...


class RepairView(Protocol):
    """What is read of the state."""

    def clock_ms(self) -> int | None: ...

    def find_stuck(
        self, place: RepairTable, after_key: bytes | None, *, rows_max: int, keys_max: int, until_ms: int | None = None
    ) -> RepairScan:
        """What is to be healed among the next rows of a table."""
        ...


class RetentionView(Protocol):
    """What is read of the state."""

    def clock_ms(self) -> int | None: ...

    def team(self, team: str) -> Team | None: ...

    def live_jobs(self, after_id: str, limit: int) -> Sequence[Job]:
        """In order of id, after this one."""
        ...

    def deleted_jobs(self, after_id: str, limit: int) -> Sequence[Job]:
        """As they were last; in order of id, after this one."""
        ...

    def find_expired(self, job: Job, keep: RetentionRule, now_ms: int, runs_max: int) -> ExpiredRecords: ...


class SecretsView(Protocol):
    """The secrets of one moment."""

    def secret(self, team: str, name: str) -> Secret | None:
        """Sealed, as the state has it."""
        ...


class TimerDue(NamedTuple):
    """An entry of the timers: a run that its bucket's owner releases then."""

    at_ms: int
    bucket: int
    run_id: str
    token: int
    team: str = ""


class TickerView(DueCount, JobSource, Protocol):
    """What the ticker reads, from one snapshot of the state."""

    def due_ticks(self, after: DueTick | None, until_ms: int) -> Iterable[DueTick]:
        """In order, from just behind `after` (None: from the beginning), up to and including `until_ms`."""
        ...

    def timers_until(self, until_ms: int, after: TimerDue | None = None) -> Iterable[TimerDue]:
        """In order, from just behind `after` (None: from the beginning), up to and including `until_ms`."""
        ...

    def recorded_ticks(self, job_id: str, from_ms: int) -> frozenset[int]:
        """Due times of the job's scheduled records from `from_ms` on."""
        ...

    def clock_ms(self) -> int | None:
        """The cluster's clock: what it was at the newest command."""
        ...


class ClaimsView(Protocol):
    """What the release timers are rebuilt from."""

    @property
    def applied_index(self) -> int: ...

    def claims_of(self, node: str, incarnation: int) -> Iterable[tuple[str, int]]:
        """(run id, token) of every claim of the session."""
        ...

    def stops_of(self, node: str, incarnation: int) -> Iterable[tuple[str, int]]:
        """Those of them that are to be ended."""
        ...

    def run(self, run_id: str) -> Run | None: ...


class DefinitionView(Protocol):
    """What an attempt is made from."""

    def job_version(self, job_id: str, version: int) -> Job | None:
        """This version of the job, also when it was changed or deleted since."""
        ...

    def run(self, run_id: str) -> Run | None: ...

    def backfill(self, backfill_id: str) -> Backfill | None: ...

    def team(self, team: str) -> Team | None: ...


class OutboxView(Protocol):
    """What is owed to the receivers of notifications."""

    def notifications_until(self, horizon_ms: int) -> Iterable[Notification]:
        """Those that are to be sent up to the horizon, the first first."""
        ...


class StateView(
    TickerView,
    BackfillView,
    DeadlinesView,
    CoordinatorView,
    RepairView,
    ClaimsView,
    DefinitionView,
    OutboxView,
    RetentionView,
    SecretsView,
    Protocol,
):
    """A snapshot of the state: everything in it is of one applied index."""

    def requires_tokens(self) -> bool:
        """Return whether the cluster requires token authentication."""
        ...

    def missing_grant(self, job: Job) -> str | None:
        """Return an error message if the job's team may not use its target type, else None."""
        ...

    def session(self, node: str) -> Session | None:
        """The node's last session, live or not."""
        ...

    def commands_failed_at(self, index: int) -> int | None:
        """Return the number of commands rolled back up to a log index, or None if it is no longer known."""
        ...

    def owned_buckets(self, node: str) -> Mapping[int, int]:
        """The buckets of a node, and their epochs."""
        ...


class StateSource(Protocol):
    def view(self) -> AbstractContextManager[StateView]:
        """A snapshot of the newest committed state of this node; close it soon, it pins pages."""
        ...
