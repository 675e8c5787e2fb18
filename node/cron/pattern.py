"""The local times (wall minutes) that one cron expression matches, independent of any time zone.

croniter expands the fields into integers. It receives only a canonical form of a validated expression, written to avoid
the syntax that it interprets differently. Relative days (L, W, #) and the combination of the two day fields are handled
in dates.py.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from typing import NamedTuple

from croniter import croniter

from node.cron.dates import Dates
from node.cron.syntax.errors import ParseError, quoted
from node.cron.syntax.fields import KINDS, Field, FieldKind, Hashed, RelativeDay, Span
from node.cron.syntax.parser import Cron

MINUTES_PER_DAY = 1440
PATTERN_CACHE_SIZE = 8192
CRONITER_SPANS_MAX = 8
"""A field with more list items is expanded before it goes to croniter, which is slow on overlapping ranges."""
HashResolver = Callable[[FieldKind, Hashed], int]
"""A function that picks the first value of an `H` item."""


class CanonicalCron(NamedTuple):
    """A normalized expression with `H` resolved. It is the cache key, so equivalent schedules share one Pattern."""

    text: str
    """The five fields as passed to croniter, without relative days."""
    days: bool
    """True if the day-of-month field has plain values in addition to any relative days."""
    weekdays: bool
    relative_days: tuple[RelativeDay, ...]
    relative_weekdays: tuple[RelativeDay, ...]
    both_days: bool
    wildcard: bool


class Pattern:
    """The wall minutes that match one expression, numbered from 1970-01-01T00:00 local time."""

    def __init__(self, canonical: CanonicalCron) -> None:
        values = _value_sets(canonical.text)
        self.canonical = canonical
        self.wildcard = canonical.wildcard
        self.minute_values, self.hour_values, self.month_values = values[0], values[1], values[3]
        self.day_values = values[2] if canonical.days else ()
        self.weekday_values = values[4] if canonical.weekdays else ()
        self.minute_mask = sum(1 << (60 * hour + minute) for hour in values[1] for minute in values[0])
        self.dates = Dates(
            months=values[3],
            days=self.day_values,
            weekdays=self.weekday_values,
            relative_days=canonical.relative_days,
            relative_weekdays=canonical.relative_weekdays,
            both=canonical.both_days,
        )
        self._first_of_day = 60 * values[1][0] + values[0][0]
        self._cached = (0, -1)

    def first_from(self, minute: int) -> int | None:
        """Return the first matching wall minute at or after `minute`, or None if there is none before the year 9999."""
        low, found = self._cached
        if low <= minute <= found:  # nothing matches in between, so the previous result still holds
            return found
        result = self._search(minute)
        if result is not None:
            self._cached = (minute, result)
        return result

    def matches(self, low: int, high: int, limit: int) -> list[int]:
        """Return the first `limit` matching wall minutes m with low <= m < high, in order."""
        found: list[int] = []
        minutes = _minutes_of_day(self.hour_values, self.minute_values)
        minute = self.first_from(low)
        while minute is not None and minute < high and len(found) < limit:
            start = minute - minute % MINUTES_PER_DAY
            index = bisect_left(minutes, minute - start)
            end = bisect_left(minutes, min(high - start, MINUTES_PER_DAY), index)
            found += [start + m for m in minutes[index : min(end, index + limit - len(found))]]
            minute = self._search(start + MINUTES_PER_DAY)
        return found

    def day_mask(self, day: int, low: int, high: int) -> int:
        """Return a mask (bits 0-1439) of the day's matching wall minutes m with low <= m < high."""
        if not self.dates.has(day):
            return 0
        start = day * MINUTES_PER_DAY
        mask = self.minute_mask
        if low > start:
            mask = mask >> (low - start) << (low - start)
        if high < start + MINUTES_PER_DAY:
            mask &= (1 << max(high - start, 0)) - 1
        return mask

    def _search(self, minute: int) -> int | None:
        day, of_day = divmod(minute, MINUTES_PER_DAY)
        matching = self.dates.first_from(day)
        if matching == day:
            rest = self.minute_mask >> of_day
            if rest:
                return minute + (rest & -rest).bit_length() - 1
            matching = self.dates.first_from(day + 1)
        return None if matching is None else matching * MINUTES_PER_DAY + self._first_of_day


