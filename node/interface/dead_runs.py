"""The dead list: dead runs that nobody has redriven or dismissed."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol, Unpack

from node.interface.paging import Page, PageOptions
from statemachine.dead.index import DeadGroup
from statemachine.model.records import Run


@dataclass(frozen=True, kw_only=True, slots=True)
class DeadFilter:
    """A part of the dead list. `cause` requires `job_id`."""

    team: str | None = None
    job_id: str | None = None
    cause: str | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class DeadGroups:
    """A page of groups."""

    page: Page[DeadGroup]
    job_names: dict[str, str]
    deleted_job_ids: frozenset[str]
    total: int
    """Runs in the groups of all pages."""
    as_of: int
    """The stamp of the last run that had died when the page was read."""
    complete: bool
    """False while runs from before an upgrade may be missing."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Dismissed:
    """The result of a bulk dismissal. If runs may remain, pass `next_cursor` to the next request."""

    dismissed: int
    next_cursor: str | None


class DeadRunService(Protocol):
    """The dead list. Methods raise NotFound for an unknown job. Bulk redrive is in RunService."""

    async def groups(self, where: DeadFilter, **page: Unpack[PageOptions]) -> DeadGroups:
        """List the groups by job and cause, last failure first."""

    async def list(self, where: DeadFilter, **page: Unpack[PageOptions]) -> Page[Run]:
        """List the runs, newest first."""

    def is_dismissed(self, run: Run) -> bool:
        """Return whether a dead run has left the dead list, according to this node's replica."""

    async def dismiss(self, run_id: str, *, as_of: int | None = None) -> Run:
        """Dismiss a run, or the node runs of a parent. Idempotent. Raise Conflict unless it was dead at `as_of`."""

    async def dismiss_many(self, where: DeadFilter, *, as_of: int, cursor: str | None = None) -> Dismissed:
        """Dismiss runs of a team or a job that were dead at `as_of`, for a second or so. Idempotent."""
