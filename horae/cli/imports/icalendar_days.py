"""Choose the days off among the events of an iCalendar file."""

import datetime
import re
import signal
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import BinaryIO, NamedTuple, NoReturn

import icalendar

from horae.cli.imports.icalendar_events import (
    OUTLOOK_ALL_DAY,
    InvalidCalendar,
    Series,
    nearest_day,
    read_series,
    title_of,
)

CPU_S_MAX = 10
"""A recurrence rule of a few bytes can repeat every second, or search for a date that never comes."""
DAY = datetime.timedelta(days=1)
_GOOGLE_HINT = re.compile(r"\n(To hide observances|[^\n]{0,200}Google[^\n]{0,80}\s>\s)[^\n]*\Z")
"""The last line of an observance in Google's holiday calendars. Each translation names a settings page."""

type Span = tuple[datetime.date, datetime.date]


class _OutOfTime(BaseException):
    """Not an Exception, so that no handler in a library takes it for a broken property."""


@dataclass(frozen=True, kw_only=True)
class Selection:
    """The period and the events to import."""

    first: datetime.date
    last: datetime.date
    today: datetime.date
    match: Sequence[str] = ()
    exclude: Sequence[str] = ()

    def objection(self, event: icalendar.Event) -> str | None:
        """Return why an event is left out, whatever its dates, or None."""
        # The hint has the word "holidays", which must not match.
        description, hints = _GOOGLE_HINT.subn("", str(event.get("DESCRIPTION", "")))
        kinds = [description.partition("\n")[0], *event.categories]
        described = "\n".join([title_of(event), description, *event.categories]).casefold()
        if str(event.get("STATUS", "")).upper() == "CANCELLED":
            return "cancelled"
        if any(text.casefold() in described for text in self.exclude):
            return "matches --exclude"
        if self.match:
            return None if any(text.casefold() in described for text in self.match) else "does not match --match"
        if hints or any(kind.strip().casefold() == "observance" for kind in kinds):
            return "an observance"
        return None


class Title(NamedTuple):
    """The title of some events, and why they were left out. The reason is None if they were taken."""

    text: str
    reason: str | None


class ImportedDays(NamedTuple):
    """Dates and ranges as the API takes them, and the dates on which the events of each title start."""

    days: list[str]
    titles: dict[Title, list[datetime.date]]


def read_days(file: BinaryIO, selection: Selection) -> ImportedDays:
    """Return the days of the selected all-day events, which may be none. Raise InvalidCalendar."""
    spans: set[Span] = set()
    titles: dict[Title, set[datetime.date]] = defaultdict(set)
    try:
        with _cpu_limit():
            for series in read_series(file):
                for title, span in _judged(series, selection):
                    titles[title].add(span[0])
                    if title.reason is None:
                        spans.add(span)
    except _OutOfTime:
        remedy = "remove events that repeat very often, or narrow --from and --until"
        raise InvalidCalendar(f"takes more than {CPU_S_MAX} s to read; {remedy}") from None
    days = [f"{start}/{end}" for start, end in sorted(spans)]
    return ImportedDays(days, {title: sorted(dates) for title, dates in titles.items()})


def _judged(series: Series, selection: Selection) -> Iterator[tuple[Title, Span]]:
    """Yield each occurrence in the period. Raise InvalidCalendar for a broken event that could be a day off to come."""
    try:
        events = series.between(selection.first, min(selection.last, datetime.date.max - DAY) + DAY)
    except InvalidCalendar as error:
        main, day = series.events[0], series.last_day()
        is_over = day is not None and day < max(selection.first, selection.today)
        is_too_late = day is not None and day.year > selection.last.year
        if not (is_over or is_too_late or selection.objection(main)):
            raise InvalidCalendar(f"{error}; correct it, or leave the event out with --exclude") from None
        if day is not None and selection.first <= day <= selection.last:
            yield Title(title_of(main), "has an invalid date"), (day, day)
        return
    for event in events:
        reason = "replaced by a later revision" if series.is_replaced else selection.objection(event)
        if not _is_all_day(event):
            day = datetime.date.fromordinal(event.start.toordinal())
            yield Title(title_of(event), reason or "has a time of day"), (day, day)
        elif span := _span(event, selection):
            yield Title(title_of(event), reason), span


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


def _is_all_day(event: icalendar.Event) -> bool:
    """Outlook also writes such an event with times: from midnight to midnight, or in UTC with a flag."""
    start, end = event.start, event.end
    if not isinstance(start, datetime.datetime) or not isinstance(end, datetime.datetime):
        return True
    is_flagged = any(str(event.get(name, "")).upper() == "TRUE" for name in OUTLOOK_ALL_DAY)
    ends_at_midnight = end.time() == datetime.time() or end.time() >= datetime.time(23, 59)
    return is_flagged or (start < end and start.time() == datetime.time() and ends_at_midnight)


def _span(event: icalendar.Event, period: Selection) -> Span | None:
    """Return an event's first and last day within a period. Its end is exclusive, but it has at least one day."""
    start = nearest_day(event.start)
    end = max(start, nearest_day(event.end) - DAY)
    start, end = max(start, period.first), min(end, period.last)
    return (start, end) if start <= end else None
