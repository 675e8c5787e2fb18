"""Lists of jobs as users of the scheduler see them. They take them from interface.py."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal, Protocol

from node.interface.paging import LIST_LIMIT_DEFAULT, Consistency, Page
from statemachine.model.history_records import JobStats
from statemachine.model.records import Job, Run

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
