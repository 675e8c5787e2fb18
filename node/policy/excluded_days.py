"""Convert the days that calendars and weekends exclude into time ranges."""

import datetime
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence, Set
from functools import lru_cache
from typing import NamedTuple
from zoneinfo import ZoneInfo

from node.cron.schedule import Schedule
from node.cron.zones import zone_info
from statemachine.model.limits import DAY_MAX
from statemachine.model.records import Calendar

CACHED_MAX = 1024
FOREVER_MS = 253_402_300_800_000
"""Start of the year 10000, later than any tick. Open-ended exclusions end here."""


class _Rule(NamedTuple):
    """The days of one calendar or a weekend, and the half-open period in which they apply."""

    zone: ZoneInfo
    spans: Sequence[tuple[int, int]]
    from_ms: int = 0
    until_ms: int = FOREVER_MS
    weekdays: Set[int] = frozenset()
    """The days that are excluded every week. Monday is 0."""

    def day_of(self, at_ms: int) -> int:
        return datetime.datetime.fromtimestamp(at_ms / 1000, self.zone).toordinal()

    def span_at(self, at_ms: int) -> tuple[int, int] | None:
        """Return the first and last day of the span that contains an instant, if there is one."""
        if not self.from_ms <= at_ms < self.until_ms:
            return None
        day = self.day_of(at_ms)
        index = bisect_right(self.spans, (day, DAY_MAX)) - 1
        if index >= 0 and day <= self.spans[index][1]:
            return self.spans[index]
        return (day, day) if self._is_weekly(day) else None

    def spans_near(self, from_ms: int, to_ms: int) -> Iterator[tuple[int, int]]:
        """Yield at least the spans that overlap a range."""
        yield from self.spans
        if self.weekdays:
            days = range(self.day_of(max(from_ms, 0)), self.day_of(to_ms) + 1)
            yield from ((day, day) for day in days if self._is_weekly(day))

    def _is_weekly(self, day: int) -> bool:
        return (day - 1) % 7 in self.weekdays  # Day 1 was a Monday.

    def range_ms(self, first_day: int, last_day: int) -> tuple[int, int]:
        """Return the half-open range that these days exclude."""
        start_ms = _start_ms(first_day, self.zone)
        end_ms = _start_ms(last_day + 1, self.zone)
        return max(start_ms, self.from_ms), min(end_ms, self.until_ms)


class ExcludedDays:
    """The union of the days that some calendars exclude."""

    def __init__(
        self, calendars: Sequence[Calendar], tz: str, weekend: Set[int] = frozenset(), ticks_ms: Sequence[int] = ()
    ) -> None:
        """Use the zone `tz` for the weekend and for calendars that have none. `ticks_ms` are excluded on any day."""
        self._rules = [_Rule(zone_info(calendar.tz or tz), calendar.spans) for calendar in calendars]
        if weekend:
            self._rules.append(_Rule(zone_info(tz), (), weekdays=weekend))
        self._rules += [_Rule(zone_info(tz), ((1, DAY_MAX),), tick_ms, tick_ms + 1) for tick_ms in ticks_ms]

    @classmethod
    def in_sequence(cls, parts: Iterable[tuple[ExcludedDays, int]]) -> ExcludedDays:
        """Join parts of which each applies from the end of the one before it up to, but not including, its own time."""
        joined = cls((), "UTC")
        from_ms = 0
        for part, until_ms in parts:
            joined._rules += [
                rule._replace(from_ms=max(from_ms, rule.from_ms), until_ms=min(until_ms, rule.until_ms))
                for rule in part._rules
            ]
            from_ms = until_ms
        return joined

    def excludes(self, at_ms: int) -> bool:
        return any(rule.span_at(at_ms) for rule in self._rules)

    def excluded_from(self, at_ms: int) -> int | None:
        """Return the start of the excluded period that contains `at_ms`, or None if it is not excluded."""
        return self._edge(at_ms, first=True)

    def excluded_until(self, at_ms: int) -> int | None:
        """Return the first instant after the excluded period that contains `at_ms`, or None if it is not excluded."""
        return self._edge(at_ms, first=False)

    def spans(self, from_ms: int, to_ms: int) -> Iterator[tuple[int, int]]:
        """Yield the excluded parts of a range in order, as half-open (start, end) pairs."""
        edges = sorted(rule.range_ms(*days) for rule in self._rules for days in rule.spans_near(from_ms, to_ms))
        at_ms = from_ms
        for start_ms, end_ms in edges:
            if at_ms < min(end_ms, to_ms) and start_ms < to_ms:
                yield max(start_ms, at_ms), min(end_ms, to_ms)
                at_ms = end_ms

    def _edge(self, at_ms: int, *, first: bool) -> int | None:
        """Return the start (if `first`) or end of the excluded period that contains `at_ms`, or None."""
        found = None
        edge_ms = at_ms
        while 0 <= edge_ms < FOREVER_MS and (next_ms := self._span_edge(edge_ms, first)) is not None:
            found = next_ms
            edge_ms = found - 1 if first else found
        return found

    def _span_edge(self, at_ms: int, first: bool) -> int | None:
        for rule in self._rules:
            if days := rule.span_at(at_ms):
                start_ms, end_ms = rule.range_ms(*days)
                return start_ms if first else end_ms
        return None


@lru_cache(maxsize=CACHED_MAX)
def excluded_days(
    calendars: tuple[Calendar, ...], tz: str, weekend: frozenset[int] = frozenset(), ticks_ms: tuple[int, ...] = ()
) -> ExcludedDays:
    """Return a cached instance, shared by all jobs with the same calendars and time zone."""
    return ExcludedDays(calendars, tz, weekend, ticks_ms)


def last_allowed(ticks: Schedule, excluded: ExcludedDays, after_ms: int, until_ms: int) -> int | None:
    """Return the last tick t with after_ms < t <= until_ms that is not excluded."""
    while (tick_ms := ticks.last_between(after_ms, until_ms)) is not None:
        from_ms = excluded.excluded_from(tick_ms)
        if from_ms is None:
            return tick_ms
        until_ms = from_ms - 1
    return None


def next_allowed(ticks: Schedule, excluded: ExcludedDays | None, after_ms: int) -> int | None:
    """Return the first tick after `after_ms` that is not excluded."""
    while (tick_ms := ticks.next(after_ms)) is not None:
        until_ms = None if excluded is None else excluded.excluded_until(tick_ms)
        if until_ms is None:
            return tick_ms
        after_ms = until_ms - 1
    return None


def _start_ms(day: int, zone: ZoneInfo) -> int:
    """Return the first instant of a day. If midnight falls in a DST gap, that is the clock change."""
    if day > datetime.date.max.toordinal():
        return FOREVER_MS
    moment = datetime.datetime.combine(datetime.date.fromordinal(day), datetime.time(), zone)
    return round(moment.timestamp() * 1000)
