"""The calendar service. Days are given as text and stored as merged spans of ordinals."""

from __future__ import annotations

import datetime
from collections.abc import Sequence
from typing import Annotated, Unpack

import msgspec

from node.base.names import identifier_error
from node.cron.rfc3339 import known_zone
from node.cron.schedule import InvalidSchedule
from node.interface.errors import Conflict, FieldError, Invalid, NotFound
from node.interface.paging import Consistency, Page, PageOptions, Read
from node.service.core.base import BaseService
from node.service.core.proposer import expect_ok, read_after_commit
from statemachine.model.fields import doc
from statemachine.model.limits import CALENDAR_NAME_LENGTH_MAX, CALENDAR_SPANS_MAX, CALENDARS_MAX
from statemachine.model.records import (
    Calendar,
)
from statemachine.protocol.commands import DeleteCalendar, PutCalendar
from statemachine.queries.read_view import ReadView

Span = tuple[int, int]


class CalendarRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to create or replace a calendar."""

    days: Annotated[
        list[str], doc("Dates such as 2026-12-25, or inclusive ranges such as 2026-12-24/2027-01-01.", "Days")
    ]
    tz: Annotated[str | None, doc("Time zone of the days. Defaults to each job's own time zone.", "Time zone")] = None


class Calendars(BaseService):
    """Calendars: named sets of days on which jobs do not run."""

    async def get(self, name: str, *, consistency: Consistency = "linearizable") -> tuple[Calendar, Read]:
        """Return a calendar, or raise NotFound."""
        with await self._reads.open(consistency) as (view, read):
            found = view.calendar(name)
        if found is None:
            raise NotFound.of("calendar", name)
        return found, read

    async def list(self, **page: Unpack[PageOptions]) -> Page[Calendar]:
        """List calendars by name."""
        return await self._reads.page("calendars", ReadView.calendars, lambda calendar: calendar.name, page)

    async def put(self, name: str, request: CalendarRequest, *, expected_version: int | None = None) -> Calendar:
        """Create or replace a calendar. The change applies to every tick that has not fired yet."""
        calendar = calendar_of(name, request)
        command = PutCalendar(now_ms=self._clock.wall_ms(), calendar=calendar, expected_version=expected_version)
        reply = await self._proposer.propose(command)
        if reply.code == "calendars_limit":
            raise Conflict(f"The limit of {CALENDARS_MAX} calendars is reached. Delete one first.")
        expect_ok(reply)
        return (await read_after_commit("The calendar was saved", self.get(name)))[0]

    async def delete(self, name: str, *, expected_version: int | None = None) -> None:
        """Delete a calendar. Raise Conflict if a job uses it."""
        command = DeleteCalendar(now_ms=self._clock.wall_ms(), name=name, expected_version=expected_version)
        reply = await self._proposer.propose(command)
        if reply.code == "unknown_calendar":
            raise NotFound.of("calendar", name)
        if reply.code == "calendar_in_use":
            raise Conflict(
                f"Job {reply.detail} uses calendar {name}. Remove it from the job's exclude_calendars first."
            )
        expect_ok(reply)


def calendar_of(name: str, request: CalendarRequest) -> Calendar:
    """Convert a request to a calendar record. Raise Invalid with all errors."""
    errors = []
    if (message := identifier_error(name, CALENDAR_NAME_LENGTH_MAX)) is not None:
        errors.append(FieldError(path="name", message=message))
    if request.tz is not None:
        try:
            known_zone(request.tz)
        except InvalidSchedule as error:
            errors.append(FieldError(path="tz", message=error.message))
    spans = [_span_of(text) for text in request.days]
    message = "must be a date such as 2026-12-25, or an ascending range such as 2026-12-24/2027-01-01"
    errors += [FieldError(path=f"days[{index}]", message=message) for index, span in enumerate(spans) if span is None]
    merged = _merged([span for span in spans if span is not None])
    if len(merged) > CALENDAR_SPANS_MAX:
        errors.append(FieldError(path="days", message=f"has more than {CALENDAR_SPANS_MAX} separate dates or ranges"))
    if errors:
        raise Invalid(errors=errors)
    return Calendar(name=name, tz=request.tz, spans=merged)


def _span_of(text: str) -> Span | None:
    first, slash, last = text.partition("/")
    try:
        days = [datetime.date.fromisoformat(day) for day in (first, last if slash else first)]
    except ValueError:
        return None
    if [day.isoformat() for day in days] != [first, last if slash else first] or days[0] > days[1]:
        return None
    return days[0].toordinal(), days[1].toordinal()


def _merged(spans: Sequence[Span]) -> tuple[Span, ...]:
    """Sort spans and merge those that overlap or touch."""
    merged: list[Span] = []
    for first, last in sorted(spans):
        if merged and first <= merged[-1][1] + 1:
            merged[-1] = (merged[-1][0], max(merged[-1][1], last))
        else:
            merged.append((first, last))
    return tuple(merged)
