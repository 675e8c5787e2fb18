"""A job's timeline: which ticks it has, and when each is due. See "Ticks" in docs/concepts/policies.md.

The timeline is a pure function of the stored job. It consists of the job's earlier schedules, each for its own period,
and then the current one. Most jobs have no earlier schedule, because an edit keeps only those with unfired ticks.
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import chain
from typing import NamedTuple

from msgspec import json
from msgspec.structs import asdict, replace

from node.cron.schedule import Schedule, ScheduleSpec, compile_schedule, stable_jitter_ms
from node.policy.excluded_days import ExcludedDays
from node.policy.moved_ticks import MovingSpec, compile_moving
from statemachine.model.limits import TIME_MS_MAX
from statemachine.model.records import EarlierSchedule, Job, TickMoves

GAP_MIN_MS = 1_000
"""The ticks of a schedule are whole seconds, so a smaller offset never wraps."""


class Period(NamedTuple):
    """The ticks t of a schedule with `after_ms` < t <= `until_ms`, and the job's offset under its `jitter_s`."""

    schedule: Schedule
    offset_ms: int
    after_ms: int = -1
    until_ms: int = TIME_MS_MAX

    def has_tick(self, at_ms: int) -> bool:
        return self.after_ms < at_ms <= self.until_ms and self.schedule.next(at_ms - 1) == at_ms

    def due_ms(self, tick_ms: int) -> int:
        """Return when a tick is due. That is before the schedule's next tick, so its ticks fall due in order."""
        following_ms = None if self.offset_ms < GAP_MIN_MS else self.schedule.next(tick_ms)
        if following_ms is None:
            return tick_ms + self.offset_ms
        return tick_ms + self.offset_ms % (following_ms - tick_ms)

    def latest_tick(self, at_ms: int) -> int | None:
        """Return the last tick up to `at_ms`, if it is recent enough to be waiting for its jitter."""
        if not self.offset_ms:
            return None
        return self.schedule.last_between(max(self.after_ms, at_ms - self.offset_ms), min(self.until_ms, at_ms))


class Timeline(NamedTuple):
    """The periods of a job, oldest first. The last one has the job's current schedule."""

    periods: tuple[Period, ...]
    ticks: Schedule
    """The ticks of all periods."""
    excluded: ExcludedDays | None = None
    """The days that the job excludes now. They are not part of the job, so only a plan's timeline has them (plans.py).

    Without them, a tick can seem to be due later than it is. That is the safe side, because a tick has only one run.
    """

    @property
    def current(self) -> Period:
        return self.periods[-1]

    def due_ms(self, tick_ms: int) -> int:
        """Return when a tick is due. Its jitter wraps at `ends_at` and at an excluded day, as at the next tick.

        If 23:30 has an offset of 70 minutes and the next day is a holiday, it is due at 23:40.
        """
        if not self.periods[-1].offset_ms and len(self.periods) == 1:
            return tick_ms
        due_ms = self.jittered_ms(tick_ms)
        ends_ms = self.current.schedule.ends_at_ms
        if ends_ms is not None and tick_ms <= ends_ms < due_ms:
            due_ms = tick_ms + (due_ms - tick_ms) % (ends_ms + 1 - tick_ms)
        excluded_ms = None if self.excluded is None else self.excluded.excluded_from(due_ms)
        if excluded_ms is not None and tick_ms < excluded_ms:
            due_ms = tick_ms + (due_ms - tick_ms) % (excluded_ms - tick_ms)
        return due_ms

    def jittered_ms(self, tick_ms: int) -> int:
        """Return a tick's time after the jitter of its own period, but not after a later period's first tick.

        Ticks thus fall due in order. If 02:00 has an offset of 40 minutes, and the job runs every minute from 02:10 on,
        02:00 is due at 02:11.
        """
        for period in self.periods[:-1]:
            if period.has_tick(tick_ms):
                return min(period.due_ms(tick_ms), self.ticks.next(period.until_ms) or TIME_MS_MAX)
        return self.current.due_ms(tick_ms)

    def due_until_ms(self, at_ms: int) -> int:
        """Return the latest time up to which every tick is due at `at_ms`."""
        latest = filter(None, (period.latest_tick(at_ms) for period in self.periods))
        return min((tick_ms - 1 for tick_ms in latest if self.due_ms(tick_ms) > at_ms), default=at_ms)


class _Joined(Schedule):
    """The ticks of several periods. Everything else, such as the time zone, is that of the last one."""

    def __init__(self, periods: Sequence[Period]) -> None:
        vars(self).update(vars(periods[-1].schedule))
        self._periods = periods

    def next(self, after_ms: int) -> int | None:
        return min(self.between(after_ms, TIME_MS_MAX, 1), default=None)

    def between(self, after_ms: int, until_ms: int, limit: int) -> Sequence[int]:
        parts = (ticks.between(low, high, limit) for ticks, low, high in self._within(after_ms, until_ms))
        return sorted(chain.from_iterable(parts))[:limit]

    def count_between(self, after_ms: int, until_ms: int) -> int:
        return sum(ticks.count_between(low, high) for ticks, low, high in self._within(after_ms, until_ms))

    def _within(self, after_ms: int, until_ms: int) -> Iterator[tuple[Schedule, int, int]]:
        for period in self._periods:
            low_ms = max(after_ms, period.after_ms)
            high_ms = min(until_ms, period.until_ms)
            if low_ms < high_ms:
                yield period.schedule, low_ms, high_ms


