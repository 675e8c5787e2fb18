"""Public API of the cron engine: compile a schedule and query its ticks.

Instants are Unix milliseconds. The engine reads no clock and keeps no state except caches. Only the node that proposes
a command computes ticks, so nodes with different tz databases still apply identical commands.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import get_args

from msgspec import Struct

from node.cron.describe import describe_once, describe_schedule
from node.cron.dst import ClockChange, find_clock_changes, scheduled_wall_s
from node.cron.hashing import hash_resolver, stable_jitter_ms
from node.cron.intervals import DayTicks, EveryTicks
from node.cron.pattern import CanonicalCron, canonical, pattern_of
from node.cron.rfc3339 import EXAMPLE_INSTANT, LAST_TEXT_S, instant_text, is_in_gap, known_zone, parse_run_at
from node.cron.search import CronTicks, FoldPolicy, GapPolicy
from node.cron.syntax.errors import InvalidSchedule, quoted
from node.cron.syntax.fields import Hashed
from node.cron.syntax.parser import Cron, Every
from node.cron.ticks import OnceTicks, UnionTicks
from node.cron.tzif import DAY_S
from node.cron.validate import validate_expression
from node.cron.zones import FIRST_S, LAST_S, Zone, pin_tzdata
from statemachine.model.job_spec import IntervalMode
from statemachine.model.limits import SCHEDULES_MAX

__all__ = [
    "RULE_SHIFT_MAX_MS",
    "ClockChange",
    "InvalidSchedule",
    "Schedule",
    "ScheduleSpec",
    "compile_schedule",
    "instant_text",
    "is_in_gap",
    "parse_run_at",
    "pin_tzdata",
    "stable_jitter_ms",
    "uses_hash",
]

ONE_OFF_CACHE_SIZE = 256
"""Most one-off times are needed briefly. They have their own cache, so that they evict no recurring schedule."""
SCHEDULE_CACHE_SIZE = 8192
CLOCK_CHANGE_HORIZON_MS = 366 * 86_400_000
"""Look-ahead for clock changes in a preview: one leap year."""
RULE_SHIFT_MAX_MS = 3 * 3_600_000
"""The most by which new time zone rules are assumed to move a tick."""
_GAP_POLICIES, _FOLD_POLICIES = get_args(GapPolicy), get_args(FoldPolicy)


class ScheduleSpec(Struct, frozen=True, kw_only=True):
    """The scheduling fields of a job: either cron expressions or a single instant."""

    expressions: tuple[str, ...] = ()
    """Expressions whose ticks are combined. Empty for a one-off job."""
    run_at_ms: int | None = None
    tz: str
    dst_gap: GapPolicy = "after"
    """Policy for a fixed time that a clock change skips: run at the first minute after the gap, or skip the tick."""
    dst_fold: FoldPolicy = "default"
    """Policy for a local time that a clock change repeats: run at its first occurrence, its second, or both.

    "default" means "first" for fixed times and "both" for wildcard schedules.
    """
    starts_at_ms: int | None = None
    """Earliest tick time, inclusive."""
    ends_at_ms: int | None = None
    """Latest tick time, inclusive."""
    interval_mode: IntervalMode = "epoch"
    """With "anchored", `@every` counts from `starts_at_ms`, and whole days follow local time."""


class Schedule:
    """A compiled schedule. It is effectively immutable, so jobs with equal specs share one instance."""

    def __init__(self, spec: ScheduleSpec, ticks: UnionTicks | OnceTicks, describe: Callable[[], str]) -> None:
        self._ticks = ticks
        self._describe = describe
        self._spec = spec
        self._after_ms = None if spec.starts_at_ms is None else spec.starts_at_ms - 1
        self._ends_ms = spec.ends_at_ms

    def __eq__(self, other: object) -> bool:
        """Schedules are equal if they share their ticks and bounds, as jobs whose `H` has the same value do."""
        return isinstance(other, Schedule) and self._identity() == other._identity()

    def __hash__(self) -> int:
        return hash(self._identity())

    def _identity(self) -> tuple[UnionTicks | OnceTicks, int | None, int | None]:
        return self._ticks, self._after_ms, self._ends_ms

    def next(self, after_ms: int) -> int | None:
        """Return the first tick strictly after `after_ms`, or None if there is none."""
        if self._after_ms is not None and after_ms < self._after_ms:
            after_ms = self._after_ms
        tick_ms = self._ticks.next(after_ms)
        return None if tick_ms is None or (self._ends_ms is not None and tick_ms > self._ends_ms) else tick_ms

    def between(self, after_ms: int, until_ms: int, limit: int) -> Sequence[int]:
        """Return the first `limit` ticks t with after_ms < t <= until_ms, in order."""
        return self._ticks.between(*self._clipped(after_ms, until_ms), limit)

    def count_between(self, after_ms: int, until_ms: int) -> int:
        """Count the ticks t with after_ms < t <= until_ms without listing them.

        Cron expressions and local days cost a few microseconds per matching day. Other intervals take constant time.
        """
        return self._ticks.count_between(*self._clipped(after_ms, until_ms))

    def last_between(self, after_ms: int, until_ms: int) -> int | None:
        """Return the last tick t with after_ms < t <= until_ms, or None. Uses binary search."""
        tick_ms = self.next(after_ms)
        if tick_ms is None or tick_ms > until_ms:
            return None
        while tick_ms < until_ms:
            middle_ms = (tick_ms + until_ms) // 2
            later_ms = self.next(middle_ms)
            if later_ms is not None and later_ms <= until_ms:
                tick_ms = later_ms
            else:
                until_ms = middle_ms
        return tick_ms

    def counterpart(self, at_ms: int) -> int:
        """Return the tick that corresponds to one computed under other time zone rules.

        That is the nearest tick within RULE_SHIFT_MAX_MS, the earlier on a tie, or else `at_ms` itself.
        """
        if self._spec.tz == "UTC" or (later_ms := self.next(at_ms - 1)) == at_ms:
            return at_ms
        ticks = (self.last_between(at_ms - RULE_SHIFT_MAX_MS - 1, at_ms), later_ms)
        near = [tick_ms for tick_ms in ticks if tick_ms is not None and tick_ms <= at_ms + RULE_SHIFT_MAX_MS]
        return min(near, key=lambda tick_ms: abs(tick_ms - at_ms), default=at_ms)

    def local_time_s(self, tick_ms: int) -> int:
        """Return the local time for which a recurring tick was scheduled, in seconds since 1970-01-01T00:00."""
        assert isinstance(self._ticks, UnionTicks)
        return scheduled_wall_s(self._ticks, tick_ms // 1000)

    @property
    def ends_at_ms(self) -> int | None:
        return self._ends_ms

    @property
    def shortest_gap_s(self) -> int | None:
        """The least time between two ticks, in a fixed sample of at least a week. None for a one-off job."""
        return self._ticks.shortest_gap_s

    @property
    def has_local_days(self) -> bool:
        """Whether an interval repeats the local time of its start."""
        return isinstance(self._ticks, UnionTicks) and self._ticks.days is not None

    def describe(self) -> str:
        """Return a description such as "at 02:00 on weekdays, Europe/Berlin"."""
        parts = [self._describe()]
        if self._spec.starts_at_ms is not None:
            bound = "counted from" if self._spec.interval_mode == "anchored" else "not before"
            parts.append(f"{bound} {instant_text(self._spec.starts_at_ms)}")
        if self._ends_ms is not None:
            parts.append(f"not after {instant_text(self._ends_ms)}")
        return "; ".join(parts)

    def clock_changes(self, from_ms: int, until_ms: int) -> list[ClockChange]:
        """Return the clock changes in from_ms < t <= until_ms that skip or repeat a scheduled time, in order."""
        if not isinstance(self._ticks, UnionTicks):
            return []
        return find_clock_changes(self._ticks, *self._clipped(from_ms, until_ms))

    def _clipped(self, after_ms: int, until_ms: int) -> tuple[int, int]:
        if self._after_ms is not None:
            after_ms = max(after_ms, self._after_ms)
        if self._ends_ms is not None:
            until_ms = min(until_ms, self._ends_ms)
        return after_ms, until_ms


def compile_schedule(spec: ScheduleSpec, seed: str) -> Schedule:
    """Compile a job's schedule, using a cache where possible. `seed` matters only if an expression uses `H`.

    Raises InvalidSchedule with the field, the reason and a suggested value.
    """
    if spec.run_at_ms is not None:
        return _compile_one_off(spec)
    return _compile_cached(spec) or _compile(spec, seed)


@lru_cache(maxsize=ONE_OFF_CACHE_SIZE)
def _compile_one_off(spec: ScheduleSpec) -> Schedule:
    return _compile(spec, "")


@lru_cache(maxsize=SCHEDULE_CACHE_SIZE)
def _compile_cached(spec: ScheduleSpec) -> Schedule | None:
    """Return the schedule that all jobs with this spec have, or None if it depends on the job."""
    return None if uses_hash(spec.expressions) else _compile(spec, "")


@lru_cache(maxsize=SCHEDULE_CACHE_SIZE)
def uses_hash(expressions: tuple[str, ...]) -> bool:
    """Return whether an expression has an `H`, so that its ticks depend on the job's seed."""
    parsed = _parse_all(expressions)
    return any(isinstance(item, Hashed) for cron in parsed if isinstance(cron, Cron) for f in cron for item in f.items)


