"""The calendar service. Days are given as text and stored as merged spans of ordinals."""

import asyncio
from collections.abc import MutableSequence, Sequence
from functools import partial
from typing import Unpack

from node.base.isolation import contain
from node.cron.schedule import InvalidSchedule
from node.interface.errors import Conflict, HoraeError, NotFound
from node.interface.paging import Consistency, Page, PageOptions, Read
from node.policy.calendar_warnings import calendar_ended, move_warnings
from node.policy.edits import calendar_edit
from node.policy.fired_ticks import calendar_rewind
from node.policy.move_edits import has_outdated_calendars
from node.policy.resources import CalendarRequest, calendar_of
from node.service.core.base import BaseService, Dependencies
from node.service.core.idempotency import is_next_version
from node.service.core.paging import in_turns
from node.service.core.proposer import expect_ok, in_slices, read_after_commit
from statemachine.model.limits import CALENDARS_MAX
from statemachine.model.records import (
    Calendar,
    Job,
)
from statemachine.protocol.commands import DeleteCalendar, PutCalendar, PutJob, Reschedule
from statemachine.queries.read_view import ReadView

WARNINGS_MAX = 20
EDIT_TRIES_MAX = 5
UPDATE_WAIT_S = 5.0
"""Time for which a request waits for the update of a calendar's jobs. The update then continues without it."""
STILL_UPDATING = (
    "The calendar's jobs are still being updated, and each uses the earlier days until then. "
    "`horae job explain` shows whether a job has the new days."
)


class Calendars(BaseService):
    """Calendars: named sets of days on which jobs do not run."""

    def __init__(self, deps: Dependencies) -> None:
        super().__init__(deps)
        self._updates: dict[str, asyncio.Task[None]] = {}
        """The running updates of jobs, by calendar."""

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

    async def put(
        self, name: str, request: CalendarRequest, *, expected_version: int | None = None, may_repeat: bool = False
    ) -> Calendar:
        """Create or replace a calendar. The change applies to every tick that is not due yet.

        See `is_next_version` for repeats.
        """
        calendar = calendar_of(name, request)
        if may_repeat:
            with await self._reads.open() as (view, _):
                stored, deleted = view.calendar(name), view.deleted_version("calendar", name)
            has_days = stored is not None and (stored.spans, stored.tz) == (calendar.spans, calendar.tz)
            if stored is not None and has_days and is_next_version(stored.version, expected_version, deleted):
                return stored
        command = PutCalendar(now_ms=self._clock.wall_ms(), calendar=calendar, expected_version=expected_version)
        reply = await self._proposer.propose(command)
        if reply.code == "calendars_limit":
            raise Conflict(f"The limit of {CALENDARS_MAX} calendars is reached. Delete one first.")
        expect_ok(reply)
        return (await read_after_commit("The calendar was saved", self.get(name)))[0]

    async def update_jobs(self, calendar: Calendar) -> Sequence[str]:
        """Give a saved calendar's days to the jobs that move ticks or have fired ahead. Return any warnings.

        A job that is left out, even by a crash, keeps its old days until the leader's check of next ticks finds it.
        """
        if (earlier := self._updates.get(calendar.name)) is not None:
            earlier.cancel()  # The new update covers its jobs.
        of_jobs: list[str] = []
        update = self._updates[calendar.name] = asyncio.create_task(self._update_all(calendar.name, of_jobs))
        update.add_done_callback(partial(self._forget, calendar.name))
        await asyncio.wait([update], timeout=UPDATE_WAIT_S)
        ended = calendar_ended(calendar, self._clock.wall_ms())
        warnings = [] if ended is None else [str(ended)]
        if not update.done() or update.cancelled() or update.exception():
            warnings.append(STILL_UPDATING)
        return [*warnings, *of_jobs][:WARNINGS_MAX]

    def _forget(self, name: str, update: asyncio.Task[None]) -> None:
        if self._updates.get(name) is update:
            del self._updates[name]

    async def _update_all(self, name: str, warnings: MutableSequence[str]) -> None:
        """Update the jobs of a calendar, and add the first warnings about them to `warnings`."""

        async def update(job_id: str) -> None:
            if (warning := await self._update_job(job_id)) and len(warnings) < WARNINGS_MAX:
                warnings.append(warning)

        try:
            await in_slices(update, await self._jobs_to_update(name))
        except HoraeError as error:
            warnings.append(f"Some jobs may still use the earlier days: {error}")
        except Exception as error:  # No request may be waiting for it.
            contain("schedule", f"calendar {name}", error)

    async def _jobs_to_update(self, name: str) -> Sequence[str]:
        async with self._reads.scan_at(await self._reads.read_index()) as (view, _):
            jobs = filter(None, map(view.job, view.job_index().by_calendar(name)))
            return [job.job_id async for job in in_turns(jobs) if job.move_ticks or self._rewind(view, job)]

    def _rewind(self, view: ReadView, job: Job) -> Reschedule | None:
        now_ms = self._clock.wall_ms()
        try:
            item = calendar_rewind(view, job, now_ms)
        except InvalidSchedule:  # The leader's check of next ticks reports it.
            return None
        return None if item is None else Reschedule(now_ms=now_ms, items=(item,))

    async def _update_job(self, job_id: str) -> str | None:
        """Update one job, and return a warning about it if there is one."""
        cause = "it is quarantined, or kept changing"
        try:
            for _ in range(EDIT_TRIES_MAX):
                with await self._reads.open() as (view, _):
                    job, now_ms = view.job(job_id), self._clock.wall_ms()
                    if job is None or job.deleted_ms is not None:
                        return None
                    command: PutJob | Reschedule | None = self._rewind(view, job)
                    if has_outdated_calendars(view, job):
                        if job.quarantine is not None:
                            break
                        command = calendar_edit(view, job, now_ms)
                    if command is None:
                        return next(map(str, move_warnings(view, job, now_ms)), None)
                await self._proposer.propose(command)
        except HoraeError as error:
            cause = str(error)
        return f"Job {self._reads.job_name(job_id)} still uses the earlier days: {cause}"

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
