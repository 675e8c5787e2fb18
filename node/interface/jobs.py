"""Job filters, views and listings."""

import re
from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

import msgspec

from node.interface.errors import Invalid
from node.interface.paging import Page
from node.interface.responses import MissedTicksResponse
from statemachine.model.health import Health
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Job, JobError, JobStats, NotificationFailure, Run
from statemachine.model.targets import TargetType
from statemachine.model.tasks import is_call
from statemachine.protocol.commands import PutJob

ResumeFrom = Literal["now", "paused_at"]
JobSort = Literal["name", "-name", "next_run_at"]
JobState = Literal["active", "paused", "quarantined"]
LABEL_FILTERS_MAX = 8
_HASHED_VALUE = re.compile(r"\b[Hh]\b")


class JobName(NamedTuple):
    """The address of whichever job of a team has this name."""

    team: str
    name: str

    def __str__(self) -> str:
        return f"{self.name} in team {self.team}"


JobRef = str | JobName
"""A job's ID or name."""


def job_state(job: Job) -> JobState:
    """Return the state that the API reports. Quarantine takes precedence over a pause."""
    if job.quarantine is not None:
        return "quarantined"
    return "active" if job.paused_ms is None else "paused"


def has_interval_mode(expressions: Sequence[str], tz: str, *, has_start: bool) -> bool:
    """Return whether `interval_mode` can affect a schedule: it has `@every` with a start, or with days outside UTC."""
    if has_start or tz != "UTC":
        for text in expressions:
            if "@every" in (lower := text.lower()) and (has_start or lower.rstrip().endswith(("d", "w"))):
                return True
    return False


def seed_in_use(job: Job) -> str | None:
    """Return a job's seed if its times depend on it."""
    return job.seed if job.jitter_s or any(map(_HASHED_VALUE.search, job.expressions)) else None


def has_labels(labels: Mapping[str, str], wanted: Sequence[tuple[str, str | None]]) -> bool:
    """Return whether `labels` has each (name, value). A value of None matches any value."""
    return all(name in labels and value in (None, labels[name]) for name, value in wanted)


@dataclass(frozen=True, kw_only=True, slots=True)
class JobFilter:
    """Criteria for listing jobs. A job must match all that are set."""

    team: str | None = None
    name: str | None = None
    """Exact name."""
    prefix: str | None = None
    """Start of the name, ignoring ASCII case."""
    text: str | None = None
    """Case-insensitive substring of the name."""
    labels: tuple[tuple[str, str | None], ...] = ()
    """Required labels as (name, value). A value of None matches any value."""
    state: JobState | None = None
    health: tuple[Health, ...] = ()
    """Any of these. It depends on more than the job, so `fits` does not check it."""
    finished: bool | None = None
    """Whether the job has no tick left. `fits` does not check it either."""
    among: Set[str] | None = None
    """IDs that include every match, if the search has found such a set. It only saves work."""
    target: TargetType | None = None
    calls: bool | None = None
    """Whether the job is a call of a task."""
    source: str | None = None
    """Name of an import's source, of its folder with a final slash, or of its cluster or host (the second part)."""
    calendar: str | None = None
    """A calendar in the job's `exclude_calendars`."""

    @property
    def indexed_source(self) -> str | None:
        """`source` if it is a full name. Only that of an unnamed Dkron cluster has no colon."""
        return self.source if self.source is not None and (":" in self.source or self.source == "dkron") else None

    def fits(self, job: Job) -> bool:
        """Return whether the job matches."""
        return (
            self.team in (None, job.team)
            and self.name in (None, job.name)
            and (self.prefix is None or job.name.encode().lower().startswith(self.prefix.encode().lower()))
            and (self.text is None or self.text.casefold() in job.name.casefold())
            and has_labels(job.labels, self.labels)
            and self.state in (None, job_state(job))
            and self.target in (None, job.target_type)
            and (self.calls is None or self.calls == is_call(job))
            and (
                self.source is None
                or (job.source is not None and self.source in {*job.source.filters(), *job.source.name.split(":")[1:2]})
            )
            and (self.calendar is None or self.calendar in job.exclude_calendars)
        )


ANY_JOB = JobFilter()


