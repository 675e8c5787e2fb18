"""Read the events of an iCalendar file (RFC 5545), with the faults that published files have."""

import datetime
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import BinaryIO, NamedTuple

import icalendar
import recurring_ical_events
from icalendar.parser import Contentlines

from node.base.text import MIB, UnreadableText, read_text

FILE_BYTES_MAX = 2 * MIB
PROBLEM_LENGTH_MAX = 200
OUTLOOK_ALL_DAY = ("X-MICROSOFT-CDO-ALLDAYEVENT", "X-MICROSOFT-MSNCALENDAR-ALLDAYEVENT")
_TIMING = "DTSTART|DTEND|DURATION|RRULE|RDATE|EXRULE|EXDATE|RECURRENCE-ID"
_OTHERS = "BEGIN|END|UID|SUMMARY|DESCRIPTION|CATEGORIES|STATUS|TZID|TZNAME|TZOFFSETFROM|TZOFFSETTO"
_NEEDED_LINE = re.compile(rf"{_TIMING}|(?i:(?:{_TIMING}|{_OTHERS}|{'|'.join(OUTLOOK_ALL_DAY)})[;:]|SEQUENCE:\d+\Z)")
"""The lines that decide the days. A fault in another one, such as Google's CREATED in the year 0, does not matter.

X-WR-TIMEZONE would shift the times to another zone, but a day off is the date as it is written.
"""
_YEAR = re.compile(r"(19|20)\d\d")


class InvalidCalendar(Exception):
    """A file that gives no usable days. The message names the cause and the remedy."""


class Series(NamedTuple):
    """An event, followed by those that change one of its repetitions."""

    events: Sequence[icalendar.Event]
    is_replaced: bool = False
    """Whether the file has a later revision of it."""

    def between(self, start: datetime.date, end: datetime.date) -> list[icalendar.Event]:
        """Return each occurrence in a period as an event of its own. Raise InvalidCalendar."""
        calendar = icalendar.Calendar()
        for event in self.events:
            for name, problem in event.errors:  # The parser skips a broken line, which could lose a holiday.
                raise _invalid_event(event, f"{name or 'line'}: {problem}")
            if "DTSTART" not in event:
                raise _invalid_event(event, "DTSTART is missing")
            if "EXRULE" in event:  # The library would ignore it.
                raise _invalid_event(event, "EXRULE is obsolete, and EXDATE replaces it")
            calendar.add_component(event)
        try:
            return list(recurring_ical_events.of(calendar).between(start, end))
        except Exception as error:  # The libraries raise many types for malformed input.
            raise _invalid_event(self.events[0], str(error)) from None

    def last_day(self) -> datetime.date | None:
        """Estimate the last day of a broken series from what is readable. Return None if it repeats or has no date."""
        if any(name in event for event in self.events for name in ("RRULE", "RDATE")):
            return None
        values = [event[name] for event in self.events for name in ("DTSTART", "DTEND") if name in event]
        if days := [value.dt for value in values if isinstance(value, icalendar.vDDDTypes)]:
            return max((nearest_day(day) for day in days if isinstance(day, datetime.date)), default=None)
        years = [int(found[0]) for value in values if (found := _YEAR.match(str(value)))]
        return datetime.date(max(years), 12, 31) if years else None


def read_series(file: BinaryIO) -> Iterator[Series]:
    """Yield the events of a file. Raise InvalidCalendar."""
    for calendar in _calendars(file):
        by_uid: dict[str, list[icalendar.Event]] = defaultdict(list)
        for event in calendar.events:
            by_uid[str(event.get("UID", id(event)))].append(event)
        for events in by_uid.values():
            yield from _series_of(events)


def _series_of(events: Sequence[icalendar.Event]) -> Iterator[Series]:
    """Split the events of one UID. The standard makes them revisions of one, but some files give all the same UID."""
    changes = [event for event in events if "RECURRENCE-ID" in event]
    mains = [event for event in events if "RECURRENCE-ID" not in event]
    newest = {title_of(event): _revision(event) for event in sorted(mains, key=_revision)}
    for event in mains:
        is_replaced = _revision(event) < newest[title_of(event)]
        yield Series([event], is_replaced=True) if is_replaced else Series([event, *changes])
    if not mains:
        yield Series(changes)


def _revision(event: icalendar.Event) -> int:
    number = event.get("SEQUENCE")
    return number if isinstance(number, int) else 0


def _calendars(file: BinaryIO) -> list[icalendar.Calendar]:
    try:
        text = read_text(file, FILE_BYTES_MAX, errors="replace")
    except UnreadableText as error:
        raise InvalidCalendar(str(error)) from None
    if "BEGIN:VCALENDAR" not in text.upper():
        raise InvalidCalendar("is not a valid iCalendar file (it has no BEGIN:VCALENDAR); download the .ics file")
    try:
        unfolded = Contentlines.from_ical(re.sub(r"\r+\n?", "\n", text))  # type: ignore[no-untyped-call]
        lines = [line.strip() for line in unfolded if _NEEDED_LINE.match(line)]
        if not lines or lines[-1].upper() != "END:VCALENDAR":  # The parser drops a calendar that was cut off.
            raise ValueError("it does not end with END:VCALENDAR")
        # Bytes, because the parser would take a string without a line break for the name of a file.
        return icalendar.Calendar.from_ical("\r\n".join(lines).encode(), multiple=True)
    except Exception as error:  # The library raises many types for malformed input.
        problem = str(error)[:PROBLEM_LENGTH_MAX]
        raise InvalidCalendar(f"is not a valid iCalendar file ({problem}); export it again") from None


def _invalid_event(event: icalendar.Event, problem: str) -> InvalidCalendar:
    return InvalidCalendar(f"the event {title_of(event)!r} is not valid ({problem[:PROBLEM_LENGTH_MAX]})")


def title_of(event: icalendar.Event) -> str:
    return str(event.get("SUMMARY", "")).strip()


def nearest_day(moment: datetime.date) -> datetime.date:
    """Return the day whose midnight is nearest, because a local midnight may be written in UTC."""
    return (moment + datetime.timedelta(hours=12)).date() if isinstance(moment, datetime.datetime) else moment
