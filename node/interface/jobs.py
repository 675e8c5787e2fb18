"""Job filters, views and listings."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal, Protocol

from node.interface.paging import LIST_LIMIT_DEFAULT, Consistency, Page
from statemachine.model.records import Job, JobStats, Run
from statemachine.model.targets import TargetType

JobSort = Literal["name", "next_run_at"]
JobState = Literal["active", "paused", "quarantined"]
LABEL_FILTERS_MAX = 8


def job_state(job: Job) -> JobState:
    """Return the state that the API reports. Quarantine takes precedence over a pause."""
    if job.quarantine is not None:
        return "quarantined"
    return "active" if job.paused_ms is None else "paused"


@dataclass(frozen=True, kw_only=True, slots=True)
class JobFilter:
    """Criteria for listing jobs. A job must match all that are set."""

    team: str | None = None
    name: str | None = None
    """Exact name."""
    text: str | None = None
    """Case-insensitive substring of the name."""
    labels: tuple[tuple[str, str | None], ...] = ()
    """Required labels as (name, value). A value of None matches any value."""
    state: JobState | None = None
    target: TargetType | None = None

    def fits(self, job: Job) -> bool:
        """Return whether the job matches."""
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
    """A job with its next run time (None if there is none) and its statistics, which lag by a second or two."""

    job: Job
    next_run_ms: int | None
    stats: JobStats = field(default_factory=JobStats)


class JobPage(Page[JobView]):
    """A page of jobs. It is a distinct class because the chaos checkers dispatch on result types."""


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
