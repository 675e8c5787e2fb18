"""Tick counting without enumeration, so that a year of missed ticks is cheap to count."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from math import gcd, lcm

from node.cron.intervals import DayTicks, EveryTicks
from node.cron.pattern import MINUTES_PER_DAY
from node.cron.search import CronTicks, minute_from
from node.cron.zones import FIRST_S, LAST_S, Segment


def count_union(
    crons: Sequence[CronTicks], intervals: Sequence[EveryTicks], days: DayTicks | None, after_s: int, until_s: int
) -> int:
    """Count the distinct ticks t of all expressions with after_s < t <= until_s.

    All expressions must share one zone and one anchor. `crons` and `days` cost a few microseconds per matching day;
    `intervals` use a formula.
    """
    after_s, until_s = max(after_s, FIRST_S - 1), min(until_s, LAST_S)
    if until_s <= after_s:
        return 0
    periods, anchor_s = _independent(every.period_s for every in intervals), intervals[0].anchor_s if intervals else 0
    counted = _count_periods(periods, after_s - anchor_s, until_s - anchor_s)
    daily = [] if days is None else days.between(after_s, until_s, until_s - after_s)
    counted += sum(all((tick_s - anchor_s) % period_s for period_s in periods) for tick_s in daily)
    for segment in crons[0].zone.segments(after_s + 1, until_s) if crons else ():
        own = daily[bisect_left(daily, segment.start_s) : bisect_left(daily, segment.end_s)]
        taken = _masks_of(tick_s + segment.offset_s for tick_s in own)
        for day, mask in _day_masks(crons, segment, after_s + 1, until_s + 1):
            shared = taken.get(day, 0)
            for period_s in periods:
                shared |= _grid(period_s, segment.offset_s + anchor_s, day)
            counted += (mask & ~shared).bit_count()
    return counted


def _masks_of(walls_s: Iterable[int]) -> dict[int, int]:
    """Return a bit mask of the local times that are whole minutes, by day."""
    masks: dict[int, int] = {}
    for wall_s in walls_s:
        if wall_s % 60 == 0:
            day, minute = divmod(wall_s // 60, MINUTES_PER_DAY)
            masks[day] = masks.get(day, 0) | 1 << minute
    return masks


def _day_masks(crons: Sequence[CronTicks], segment: Segment, at_s: int, end_s: int) -> Iterator[tuple[int, int]]:
    """Yield each local day that can have cron ticks in the segment, with a bit mask of their minutes."""
    windows = [(cron.pattern, *cron.window(segment, at_s, end_s)) for cron in crons]
    gap_minute = _gap_minute(crons, segment, at_s, end_s)
    first = minute_from(max(segment.start_s, at_s) + segment.offset_s)
    last = minute_from(min(segment.end_s, end_s) + segment.offset_s) - 1
    day: int | None = first // MINUTES_PER_DAY
    while day is not None and day <= last // MINUTES_PER_DAY:
        mask = 0
        for pattern, low, high in windows:
            mask |= pattern.day_mask(day, low, high)
        if gap_minute is not None and gap_minute // MINUTES_PER_DAY == day:
            mask |= 1 << gap_minute % MINUTES_PER_DAY
        yield day, mask
        following = [pattern.dates.first_from(day + 1) for pattern, _, _ in windows]
        day = min((found for found in following if found is not None), default=None)


def _gap_minute(crons: Iterable[CronTicks], segment: Segment, at_s: int, end_s: int) -> int | None:
    for cron in crons:
        tick_s = cron.gap_tick(segment)
        if tick_s is not None and at_s <= tick_s < end_s:
            return (tick_s + segment.offset_s) // 60
    return None


def _independent(periods: Iterable[int]) -> list[int]:
    """Drop each `@every` period that is a multiple of another, since the shorter period has all of its ticks."""
    distinct = sorted(set(periods))
    return [period for i, period in enumerate(distinct) if all(period % smaller for smaller in distinct[:i])]


def _count_periods(periods: Sequence[int], after_s: int, until_s: int, common: int = 1) -> int:
    """Count the multiples of `common` that are also multiples of any period, by inclusion-exclusion.

    Recursion stops when the range contains no common multiple, which keeps long lists of coprime periods cheap.
    """
    total = 0
    for index, period_s in enumerate(periods):
        multiple = lcm(common, period_s)
        count = until_s // multiple - after_s // multiple
        if count:
            total += count - _count_periods(periods[index + 1 :], after_s, until_s, multiple)
    return total


def _grid(period_s: int, offset_s: int, day: int) -> int:
    """Return a bit mask of the minutes (0-1439) of a local day at which `@every period_s` ticks.

    `offset_s` is the zone's offset plus the anchor.
    """
    shared = gcd(60, period_s)
    if offset_s % shared:
        return 0
    every = period_s // shared  # the solutions m of 60 m = offset (mod period) are this many minutes apart
    residue = offset_s // shared * pow(60 // shared, -1, every) % every if every > 1 else 0
    first = (residue - day * MINUTES_PER_DAY) % every
    if first >= MINUTES_PER_DAY:  # shifting by a period of years would build an integer of many megabytes
        return 0
    return _every_nth(every) << first & ((1 << MINUTES_PER_DAY) - 1)


@lru_cache(maxsize=1024)
def _every_nth(every: int) -> int:
    return sum(1 << minute for minute in range(0, MINUTES_PER_DAY, every))
