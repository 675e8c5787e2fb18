"""What a client asks for when it creates a job. Users take it from interface.py."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, Protocol

import msgspec

from node.cron.hashing import JITTER_S_MAX
from node.interface.paging import LIST_LIMIT_DEFAULT, Consistency, Page
from statemachine.model.limits import JOB_CONCURRENT_MAX, KEEP_RUNS_MAX
from statemachine.model.records import (
    AfterCompletion,
    DeliveryMode,
    Job,
    JobStats,
    MisfirePolicy,
    Notify,
    OverlapPolicy,
    Run,
    Target,
)

DEFAULT_RETRIES: dict[DeliveryMode, int] = {"at_least_once": 3, "at_most_once": 0}
"""A failed or timed-out attempt may have had its effect, so work that must not repeat is retried only on request."""


class JobRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of POST /v1/jobs. Exactly one of `schedule` and `run_at`. Absent fields have the defaults shown."""

    name: str
    team: str = "default"
    schedule: str | list[str] | None = None
    run_at: str | None = None
    tz: str | None = None
    """An IANA zone. May be absent only where no wall clock is meant: `@every`, and a run_at with an offset."""
    target: Target
    args: Any = None
    timeout_s: float = 60.0
    delivery: DeliveryMode = "at_least_once"
    max_retries: int | None = None
    """Absent: DEFAULT_RETRIES for the delivery mode."""
    backoff_base_s: float = 10.0
    backoff_multiplier: float = 2.0
    backoff_max_s: float = 3600.0
    backoff_jitter: float = 0.1
    priority: int | Literal["low", "normal", "high"] = 5
    overlap_policy: OverlapPolicy = "allow"
    max_concurrent: int | None = None
    """Runs that may be active at once; absent: one, or with overlap_policy allow as many as come."""
    start_deadline_s: float | None = None
    """How long after its release a run may begin; later it is skipped(deadline)."""
    run_timeout_s: float | None = None
    """How long a run may take from its first claim on, retries and their waits included; then it is dead."""
    misfire_policy: MisfirePolicy | None = None
    """Absent: skip for recurring jobs, run_once for one-offs."""
    misfire_grace_s: float = 60.0
    misfire_window_s: float | None = None
    """Missed ticks that are older never run; null: however old they are."""
    max_runs: int | None = None
    """How many ticks may execute, counted from when this is set; null: no limit."""
    exclude_calendars: list[str] = []
    """Names of calendars on whose days its ticks are skipped."""
    jitter_s: float = 0.0
    dst_gap: Literal["after", "skip"] = "after"
    dst_fold: Literal["default", "first", "both", "last"] = "default"
    starts_at: str | None = None
    ends_at: str | None = None
    labels: dict[str, str] = {}
    run_on: dict[str, str] = {}
    """Tags that a node must have to run it (`horae serve --tag`)."""
    notify: Notify | None = None
    """Absent: the team's default."""
    pause_on_failure: int | None = None
    after_completion: AfterCompletion = "keep"
    keep_runs: int | None = None
    keep_days: float | None = None
    """How much of the history stays. Absent: the team's default, or the cluster's."""
    idempotency_key: str | None = None


# Between which limits the numbers of a job may be. One place for the node that checks them, for `/openapi.json` and
# for docs/jobs.md.

TIMEOUT_S_MIN, TIMEOUT_S_MAX = 0.001, 24 * 3600.0
DEADLINE_S_MAX = 30 * 24 * 3600.0
RETRIES_MAX = 100
BACKOFF_S_MAX = 7 * 24 * 3600.0
MULTIPLIER_MAX = 100.0
GRACE_S_MAX = 366 * 24 * 3600.0
MAX_RUNS_MAX = 1_000_000_000
THRESHOLD_MAX = 1_000_000
SILENCE_S_MAX = 30 * 24 * 3600.0
LATE_S_MAX = 24 * 3600.0
KEEP_DAYS_MAX = 400

Range = tuple[float, float]
"""The least and the most, both allowed."""

