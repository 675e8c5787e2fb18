"""The dead list: dead runs that nobody has redriven or dismissed."""

from dataclasses import dataclass

from node.interface.paging import Page
from statemachine.dead.index import DeadGroup, GroupKey
from statemachine.model.targets import TaskTarget


@dataclass(frozen=True, kw_only=True, slots=True)
class DeadFilter:
    """A part of the dead list. `cause` requires `job_id` or `application`, and `task` requires `application`."""

    team: str | None = None
    job_id: str | None = None
    cause: str | None = None
    application: str | None = None
    task: str | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class DeadGroups:
    """A page of groups."""

    page: Page[DeadGroup]
    job_names: dict[str, str]
    deleted_job_ids: frozenset[str]
    tasks: dict[GroupKey, TaskTarget]
    """The task of each group that stands for several jobs."""
    total: int
    """Runs in the groups of all pages."""
    as_of: int
    """The stamp of the last run that had died when the page was read."""
