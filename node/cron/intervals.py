"""The ticks of `@every` expressions, in Unix seconds. A search takes constant time, however old the anchor is."""

from collections.abc import Iterator, Sequence
from itertools import islice, takewhile

from node.cron.search import FoldPolicy, GapPolicy, minute_from
from node.cron.tzif import DAY_S
from node.cron.zones import FIRST_S, LAST_S, Zone


class EveryTicks:
    """The instants that are a multiple of a period away from an anchor."""

    def __init__(self, period_s: int, anchor_s: int) -> None:
        self.period_s = period_s
        self.anchor_s = anchor_s

    def next(self, after_s: int) -> int | None:
        """Return the first tick after `after_s`, or None if it would be later than LAST_S."""
        after_s = max(after_s, FIRST_S)
        tick_s = after_s + self.period_s - (after_s - self.anchor_s) % self.period_s
        return tick_s if tick_s <= LAST_S else None

    def between(self, after_s: int, until_s: int, limit: int) -> range:
        """Return the first `limit` ticks t with after_s < t <= until_s, as a lazy range."""
        first_s = self.next(after_s)
        return range(0) if first_s is None else range(first_s, min(until_s, LAST_S) + 1, self.period_s)[: max(limit, 0)]


class DayTicks:
    """The anchor's local time on each day that is a multiple of any of `periods` days away from the anchor's day.

    Without an anchor, the days count from local midnight on 1970-01-01. Clock changes are handled as for a cron
    expression with a fixed time.
    """

    def __init__(
        self, periods: Sequence[int], anchor_s: int | None, zone: Zone, *, gap: GapPolicy, fold: FoldPolicy
    ) -> None:
        self.periods = periods
        self.zone = zone
        self.runs_after_gap = gap == "after"
        self.fold: FoldPolicy = "first" if fold == "default" else fold
        self.anchor_wall_s = 0 if anchor_s is None else anchor_s + zone.segment_at(anchor_s).offset_s
        """The anchor in seconds since 1970-01-01T00:00 on the local clock."""
        self._anchor_s = anchor_s

    def next(self, after_s: int) -> int | None:
        """Return the first tick after `after_s`, or None if there is none."""
        return next(self.after(after_s), None)

    def between(self, after_s: int, until_s: int, limit: int) -> list[int]:
        """Return the first `limit` ticks t with after_s < t <= until_s, in order."""
        return list(islice(takewhile(until_s.__ge__, self.after(after_s)), max(limit, 0)))

    def after(self, after_s: int) -> Iterator[int]:
        """Yield the ticks after `after_s`, in order."""
        # A gap of a whole day can move a tick to the end of the next day.
        wall_s = max(after_s, FIRST_S) - 2 * DAY_S
        while (wall_s := self.wall_from(wall_s + 1)) <= LAST_S:
            for tick_s in self._instants(wall_s):
                if after_s < tick_s <= LAST_S:
                    yield (after_s := tick_s)

    def wall_from(self, wall_s: int) -> int:
        """Return the first scheduled local time at or after `wall_s`."""
        return wall_s + min([(self.anchor_wall_s - wall_s) % (days * DAY_S) for days in self.periods])

    def _instants(self, wall_s: int) -> list[int]:
        """Return the ticks for a local time: none or one in a gap, and one or two in a fold."""
        found = []
        for segment in self.zone.segments(wall_s - DAY_S, wall_s + DAY_S):
            start_s, offset_s = segment.start_s, segment.offset_s
            if start_s <= wall_s - offset_s < segment.end_s:
                found.append(wall_s - offset_s)
            elif self.runs_after_gap and start_s + segment.before_s <= wall_s < start_s + offset_s:
                found.append(minute_from(start_s + offset_s) * 60 - offset_s)
        # An anchor in the second pass of a fold would otherwise lose its own tick.
        if self.fold == "last" or found[-1:] == [self._anchor_s] != found[:1]:
            return found[-1:]
        return found if self.fold == "both" else found[:1]