@dataclass(frozen=True, kw_only=True, slots=True)
class JobView:
    """A job with its next run time (None if there is none) and its statistics, which lag by a second or two."""

    job: Job
    next_run_ms: int | None
    next_tick_ms: int | None = None
    """The tick of that run, which is earlier by the jitter."""
    stats: JobStats = field(default_factory=JobStats)
    health: Health = "new"
    last_error: JobError | None = None
    missed: MissedTicksResponse | None = None
    """The ticks that a late job has missed."""
    notification_failures: Sequence[NotificationFailure] = ()
    """The destinations that its notifications do not reach, masked."""
    runs_used: int = 0
    finished: bool = False
    previous_success_ms: int | None = None


@dataclass(frozen=True, kw_only=True)
class JobPage[Item = JobView](Page[Item]):
    """A page of jobs, with the number of jobs that were read for it."""

    scanned: int = 0


@dataclass(frozen=True, kw_only=True, slots=True)
class Upcoming:
    """A future start: an existing `run`, or a tick that has no run yet."""

    at_ms: int
    """Earliest start time, including jitter or retry backoff."""
    due_ms: int
    job_id: str
    name: str
    team: str
    run: Run | None = None

    @property
    def key(self) -> tuple[int, str]:
        """Return the sort key."""
        return self.at_ms, self.job_id if self.run is None else self.run.run_id


class NewJob(msgspec.Struct, frozen=True, kw_only=True):
    """A validated request to create a job."""

    team: str
    command: PutJob | Invalid
    """The create, or the reason why it is invalid. A repeated request can be invalid and still have a result."""
    idempotency_key: str | None
    digest: bytes


class JobPut(msgspec.Struct, frozen=True, kw_only=True):
    """A request to replace a job or, if `job` is a name that is free, to create it."""

    job: JobRef
    request: JobRequest
    idempotency_key: str | None = None
    expected_version: int | None = None
    """The version that the job must have. 0 means that it must not exist."""
    expected_id: str | None = None
    """The ID that the job must have. Versions start again at 1 when a name is reused."""
    must_exist: bool = False
    patch: Mapping[str, Any] | None = None
    """The merge patch that produced `request`. It identifies a repeated request, whose merged result may differ."""
    restored_version: int | None = None
    """The version that `request` was taken from, in a rollback."""


class JobValidated(msgspec.Struct, frozen=True, kw_only=True):
    """The result of validating a request. See JobValidatedResponse."""

    completed_ms: int | None = None
    runs_used: int = 0
    jobs_left: int | None = None


class JobCreated(msgspec.Struct, frozen=True, kw_only=True):
    """The result of writing a job. `created` is False if it was replaced, unchanged, or written by an earlier try."""

    job_id: str
    version: int
    next_run_ms: int | None
    created: bool
    effective: bool | None = None
    dropped_runs: int = 0
    already_started: bool = False
    """These three are as in JobChanged. They are set only by `put_many`."""
    is_abandoned: bool = False
    """In a plan: the key returns to a time at which it has run, so this waiting job must be deleted."""
    warnings: Sequence[str] = ()
    """Sentences about the job's calendars."""


class JobDeleted(NamedTuple):
    """The result of deleting a job. The other fields are as in JobChanged."""

    job_id: str
    effective: bool
    dropped_runs: int = 0


@dataclass(frozen=True, kw_only=True, slots=True)
class JobChanged:
    """A job after a change."""

    view: JobView
    effective: bool
    """False if an unresponsive node may still start a run of the previous version, until its session expires."""
    created: bool = False
    dropped_runs: int = 0
    """The due runs and ticks that will not run because of the change."""
    already_started: bool = False
    """True if a one-off job got a new time too late to hold back its run at the old time."""
    warnings: Sequence[str] = ()
    """Sentences about the job's calendars."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Preview:
    """A schedule's next ticks, its description, and notes on the daylight saving gaps and folds within a year."""

    ticks_ms: Sequence[int]
    description: str
    special: Sequence[str]
    jitter_ms: int = 0
    excluded_ms: Sequence[int] = ()
    """Ticks in the same period that the job's calendars exclude, up to the requested count."""


FORECAST_STEP_MS = 60_000


@dataclass(frozen=True, kw_only=True, slots=True)
class Forecast:
    """The scheduled starts in each minute from `start_ms` on, extrapolated if `jobs_examined` is below `jobs`."""

    start_ms: int
    runs: Sequence[int]
    jobs: int
    jobs_examined: int
