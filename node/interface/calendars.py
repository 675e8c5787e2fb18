"""Calendars as users of the scheduler see them: named days on which jobs do not run. Users take them from
interface.py."""

from __future__ import annotations

from typing import Annotated, Protocol

import msgspec

from node.interface.paging import LIST_LIMIT_DEFAULT, Consistency, Page, Read
from statemachine.model.fields import doc
from statemachine.model.records import Calendar


class CalendarRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of PUT /v1/calendars/{name}."""

    days: Annotated[list[str], doc("Dates such as 2026-12-25, or inclusive ranges such as 2026-12-24/2027-01-01.")]
    tz: Annotated[str | None, doc("Time zone of the days. Defaults to each job's own time zone.")] = None


CalendarPage = Page[Calendar]


class CalendarScheduler(Protocol):
    """The part of a scheduler that knows calendars."""

    async def calendar(self, name: str, *, consistency: Consistency = "linearizable") -> tuple[Calendar, Read]: ...

    async def calendars(
        self,
        *,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> CalendarPage: ...

    async def put_calendar(self, name: str, draft: CalendarRequest, *, expected_version: int | None = None) -> Calendar:
        """Set the days; `expected_version` 0: only if there is none yet. Counts for every tick that is not fired."""
        ...

    async def delete_calendar(self, name: str, *, expected_version: int | None = None) -> None:
        """Conflict while a job names it."""
        ...