@lru_cache(maxsize=PATTERN_CACHE_SIZE)
def pattern_of(canonical: CanonicalCron) -> Pattern:
    """Return the cached Pattern for a canonical expression."""
    return Pattern(canonical)


@lru_cache(maxsize=256)
def _minutes_of_day(hours: tuple[int, ...], minutes: tuple[int, ...]) -> tuple[int, ...]:
    """Return the matching minutes of a day, in order.

    Cached separately from Pattern: the tuple can take 50 kB, and finding the next tick does not need it.
    """
    return tuple(60 * hour + minute for hour in hours for minute in minutes)


def canonical(cron: Cron, resolve: HashResolver) -> CanonicalCron:
    """Resolve the `H` items and return the expression in canonical form."""
    spans = [_spans(kind, field, resolve) for kind, field in zip(KINDS, cron, strict=True)]
    texts = [_text(kind, spans[i]) for i, kind in enumerate(KINDS[:4])]
    return CanonicalCron(
        text=" ".join([*texts, _weekday_text(spans[4])]),
        days=bool(spans[2]),
        weekdays=bool(spans[4]),
        relative_days=_relative_days(cron.day),
        relative_weekdays=_relative_days(cron.weekday),
        both_days=cron.both_days,
        wildcard=cron.wildcard,
    )


def _spans(kind: FieldKind, field: Field, resolve: HashResolver) -> tuple[Span, ...]:
    found = []
    for item in field.items:
        if isinstance(item, Hashed):
            first = resolve(kind, item)
            found.append(Span(first, first if item.step is None else item.last, item.step or 1))
        elif isinstance(item, Span):
            found.append(item)
    return tuple(found)


def _relative_days(field: Field) -> tuple[RelativeDay, ...]:
    return tuple(sorted({item for item in field.items if isinstance(item, RelativeDay)}))


def _text(kind: FieldKind, spans: Sequence[Span]) -> str:
    if len(spans) > CRONITER_SPANS_MAX:
        values = set().union(*(range(span.first, span.last + 1, span.step) for span in spans))
        return ",".join(map(str, sorted(values)))
    texts = [_span_text(kind, span) for span in spans]
    return ",".join(texts) if texts and "*" not in texts else "*"  # croniter does not expand "*" in a list


def _span_text(kind: FieldKind, span: Span) -> str:
    if span.first + span.step > span.last:  # one value: croniter reads a-a as the whole field
        return str(span.first)
    low_high = "*" if (span.first, span.last) == (kind.first, kind.last) else f"{span.first}-{span.last}"
    return low_high if span.step == 1 else f"{low_high}/{span.step}"


def _weekday_text(spans: Iterable[Span]) -> str:
    """Format weekdays as plain numbers, because croniter mishandles ranges that end in 7."""
    values = {day % 7 for span in spans for day in range(span.first, span.last + 1, span.step)}
    return ",".join(map(str, sorted(values))) if 0 < len(values) < 7 else "*"


def _value_sets(text: str) -> list[tuple[int, ...]]:
    try:
        fields, _ = croniter.expand(text)
    except ValueError:  # only possible with an untested version of croniter
        raise ParseError(f"croniter cannot expand {quoted(text)}") from None
    bounds = [(0, 59), (0, 23), (1, 31), (1, 12), (0, 6)]
    return [_numbers(values, low, high) for values, (low, high) in zip(fields, bounds, strict=True)]


def _numbers(values: Iterable[object], low: int, high: int) -> tuple[int, ...]:
    if list(values) == ["*"]:
        return tuple(range(low, high + 1))
    return tuple(sorted(value for value in values if isinstance(value, int)))
