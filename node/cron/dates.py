"""Date matching, with one bit mask for each of the 14 calendar layouts.

A year's layout is the weekday of 1 January and whether it is a leap year. Every layout recurs within 40 years. A date
that no layout contains therefore never occurs, and finding the next date takes a few bit shifts.
"""

from calendar import isleap
from collections.abc import Collection, Iterable
from datetime import date

from node.cron.syntax.fields import RelativeDay

SEARCH_YEARS_MAX = 42
"""Years to search for a date. Any such span has every possible sequence of three years' calendar layouts."""
YEAR_MAX = 9998
EPOCH_ORDINAL = date(1970, 1, 1).toordinal()
_MONTH_DAYS = (0, 31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)
_EVERY_SEVENTH_DAY = 0b1_0000001_0000001_0000001_0000001


class Dates:
    """The dates that match one expression. Days are numbered from 1970-01-01 (day 0) on the local calendar."""

    def __init__(
        self,
        *,
        months: Collection[int],
        days: Collection[int],
        weekdays: Collection[int],
        relative_days: Collection[RelativeDay],
        relative_weekdays: Collection[RelativeDay],
        both: bool,
    ) -> None:
        self._months = months
        self._day_mask = sum(1 << (day - 1) for day in days)
        self._weekdays = weekdays
        self._relative_days = relative_days
        self._relative_weekdays = relative_weekdays
        self._both = both
        self._masks: dict[tuple[int, bool], int] = {}
        self._year = (0, 0, 0)

    def can_occur(self) -> bool:
        """Return whether any date ever matches."""
        return any(self._mask(weekday, leap) for leap in (False, True) for weekday in range(7))

    def has(self, day: int) -> bool:
        """Return whether the day matches."""
        start, end, mask = self._year
        if not start <= day < end:
            start, end, mask = self._load_year(date.fromordinal(day + EPOCH_ORDINAL).year)
        return bool(mask >> (day - start) & 1)

    def first_from(self, day: int) -> int | None:
        """Return the first matching day at or after `day`, or None if there is none before the year 9999."""
        start, end, mask = self._year
        if not start <= day < end:
            start, end, mask = self._load_year(date.fromordinal(day + EPOCH_ORDINAL).year)
        rest = mask >> (day - start)
        if rest:
            return day + (rest & -rest).bit_length() - 1
        year = date.fromordinal(start + EPOCH_ORDINAL).year
        for later in range(year + 1, min(year + SEARCH_YEARS_MAX, YEAR_MAX) + 1):
            leap = isleap(later)
            start, end = end, end + 365 + leap
            mask = self._mask((start + 4) % 7, leap)
            if mask:
                self._year = (start, end, mask)
                return start + (mask & -mask).bit_length() - 1
        return None

    def _load_year(self, year: int) -> tuple[int, int, int]:
        start = date(year, 1, 1).toordinal() - EPOCH_ORDINAL
        leap = isleap(year)
        loaded = self._year = (start, start + 365 + leap, self._mask((start + 4) % 7, leap))
        return loaded

    def _mask(self, weekday: int, leap: bool) -> int:
        mask = self._masks.get((weekday, leap))
        if mask is None:
            mask = self._masks[weekday, leap] = self._year_mask(weekday, leap)
        return mask

    def _year_mask(self, weekday: int, leap: bool) -> int:
        mask = passed = 0
        for month in range(1, 13):
            length = _MONTH_DAYS[month] + (leap and month == 2)
            if month in self._months:
                mask |= self._month_mask((weekday + passed) % 7, length) << passed
            passed += length
        return mask

    def _month_mask(self, first: int, length: int) -> int:
        """Return the mask of matching days in a month that starts on weekday `first` (Sunday = 0). Bit 0 is the 1st."""
        day_mask = self._day_mask | _relative_mask(self._relative_days, first, length)
        week_mask = _relative_mask(self._relative_weekdays, first, length)
        for weekday in self._weekdays:
            week_mask |= _EVERY_SEVENTH_DAY << (weekday - first) % 7
        return (day_mask & week_mask if self._both else day_mask | week_mask) & ((1 << length) - 1)


def _relative_mask(relative_days: Iterable[RelativeDay], first: int, length: int) -> int:
    mask = 0
    for relative in relative_days:
        day = _day_of_month(relative, first, length)
        if 1 <= day <= length:
            mask |= 1 << (day - 1)
    return mask


def _day_of_month(relative: RelativeDay, first: int, length: int) -> int:
    """Resolve a relative day. The result is outside 1 to `length` if the month has no such day."""
    match relative.kind:
        case "last":
            return length - relative.day
        case "last_weekday":
            return _nearest_weekday(length, first, length)
        case "nearest":  # `31W` skips a month that has no 31st, just as `31` does.
            return _nearest_weekday(relative.day, first, length) if relative.day <= length else 0
        case "nth":
            return 1 + (relative.day - first) % 7 + 7 * (relative.nth - 1)
        case "last_of":
            return length - (first + length - 1 - relative.day) % 7


def _nearest_weekday(day: int, first: int, length: int) -> int:
    """Return the weekday (Monday to Friday) nearest to `day` in the same month."""
    weekday = (first + day - 1) % 7
    if weekday == 6:
        return day - 1 if day > 1 else day + 2
    if weekday == 0:
        return day + 1 if day < length else day - 2
    return day
