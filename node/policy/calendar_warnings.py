"""Warnings about calendars and moved ticks, for the responses to writes, for explanations and for the diagnosis."""

import datetime
from collections.abc import Iterator
from typing import Literal, NamedTuple

from node.base.clock import instant
from node.cron.zones import zone_info
from node.policy.move_edits import has_outdated_calendars, moves_start_ms
from node.policy.moved_ticks import REACH_MS, MovedSchedule
from node.policy.timeline import schedule_of
from statemachine.model.limits import MOVE_DAYS_MAX
from statemachine.model.records import Calendar, Job
from statemachine.queries.read_view import ReadView


class CalendarWarning(NamedTuple):
    """A problem and its remedy, each as a sentence."""

    code: Literal["calendar_ended", "calendar_outdated", "tick_not_moved"]
    message: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.message} {self.remedy}"


def calendar_ended(calendar: Calendar, now_ms: int, tz: str = "UTC") -> CalendarWarning | None:
    """Return a warning if a calendar's last day has passed. `tz` applies if the calendar has no zone."""
    today = datetime.datetime.fromtimestamp(now_ms / 1000, zone_info(calendar.tz or tz)).toordinal()
    if not calendar.spans or today <= calendar.spans[-1][1]:
        return None
    last_day = datetime.date.fromordinal(calendar.spans[-1][1])
    return CalendarWarning(
        "calendar_ended",
        f"Calendar {calendar.name} has run out: its last day was {last_day}.",
        "Add the coming days with `horae calendar set` or `horae calendar import`, or remove it from its jobs.",
    )


def warnings_of(view: ReadView, job: Job, now_ms: int) -> Iterator[CalendarWarning]:
    """Yield the warnings about a job that still has ticks."""
    if job.deleted_ms is not None or view.first_unrecorded_ms(job.job_id) is None:
        return
    for calendar in filter(None, map(view.calendar, job.exclude_calendars)):
        if warning := calendar_ended(calendar, now_ms, job.tz):
            yield warning
    yield from move_warnings(view, job, now_ms)


def move_warnings(view: ReadView, job: Job, now_ms: int) -> Iterator[CalendarWarning]:
    """Yield the reasons why a job's coming ticks do not move as its calendars ask."""
    if job.move_ticks is None:
        return
    if has_outdated_calendars(view, job):
        yield CalendarWarning(
            "calendar_outdated",
            f"Job {job.name} still uses the earlier days of its calendars.",
            "If this lasts, save the calendar again to see the cause.",
        )
    schedule = schedule_of(job)
    assert isinstance(schedule, MovedSchedule)
    for from_ms, to_ms in schedule.moves(now_ms, now_ms + REACH_MS):
        if cause := why_not_moved(job, to_ms):
            message = f"The tick of job {job.name} at {instant(from_ms)} will be skipped, because {cause}."
            yield CalendarWarning("tick_not_moved", message, "If it must run, use `horae job run`.")
            return


def why_not_moved(job: Job, to_ms: int | None) -> str | None:
    """Return why a move to this time does not take place, or None if it does."""
    if to_ms is None:
        return f"there is no working day within {MOVE_DAYS_MAX} days"
    if to_ms <= moves_start_ms(job):
        return f"its time on the previous working day, {instant(to_ms)}, had passed when the job or calendar was saved"
    return None
