"""The ticks of a whole schedule in Unix milliseconds: a union of expressions, or a single instant.

`Schedule` adds the job's bounds, and documents the methods.
"""

from collections.abc import Sequence
from functools import cached_property
from operator import sub

from node.cron.count import count_union
from node.cron.intervals import DayTicks, EveryTicks
from node.cron.search import CronTicks
from node.cron.zones import Zone

DAY_MS = 86_400_000
SAMPLE_FROM_MS = 1_704_067_200_000
"""The start of 2024. New time zone rules leave the past alone, so every node finds the same gaps there."""
SAMPLE_TICKS_MAX = 1_000


class UnionTicks:
    """The deduplicated ticks of several expressions. Jobs can share it: its only state is cached results."""

    def __init__(
        self, zone: Zone, crons: Sequence[CronTicks], intervals: Sequence[EveryTicks], days: DayTicks | None
    ) -> None:
        self.zone = zone
        self.crons = crons
        self.intervals = intervals
        self.days = days
        self._members: list[CronTicks | EveryTicks | DayTicks] = [*crons, *intervals, *([days] if days else [])]
        self._cached = (0, 0)

    def next(self, after_ms: int) -> int | None:
        low_ms, found_ms = self._cached
        if low_ms <= after_ms < found_ms:  # jobs that share a schedule repeat the same query
            return found_ms
        ticks = [member.next(after_ms // 1000) for member in self._members]
        tick_s = min((tick for tick in ticks if tick is not None), default=None)
        if tick_s is None:
            return None
        self._cached = (after_ms, tick_s * 1000)
        return tick_s * 1000

    def between(self, after_ms: int, until_ms: int, limit: int) -> Sequence[int]:
        lists = [member.between(after_ms // 1000, until_ms // 1000, limit) for member in self._members]
        if len(lists) == 1 and isinstance(lists[0], range):
            seconds = lists[0]
            return range(seconds.start * 1000, seconds.stop * 1000, seconds.step * 1000)
        merged = lists[0] if len(lists) == 1 else sorted(set().union(*lists))[: max(limit, 0)]
        return [tick_s * 1000 for tick_s in merged]

    def count_between(self, after_ms: int, until_ms: int) -> int:
        return count_union(self.crons, self.intervals, self.days, after_ms // 1000, until_ms // 1000)

    @cached_property
    def shortest_gap_s(self) -> int | None:
        # One expression repeats its times on each of its days, but several may share only a few days of the year.
        days = 8 if len(self._members) == 1 else 400
        first_ms = self.next(SAMPLE_FROM_MS) or SAMPLE_FROM_MS
        ticks_ms = self.between(first_ms - 1, first_ms + days * DAY_MS, SAMPLE_TICKS_MAX)
        gap_ms: int = min(map(sub, ticks_ms[1:], ticks_ms, strict=False), default=days * DAY_MS)
        return gap_ms // 1000


class OnceTicks:
    """A single instant."""

    shortest_gap_s = None

    def __init__(self, at_ms: int) -> None:
        self.at_ms = at_ms

    def next(self, after_ms: int) -> int | None:
        return self.at_ms if after_ms < self.at_ms else None

    def between(self, after_ms: int, until_ms: int, limit: int) -> Sequence[int]:
        return [self.at_ms] if limit > 0 and after_ms < self.at_ms <= until_ms else []

    def count_between(self, after_ms: int, until_ms: int) -> int:
        return len(self.between(after_ms, until_ms, 1))
