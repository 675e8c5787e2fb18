"""Tick search: convert an expression's wall minutes to Unix seconds, one zone segment at a time.

Default behaviour at clock changes (see docs/reference/schedules.md):

- A wildcard expression ticks at every real minute whose local time matches.
- A fixed-time expression ticks at the first occurrence of each matching minute. If a gap skips matching minutes, it
  ticks once at the first minute after the gap.

A zone's changes are days apart (a test checks the whole database), so only adjacent offsets matter.
"""

from typing import Literal

from node.cron.dates import SEARCH_YEARS_MAX
from node.cron.pattern import Pattern
from node.cron.tzif import DAY_S
from node.cron.zones import FIRST_S, LAST_S, Segment, Zone

GapPolicy = Literal["after", "skip"]
FoldPolicy = Literal["default", "first", "both", "last"]
SEARCH_S_MAX = SEARCH_YEARS_MAX * 31_556_952
"""Search limit in seconds, after which the schedule is considered to have no further ticks.

The limit is counted from `Zone.regular_from_s`, after which a year's ticks depend only on its calendar layout.
"""


class CronTicks:
    """The ticks of one expression in one zone."""

    def __init__(self, pattern: Pattern, zone: Zone, *, gap: GapPolicy, fold: FoldPolicy) -> None:
        self.pattern = pattern
        self.zone = zone
        self.runs_after_gap = gap == "after" and not pattern.wildcard
        self.fold: FoldPolicy = fold if fold != "default" else "both" if pattern.wildcard else "first"
        self._last_search: tuple[int, int | None] = (0, 0)

    def next(self, after_s: int) -> int | None:
        """Return the first tick after `after_s`, or None if there is none."""
        # Cache the result: a schedule queries all its expressions at each tick, and a futile search covers decades.
        from_s, found_s = self._last_search
        if after_s < from_s or (found_s is not None and after_s >= found_s):
            found_s = self._search(after_s)
            self._last_search = (after_s, found_s)
        return found_s

    def _search(self, after_s: int) -> int | None:
        at_s = max(after_s + 1, FIRST_S)
        limit_s = self._search_limit_s(at_s)
        while at_s <= limit_s:
            segment = self.zone.segment_at(at_s)
            gap_s = self.gap_tick(segment)
            if gap_s is not None and gap_s >= at_s:
                return gap_s
            low, high = self.window(segment, at_s, segment.end_s)
            minute = self.pattern.first_from(low)
            if minute is not None and minute < high:
                tick_s = minute * 60 - segment.offset_s
                return tick_s if tick_s <= LAST_S else None
            at_s = self._resume_at(segment, low)
        return None

    def between(self, after_s: int, until_s: int, limit: int) -> list[int]:
        """Return the first `limit` ticks t with after_s < t <= until_s, in order."""
        found: list[int] = []
        at_s = max(after_s + 1, FIRST_S)
        end_s = min(until_s, LAST_S) + 1
        limit_s = self._search_limit_s(at_s)
        while at_s < end_s and at_s <= limit_s and len(found) < limit:
            segment = self.zone.segment_at(at_s)
            low, high = self.window(segment, at_s, end_s)
            ticks = self._ticks_in(segment, at_s, end_s, limit - len(found))
            found += ticks
            at_s = self._resume_at(segment, max(low, high))
            limit_s = self._search_limit_s(at_s) if ticks else limit_s
        return found

    def _search_limit_s(self, at_s: int) -> int:
        return min(max(at_s, self.zone.regular_from_s) + SEARCH_S_MAX, LAST_S)

    def _resume_at(self, segment: Segment, low: int) -> int:
        """Return the instant at which to resume when the segment has no ticks from wall minute `low` onwards.

        Skips ahead to the next matching minute, unless a fold is about to repeat earlier minutes.
        """
        if low * 60 > segment.end_s + segment.after_s:
            return segment.end_s
        minute = self.pattern.first_from(low)
        return LAST_S + 1 if minute is None else max(segment.end_s, minute * 60 - 2 * DAY_S)

    def gap_tick(self, segment: Segment) -> int | None:
        """Return the tick that replaces the times that a clock change skipped at the start of `segment`, or None."""
        if not self.runs_after_gap or segment.offset_s <= segment.before_s:
            return None
        removed = self.pattern.first_from(minute_from(segment.start_s + segment.before_s))
        if removed is None or removed * 60 >= segment.start_s + segment.offset_s:
            return None
        return minute_from(segment.start_s + segment.offset_s) * 60 - segment.offset_s

    def window(self, segment: Segment, at_s: int, end_s: int) -> tuple[int, int]:
        """Return the range [low, high) of wall minutes that may tick in this segment during [at_s, end_s)."""
        low_s = max(segment.start_s, at_s) + segment.offset_s
        high_s = min(segment.end_s, end_s) + segment.offset_s
        if self.fold == "first":
            low_s = max(low_s, segment.start_s + segment.before_s)  # earlier minutes already occurred before the fold
        elif self.fold == "last":
            high_s = min(high_s, segment.end_s + segment.after_s)  # later minutes will occur again after the fold
        return minute_from(low_s), minute_from(high_s)

    def _ticks_in(self, segment: Segment, at_s: int, end_s: int, limit: int) -> list[int]:
        low, high = self.window(segment, at_s, end_s)
        offset_s = segment.offset_s
        ticks = [minute * 60 - offset_s for minute in self.pattern.matches(low, high, limit)]
        gap_s = self.gap_tick(segment)
        if gap_s is not None and at_s <= gap_s < end_s and ticks[:1] != [gap_s]:
            ticks = [gap_s, *ticks][:limit]
        return ticks


def minute_from(second: int) -> int:
    """Convert seconds to minutes, rounding up."""
    return -(-second // 60)