def timeline_of(job: Job) -> Timeline:
    """Return a stored job's timeline. Raise InvalidSchedule if this build cannot evaluate it.

    A timeline says nothing about the time before the job's cursor, so a single schedule needs no start.
    """
    schedule = schedule_of(job)
    offset_ms = stable_jitter_ms(job.seed, job.jitter_s)
    if not job.earlier_schedules:
        return Timeline((Period(schedule, offset_ms),), schedule)
    earlier = [period_of(job.seed, one) for one in job.earlier_schedules]
    periods: list[Period] = []
    for period in (*earlier, Period(schedule, offset_ms, job.ticks_after_ms)):
        periods.append(_without_shared_tick(period, periods))
    return Timeline(tuple(periods), _Joined(periods))


def _without_shared_tick(period: Period, earlier: Sequence[Period]) -> Period:
    """Leave a tick to the first period that has it. Only a `run_at` that 0.7.0 set in the past can be in two."""
    overlapping = [one for one in earlier if period.after_ms < one.until_ms]
    tick_ms = period.schedule.next(period.after_ms) if overlapping else None
    if tick_ms is not None and any(one.has_tick(tick_ms) for one in overlapping):
        return period._replace(after_ms=tick_ms)
    return period


def period_of(seed: str, earlier: EarlierSchedule) -> Period:
    """Compile one of a job's earlier schedules."""
    schedule = compile_ticks(earlier_spec(earlier), seed)
    return Period(schedule, stable_jitter_ms(seed, earlier.jitter_s), earlier.after_ms, earlier.until_ms)


def earlier_spec(earlier: EarlierSchedule) -> ScheduleSpec:
    spec = json.decode(earlier.spec, type=MovingSpec)
    is_plain = spec.direction is None and spec.moves == TickMoves()
    return json.decode(earlier.spec, type=ScheduleSpec) if is_plain else spec


def compile_ticks(spec: ScheduleSpec, seed: str) -> Schedule:
    """Compile a schedule, with its moved ticks if it has any. Raise InvalidSchedule."""
    return compile_moving(spec, seed) if type(spec) is MovingSpec else compile_schedule(spec, seed)


def schedule_of(job: Job) -> Schedule:
    """Compile a job's current schedule, without regard to the time at which it was set."""
    spec = spec_of(job)
    return compile_moving(spec, job.seed) if type(spec) is MovingSpec else compile_schedule(spec, job.seed)


def without_edits(job: Job) -> Job:
    """Return the job as if it had always had its current definition. A backfill runs the ticks of that job."""
    moves = None if job.moves is None else TickMoves(calendars=job.moves.calendars)
    return replace(job, earlier_schedules=None, moves=moves)


def spec_of(job: Job) -> ScheduleSpec:
    """Return the schedule fields of a stored job."""
    spec = ScheduleSpec(
        expressions=job.expressions,
        run_at_ms=job.run_at_ms,
        tz=job.tz,
        dst_gap=job.dst_gap,
        dst_fold=job.dst_fold,
        starts_at_ms=job.starts_at_ms,
        ends_at_ms=job.ends_at_ms,
        interval_mode=job.interval_mode,
    )
    return spec if job.moves is None else with_moves_of(job, spec)


def with_moves_of(job: Job, spec: ScheduleSpec) -> ScheduleSpec:
    """Return a plain schedule with the job's way of moving ticks."""
    if job.moves is None:
        return spec
    return MovingSpec(**asdict(spec), direction=job.move_ticks, work_week=job.work_week, moves=job.moves)


def has_jitter(job: Job) -> bool:
    """Return whether any tick of the job may be due after its time. If not, no schedule need be compiled to tell."""
    return bool(job.jitter_s or job.earlier_schedules)


def due_ms_of(job: Job, tick_ms: int) -> int:
    """Return when one tick of a job is due, unless an excluded day shortens its jitter."""
    return timeline_of(job).due_ms(tick_ms) if has_jitter(job) else tick_ms


def second_due_ms(job: Job) -> int | None:
    """Return the tick of the job's current schedule that follows `first_due_ms`, or None if there is none."""
    if job.first_due_ms is None or job.run_at_ms is not None:
        return None
    return _tick_after(schedule_of(job), job.first_due_ms)


@lru_cache(maxsize=2048)  # The jobs of a batch have few distinct schedules.
def _tick_after(schedule: Schedule, after_ms: int) -> int | None:
    return schedule.next(after_ms)
