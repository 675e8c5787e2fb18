"""The calendar service. Days are given as text and stored as merged spans of ordinals."""

from typing import Unpack

from node.interface.errors import Conflict, NotFound
from node.interface.paging import Consistency, Page, PageOptions, Read
from node.policy.resources import CalendarRequest, calendar_of
from node.service.core.base import BaseService
from node.service.core.proposer import expect_ok, read_after_commit
from statemachine.model.limits import CALENDARS_MAX
from statemachine.model.records import (
    Calendar,
)
from statemachine.protocol.commands import DeleteCalendar, PutCalendar
from statemachine.queries.read_view import ReadView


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
        if reply.code == "calendar_in_use" and reply.detail:
            job = self._reads.job_name(reply.detail)
            raise Conflict(f"Job {job} uses calendar {name}. Remove it from the job's exclude_calendars first.")
        expect_ok(reply)
