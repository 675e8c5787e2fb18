"""The dead list: dead runs that nobody has redriven or dismissed."""

from dataclasses import dataclass
from typing import Literal, NamedTuple

from node.interface.paging import Page
from statemachine.dead.index import DeadGroup

Grouping = Literal["job", "cause"]
"""One group for each job and cause, or for each team and cause."""


@dataclass(frozen=True, kw_only=True, slots=True)
class DeadFilter:
    """A part of the dead list. `task` requires `application`."""

    team: str | None = None
    job_id: str | None = None
    cause: str | None = None
    application: str | None = None
    task: str | None = None

    @property
    def is_narrowed(self) -> bool:
        """Whether it selects less than all dead runs of its team or job."""
        return self.cause is not None or self.application is not None


class CauseGroup(NamedTuple):
    """The listed runs of one or more jobs of a team that have one cause."""

    team: str
    cause: str
    runs: int
    jobs: int
    first_stamp: int
    latest: DeadGroup
    """The stored group of the job that failed last."""
    application: str | None = None
    task: str | None = None
    """Set if all of the jobs have this task."""


@dataclass(frozen=True, kw_only=True, slots=True)
class DeadGroups:
    """A page of groups."""

    page: Page[CauseGroup]
    job_names: dict[str, str]
    deleted_job_ids: frozenset[str]
    total: int
    """Runs in the groups of all pages."""
    as_of: int
    """The stamp of the last run that had died when the page was read."""
