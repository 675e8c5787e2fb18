"""A schedule whose ticks move from excluded days to working days. See "Moved ticks" in docs/concepts/policies.md.

A move only adds a tick. The original stays in the schedule and is skipped like any excluded tick, so it has a record
even if its move meets another tick or finds no working day.

The result is a pure function of a `MovingSpec`, which therefore has its own copy of the calendars. With the stored
calendars, an edit would change ticks behind the job's cursor.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import NamedTuple

from node.cron.rfc3339 import instant_of, known_zone
from node.cron.schedule import InvalidSchedule, Schedule, ScheduleSpec, compile_schedule
from node.policy.excluded_days import ExcludedDays, excluded_days
from statemachine.model.job_spec import WEEKDAYS, WORK_WEEK_DEFAULT, MoveDirection, Weekday
from statemachine.model.limits import DAY_S, MOVE_DAYS_MAX, MOVED_TICKS_A_DAY_MAX
from statemachine.model.records import TickMoves

DAY_MS = DAY_S * 1000
REACH_MS = (MOVE_DAYS_MAX + 2) * DAY_MS
"""More than the distance of any move, even across a change of the zone's offset."""
SCHEDULES_CACHED_MAX = 1024
BLOCKS_CACHED_MAX = 4096


class MovingSpec(ScheduleSpec, frozen=True, kw_only=True):
    """The scheduling fields of a job that moves ticks, or still has moves from an earlier definition."""

    direction: MoveDirection | None = None
    work_week: tuple[Weekday, ...] = ()
    moves: TickMoves = TickMoves()

    def excluded_days(self) -> ExcludedDays:
        """Return the days from which ticks move. Only for a spec with a direction."""
        work_week = self.work_week or WORK_WEEK_DEFAULT
        weekend = frozenset(number for number, name in enumerate(WEEKDAYS) if name not in work_week)
        return excluded_days(self.moves.calendars, self.tz, weekend, self.moves.early_ms)


class Move(NamedTuple):
    """An excluded tick, and the tick that runs instead. `to_ms` is None if no working day is within reach."""

    from_ms: int
    to_ms: int | None


class MovedSchedule(Schedule):
    """The ticks of a plain schedule, those carried over from earlier definitions, and the moves of both."""

    def __init__(self, plain: Schedule, spec: MovingSpec) -> None:
        vars(self).update(vars(plain))
        self._plain = plain
        self._moving = spec
        self._zone = known_zone(spec.tz)
        self._excluded = spec.excluded_days()
        self._hash = hash((plain, spec))
        if spec.direction is not None:
            self._describe = lambda: f"{plain._describe()}; moved to the {spec.direction} working day if necessary"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, MovedSchedule) and (self._plain, self._moving) == (other._plain, other._moving)

    def __hash__(self) -> int:
        return self._hash

    def next(self, after_ms: int) -> int | None:
        unmoved_ms = _earliest(self._plain.next(after_ms), _first_after(self._moving.moves.carried_ms, after_ms))
        # A move can precede that tick only if it goes forward from before `after_ms`, or back from that tick on.
        if self._moving.direction == "next":
            blocks = _blocks(after_ms - REACH_MS, after_ms)
        elif self._moving.direction == "previous" and unmoved_ms is not None:
            blocks = _blocks(unmoved_ms, unmoved_ms + REACH_MS)
        else:
            return unmoved_ms
        return _earliest(unmoved_ms, *(_first_after(_moved_from(self, block), after_ms) for block in blocks))

    def between(self, after_ms: int, until_ms: int, limit: int) -> Sequence[int]:
        ticks_ms: list[int] = []
        while len(ticks_ms) < limit and (tick_ms := self.next(after_ms)) is not None and tick_ms <= until_ms:
            ticks_ms.append(tick_ms)
            after_ms = tick_ms
        return ticks_ms

    def count_between(self, after_ms: int, until_ms: int) -> int:
        others = set(self._moving.moves.carried_ms)
        for block in _blocks(after_ms - REACH_MS, until_ms + REACH_MS):
            others.update(_moved_from(self, block))
        in_range = (tick_ms for tick_ms in others if after_ms < tick_ms <= until_ms)
        added = sum(self._plain.next(tick_ms - 1) != tick_ms for tick_ms in in_range)
        return self._plain.count_between(after_ms, until_ms) + added

    def moves(self, after_ms: int, until_ms: int) -> Iterator[Move]:
        """Yield the moves of the ticks t with after_ms < t <= until_ms, in the order of those ticks."""
        if self._moving.direction is None:
            return
        state = self._moving.moves
        after_ms = max(after_ms, state.since_ms)
        plain_ms = self._plain.between(after_ms, until_ms, self._plain.count_between(after_ms, until_ms))
        carried_ms = [tick_ms for tick_ms in state.carried_ms if after_ms < tick_ms <= until_ms]
        for tick_ms in sorted({*plain_ms, *carried_ms}.difference(state.early_ms)):
            if self._excluded.excludes(tick_ms):
                yield Move(tick_ms, self._on_working_day(tick_ms))

    def _on_working_day(self, tick_ms: int) -> int | None:
        step_s = DAY_S if self._moving.direction == "next" else -DAY_S
        local_s = self._plain.local_time_s(tick_ms)
        candidates_ms = (self._instant_ms(local_s + days * step_s) for days in range(1, MOVE_DAYS_MAX + 1))
        return next((at_ms for at_ms in candidates_ms if not self._excluded.excludes(at_ms)), None)

    def _instant_ms(self, local_s: int) -> int:
        """Return the instant of a local time. If that time occurs twice, the schedule's own tick decides which."""
        first_ms = instant_of(self._zone, local_s) * 1000
        own_ms = self._plain.next(first_ms - 1)
        return own_ms if own_ms is not None and self._plain.local_time_s(own_ms) == local_s else first_ms