def _compile(spec: ScheduleSpec, seed: str) -> Schedule:
    _check(spec)
    zone = known_zone(spec.tz)
    if spec.run_at_ms is not None:
        return Schedule(spec, OnceTicks(spec.run_at_ms), partial(describe_once, zone, spec.run_at_ms))
    resolve = hash_resolver(seed)
    members = [canonical(e, resolve) if isinstance(e, Cron) else e for e in _parse_all(spec.expressions)]
    anchor_s = None
    if spec.interval_mode == "epoch":
        members = [Every(member.period_s) if isinstance(member, Every) else member for member in members]
    elif spec.starts_at_ms is not None:
        anchor_s = -(-spec.starts_at_ms // 1000)  # Ticks are whole seconds, and none may precede `starts_at`.
    ticks, describe = _union(tuple(dict.fromkeys(members)), zone, spec.dst_gap, spec.dst_fold, anchor_s)
    return Schedule(spec, ticks, describe)


def _parse_all(expressions: tuple[str, ...]) -> list[Cron | Every]:
    if len(expressions) > SCHEDULES_MAX:
        reason = f"at most {SCHEDULES_MAX} expressions are allowed, got {len(expressions)}"
        raise InvalidSchedule(field="schedule", reason=reason)
    if len(expressions) == 1:
        return [validate_expression(expressions[0])]
    return [validate_expression(text, index) for index, text in enumerate(expressions)]


@lru_cache(maxsize=SCHEDULE_CACHE_SIZE)
def _union(
    members: tuple[CanonicalCron | Every, ...], zone: Zone, gap: GapPolicy, fold: FoldPolicy, anchor_s: int | None
) -> tuple[UnionTicks, Callable[[], str]]:
    crons = [CronTicks(pattern_of(one), zone, gap=gap, fold=fold) for one in members if isinstance(one, CanonicalCron)]
    everies = [member for member in members if isinstance(member, Every)]
    intervals = [EveryTicks(every.period_s, anchor_s or 0) for every in everies if not every.is_in_days]
    periods = [every.period_s // DAY_S for every in everies if every.is_in_days]
    days = DayTicks(periods, anchor_s, zone, gap=gap, fold=fold) if periods else None
    ticks = UnionTicks(zone, crons, intervals, days)
    return ticks, partial(describe_schedule, ticks, gap, fold)


def _check(spec: ScheduleSpec) -> None:
    if bool(spec.expressions) == (spec.run_at_ms is not None):
        reason = "set either schedule or run_at" + (", not both" if spec.expressions else "")
        raise InvalidSchedule(field="schedule", reason=reason)
    _check_choice("dst_gap", spec.dst_gap, _GAP_POLICIES)
    _check_choice("dst_fold", spec.dst_fold, _FOLD_POLICIES)
    for field, at_ms in (("run_at", spec.run_at_ms), ("starts_at", spec.starts_at_ms), ("ends_at", spec.ends_at_ms)):
        if at_ms is not None:
            _check_instant(field, at_ms)
    if spec.starts_at_ms is not None and spec.ends_at_ms is not None and spec.ends_at_ms < spec.starts_at_ms:
        suggestion = instant_text(spec.starts_at_ms)
        raise InvalidSchedule(field="ends_at", reason="must not be before starts_at", suggestion=suggestion)


def _check_instant(field: str, at_ms: int) -> None:
    # Bounds may be as late as 9999-12-31T23:59:59Z. `run_at` may not, because it needs a local time in every zone.
    latest_ms = LAST_S * 1000 if field == "run_at" else LAST_TEXT_S * 1000 + 999
    if not FIRST_S * 1000 <= at_ms <= latest_ms:
        raise InvalidSchedule(field=field, reason="must be within the years 1 to 9989", suggestion=EXAMPLE_INSTANT)


def _check_choice(field: str, value: str, choices: tuple[str, ...]) -> None:
    if value not in choices:
        reason = f"{quoted(value)} is not one of {', '.join(choices)}"
        raise InvalidSchedule(field=field, reason=reason, suggestion=choices[0])
