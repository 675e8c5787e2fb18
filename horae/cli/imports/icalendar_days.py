"""Read the days of all-day events from an iCalendar file (RFC 5545)."""

import datetime
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import BinaryIO, NamedTuple, NoReturn

import icalendar
import recurring_ical_events

FILE_BYTES_MAX = 2 * 1024 * 1024
CPU_S_MAX = 10
"""A recurrence rule of a few bytes can repeat every second, or search for a date that never comes."""
DAY = datetime.timedelta(days=1)
OUTLOOK_ALL_DAY = ("X-MICROSOFT-CDO-ALLDAYEVENT", "X-MICROSOFT-MSNCALENDAR-ALLDAYEVENT")


class InvalidCalendar(Exception):
    """A file that gives no usable days. The message names the cause and the remedy."""


class _OutOfTime(BaseException):
    """Not an Exception, so that no handler in a library takes it for a broken property."""


class ImportedDays(NamedTuple):
    """Dates and ranges as the API takes them, and the titles of the events that were left out."""

    days: list[str]
    timed_titles: list[str]


def read_days(file: BinaryIO, first: datetime.date, last: datetime.date, texts: Sequence[str] = ()) -> ImportedDays:
    """Return the days from `first` to `last`, of all events or of those that mention a text. Raise InvalidCalendar."""
    content = file.read(FILE_BYTES_MAX + 1)
    if len(content) > FILE_BYTES_MAX:
        raise InvalidCalendar(f"is larger than {FILE_BYTES_MAX // 2**20} MiB; export only the calendar of days off")
    try:
        with _cpu_limit():
            events = _events(content, first, last)
    except _OutOfTime:
        remedy = "remove events that repeat very often, or narrow --from and --until"
        raise InvalidCalendar(f"takes more than {CPU_S_MAX} s to read; {remedy}") from None
    except Exception as error:  # The libraries raise many types for malformed input.
        raise InvalidCalendar(f"is not a valid iCalendar file in UTF-8 ({str(error)[:200]}); export it again") from None
    events = [event for event in events if _is_wanted(event, texts)]
    spans = {_span(event, first, last) for event in events if _is_all_day(event)}
    days = [f"{start}/{end}" for start, end in sorted(spans) if start <= end]
    if not days:
        raise InvalidCalendar(f"has no all-day event from {first} to {last}; check --from, --until and --match")
    timed_titles = [str(event.get("SUMMARY", "")) for event in events if not _is_all_day(event)]
    return ImportedDays(days, timed_titles)


def _events(content: bytes, first: datetime.date, last: datetime.date) -> list[icalendar.Event]:
    """Return each occurrence near the period as an event of its own."""
    if not content.rstrip().upper().endswith(b"END:VCALENDAR"):  # The parser drops a calendar that was cut off.
        raise ValueError("it does not end with END:VCALENDAR")
    # Bytes, because the parser would take a string without a line break for the name of a file.
    calendars = icalendar.Calendar.from_ical(content, multiple=True)
    events: list[icalendar.Event] = []
    for calendar in calendars:
        for event in calendar.walk("VEVENT"):
            for name, problem in event.errors:  # The parser skips a broken line, which could lose a holiday.
                raise ValueError(f"{name or 'a line'} of the event {str(event.get('SUMMARY', ''))!r}: {problem}")
        # This property would shift the times to another zone, but a day off is the date as it is written.
        calendar.pop("X-WR-TIMEZONE", None)
        events += recurring_ical_events.of(calendar).between(first, min(last, datetime.date.max - DAY) + DAY)
    return events


@contextmanager
def _cpu_limit() -> Iterator[None]:
    def interrupt(*_: object) -> NoReturn:
        raise _OutOfTime

    previous = signal.signal(signal.SIGPROF, interrupt)
    signal.setitimer(signal.ITIMER_PROF, CPU_S_MAX)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, previous)


def _is_wanted(event: icalendar.Event, texts: Sequence[str]) -> bool:
    if str(event.get("STATUS", "")).upper() == "CANCELLED":
        return False
    parts = [event.get("SUMMARY", ""), event.get("DESCRIPTION", ""), *event.categories]
    described = "\n".join(map(str, parts)).casefold()
    return not texts or any(text.casefold() in described for text in texts)


def _is_all_day(event: icalendar.Event) -> bool:
    """Outlook also writes such an event with times: from midnight to midnight, or in UTC with a flag."""
    start, end = event.start, event.end
    if not isinstance(start, datetime.datetime) or not isinstance(end, datetime.datetime):
        return True
    is_flagged = any(str(event.get(name, "")).upper() == "TRUE" for name in OUTLOOK_ALL_DAY)
    return is_flagged or (start < end and start.time() == end.time() == datetime.time())


def _span(event: icalendar.Event, first: datetime.date, last: datetime.date) -> tuple[datetime.date, datetime.date]:
    """Return an event's first and last day within a period. Its end is exclusive, but it has at least one day."""
    start = _nearest_day(event.start)
    end = max(start, _nearest_day(event.end) - DAY)
    return max(start, first), min(end, last)


def _nearest_day(moment: datetime.date) -> datetime.date:
    """Return the day whose midnight is nearest, because a local midnight may be written in UTC."""
    return (moment + DAY / 2).date() if isinstance(moment, datetime.datetime) else moment