def _blocks(from_ms: int, until_ms: int) -> range:
    """Return the numbers of the blocks, each REACH_MS long, that cover a range."""
    return range(max(from_ms, 0) // REACH_MS, until_ms // REACH_MS + 1)


@lru_cache(maxsize=BLOCKS_CACHED_MAX)
def _moved_from(schedule: MovedSchedule, block: int) -> Sequence[int]:
    """Return the times to which the ticks of one block move, in order."""
    moves = schedule.moves(block * REACH_MS - 1, (block + 1) * REACH_MS - 1)
    return sorted({move.to_ms for move in moves if move.to_ms is not None})


def _first_after(times_ms: Sequence[int], after_ms: int) -> int | None:
    index = bisect_right(times_ms, after_ms)
    return times_ms[index] if index < len(times_ms) else None


def _earliest(*times_ms: int | None) -> int | None:
    return min((at_ms for at_ms in times_ms if at_ms is not None), default=None)


def compile_moving(spec: MovingSpec, seed: str) -> MovedSchedule:
    """Compile a schedule with its moves. Raise InvalidSchedule."""
    return _with_moves(compile_schedule(spec, seed), spec)


_with_moves = lru_cache(maxsize=SCHEDULES_CACHED_MAX)(MovedSchedule)


def check_movable(spec: ScheduleSpec, seed: str) -> None:
    """Raise InvalidSchedule unless a schedule may move its ticks. Moves are listed one by one, so they must be few."""
    if spec.run_at_ms is not None:
        raise InvalidSchedule(field="move_ticks", reason="applies only to recurring jobs; omit it for a one-off job")
    count = sum(_ticks_a_day(expression, seed) for expression in spec.expressions)
    if count > MOVED_TICKS_A_DAY_MAX:
        reason = f"allows at most {MOVED_TICKS_A_DAY_MAX} ticks a day, but the schedule has {count}; omit it"
        raise InvalidSchedule(field="move_ticks", reason=f"{reason} to skip the ticks of excluded days")


def _ticks_a_day(expression: str, seed: str) -> int:
    """Count the ticks on the first day that has any. No later day has more, apart from a clock change."""
    schedule = compile_schedule(ScheduleSpec(expressions=(expression,), tz="UTC"), seed)
    midnight_ms = (schedule.next(-1) or 0) // DAY_MS * DAY_MS
    return schedule.count_between(midnight_ms - 1, midnight_ms + DAY_MS - 1)
