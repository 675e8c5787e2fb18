"""A brute-force model of moved ticks. It follows each tick through time, and shares only Horae's zone data."""

from collections.abc import Sequence, Set
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta

from node.cron.zones import zone_info

WEEKDAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
DAYS_MAX = 31


def instant_ms(local: datetime, tz: str) -> int:
    """Return the first instant at which the clock shows a local time, or else the first minute that it shows later."""
    zone = zone_info(tz)
    while datetime.fromtimestamp(local.replace(tzinfo=zone).timestamp(), zone).replace(tzinfo=None) != local:
        local += timedelta(minutes=1)
    return round(local.replace(tzinfo=zone).timestamp() * 1000)


@dataclass(frozen=True, kw_only=True)
class Rules:
    """The settings of a job and its calendar at one time."""

    tz: str
    direction: str | None
    holidays: frozenset[date] = frozenset()
    calendar_tz: str | None = None
    work_week: tuple[str, ...] = WEEKDAYS[:5]

    def excludes(self, local: datetime, spent_ms: Set[int] = frozenset()) -> bool:
        at_ms = instant_ms(local, self.tz)
        day = datetime.fromtimestamp(at_ms / 1000, zone_info(self.calendar_tz or self.tz)).date()
        is_weekend = self.direction is not None and WEEKDAYS[local.weekday()] not in self.work_week
        return is_weekend or day in self.holidays or at_ms in spent_ms

    def place(self, local: datetime, spent_ms: Set[int] = frozenset()) -> datetime | None:
        """Return the local time at which a tick runs, or None if it does not."""
        step = {"next": 1, "previous": -1, None: 0}[self.direction]
        candidates = (local + timedelta(days=step * days) for days in range(DAYS_MAX + 1))
        return next((one for one in candidates if not self.excludes(one, spent_ms)), None)


@dataclass
class Payroll:
    """The ticks that have not run or been skipped yet, as local times, and the instants of the runs so far."""

    open_ticks: Sequence[datetime]
    runs_ms: set[int] = field(default_factory=set)
    spent_ms: set[int] = field(default_factory=set)
    """The ticks that have run early."""

    def live(self, rules: Rules, after_ms: int, until_ms: int) -> None:
        """Let time pass under one set of rules."""
        spent_ms, still_open = frozenset(self.spent_ms), []
        for tick in self.open_ticks:
            tick_ms, placed = instant_ms(tick, rules.tz), rules.place(tick, spent_ms)
            placed_ms = -1 if placed is None else instant_ms(placed, rules.tz)
            if after_ms < placed_ms <= until_ms:
                self.runs_ms.add(placed_ms)
                if placed_ms < tick_ms:
                    self.spent_ms.add(tick_ms)
            elif until_ms < tick_ms:
                still_open.append(tick)
            elif placed is not None and until_ms < placed_ms:
                still_open.append(placed)
        self.open_ticks = still_open