NUMBER_RANGES: Mapping[str, Range] = {
    "timeout_s": (TIMEOUT_S_MIN, TIMEOUT_S_MAX),
    "max_retries": (0, RETRIES_MAX),
    "backoff_base_s": (0, BACKOFF_S_MAX),
    "backoff_multiplier": (1, MULTIPLIER_MAX),
    "backoff_max_s": (0, BACKOFF_S_MAX),
    "backoff_jitter": (0, 1),
    "misfire_grace_s": (0, GRACE_S_MAX),
    "misfire_window_s": (0, GRACE_S_MAX),
    "max_runs": (1, MAX_RUNS_MAX),
    "jitter_s": (0, JITTER_S_MAX),
}
UNLIMITED_RANGES: Mapping[str, Range] = {
    "start_deadline_s": (TIMEOUT_S_MIN, DEADLINE_S_MAX),
    "run_timeout_s": (TIMEOUT_S_MIN, DEADLINE_S_MAX),
    "max_concurrent": (1, JOB_CONCURRENT_MAX),
}
"""Of fields that are left out for no limit."""
AFTERMATH_RANGES: Mapping[str, Range] = {
    "pause_on_failure": (1, THRESHOLD_MAX),
    "keep_runs": (1, KEEP_RUNS_MAX),
}
JOB_RANGES: Mapping[str, Range] = {**NUMBER_RANGES, **UNLIMITED_RANGES, **AFTERMATH_RANGES}
NOTIFY_RANGES: Mapping[str, Range] = {
    "threshold": (1, THRESHOLD_MAX),
    "silence_s": (0, SILENCE_S_MAX),
    "late_s": (0, LATE_S_MAX),
}


JobSort = Literal["name", "next_run_at"]
JobState = Literal["active", "paused", "quarantined"]
TargetKind = Literal["http", "container", "command", "noop"]
LABEL_FILTERS_MAX = 8


def job_state(job: Job) -> JobState:
    """Return the state that the API reports. Quarantine takes precedence over a pause."""
    if job.quarantine is not None:
        return "quarantined"
    return "active" if job.paused_ms is None else "paused"


@dataclass(frozen=True, kw_only=True, slots=True)
class JobFilter:
    """Which jobs: all that is given must fit."""

    team: str | None = None
    name: str | None = None
    """Exactly this one."""
    text: str | None = None
    """A part of the name, in any case."""
    labels: tuple[tuple[str, str | None], ...] = ()
    """Names of labels that a job must have, each with its value, or None for any."""
    state: JobState | None = None
    target: TargetKind | None = None

    def fits(self, job: Job) -> bool:
        """Whether a job is one of these."""
        return (
            self.team in (None, job.team)
            and self.name in (None, job.name)
            and (self.text is None or self.text.casefold() in job.name.casefold())
            and all(name in job.labels and value in (None, job.labels[name]) for name, value in self.labels)
            and self.state in (None, job_state(job))
            and self.target in (None, job.target.__struct_config__.tag)
        )


ANY_JOB = JobFilter()


@dataclass(frozen=True, kw_only=True, slots=True)
class JobView:
    """A job, when it runs next, runs that are made ahead among it (None: nothing is to come), and its history: a second
    or two behind."""

    job: Job
    next_run_ms: int | None
    stats: JobStats = field(default_factory=JobStats)


class JobPage(Page[JobView]):
    """A class of its own: the chaos suite tells answers apart by what they are."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Upcoming:
    """Something that will start: a run that was made (`run`), or a tick that none was made for yet."""

    at_ms: int
    """When it may start: behind the job's jitter, or the wait before a retry."""
    due_ms: int
    job_id: str
    name: str
    team: str
    run: Run | None = None

    @property
    def key(self) -> tuple[int, str]:
        """Its place in the order."""
        return self.at_ms, self.job_id if self.run is None else self.run.run_id


UpcomingPage = Page[Upcoming]


class ListingScheduler(Protocol):
    """The part of a scheduler that lists jobs, and what they are going to do."""

    async def upcoming(
        self,
        *,
        within_s: float,
        team: str | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> UpcomingPage:
        """What will start within so many seconds, in order of time: runs that were made, and ticks as the jobs are
        defined now. Invalid when too many jobs have ticks in that time."""
        ...

    async def jobs(
        self,
        *,
        where: JobFilter = ANY_JOB,
        sort: JobSort | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> JobPage:
        """In order of id (of their making) unless `sort` says otherwise. `next_run_at` goes by the tick that each job
        stands at, so runs that are made ahead may show a job's next one out of it by some seconds; jobs without a tick
        are the last. A page looks at so many jobs at most: it may be short, or empty, and still have a next."""
        ...
