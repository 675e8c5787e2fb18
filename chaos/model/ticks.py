"""The ticks that follow from a timeline, and when each is due. See "Ticks"."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from math import inf

from chaos.history.allowances import Allowance
from chaos.history.events import History
from chaos.history.tick_oracle import job_ticks
from chaos.model.timeline import Timeline, Version
from chaos.model.uncertainty import NOT_YET, Span
from node.cron.hashing import stable_jitter_ms

AHEAD_S = Allowance(60.0)
"""A tick may get its record this long before its time."""
ZONE_STEP_MS = 900_000
"""Every zone's midnight is at a quarter of an hour."""


@dataclass(frozen=True, slots=True)
class Tick:
    at_ms: int
    time: Span
    """When it became the job's work: at `at_ms`, or when a `run_at` in the past was set."""
    due: Span
    is_certain: bool
    """False if it races with an edit, so that it may not be a tick."""
    kinds: frozenset[str]
    """Whether it comes from a "schedule", a "run_at", or either: a job that has become recurring is no one-off job."""
    moved_s: float = inf
    """The earliest time at which a new `run_at` may have moved its work."""


class Ticks:
    """The ticks of one job until shortly after the end of a test.

    `known_s` holds the first tick that a client was promised and those that ran. The job existed from the first of them
    to the last, whatever the error of the clocks.
    """

    def __init__(self, history: History, seed: str, timeline: Timeline, known_s: Sequence[float]) -> None:
        self._exists_from_s = min([timeline.created.latest_s, *known_s])
        self._exists_until_s = max(known_s, default=-inf)
        self._history, self._seed, self._timeline = history, seed, timeline
        self._schedules = {version: self._schedule(version) for version in timeline.versions}
        self.by_time: dict[int, Tick] = {}
        for tick in map(self._wrapped, (*self._scheduled_ticks(), *self._one_off_ticks())):
            self.by_time[tick.at_ms] = _shared(self.by_time.get(tick.at_ms, tick), tick)
        self._keep_in_order()

    def was_expected(self, at_ms: int, at: Span) -> bool:
        """Return whether, as the job stood at some moment, `at_ms` was about to be a tick."""
        is_near = at_ms <= self._history.wall_ms(at.latest_s + AHEAD_S)
        return is_near and any(
            at_ms == version.definition.run_at_ms or at_ms in self._schedules[version]
            for version in self._timeline.during(*at)
            if self._history.wall_ms(version.start.earliest_s) <= at_ms
        )

    def times(self) -> set[int]:
        """Return every time that is a tick or may have been expected to be one."""
        return set(self.by_time).union(*self._schedules.values())

    def _wrapped(self, tick: Tick) -> Tick:
        """Rule: "The offset also wraps at `ends_at` and at an excluded day"."""
        at_s, due_ms = self._history.seconds(tick.at_ms), self._history.wall_ms(tick.due.latest_s)
        may_cross_midnight = tick.at_ms // ZONE_STEP_MS < due_ms // ZONE_STEP_MS
        for one in self._timeline.definitions(at_s, tick.due.latest_s):
            crosses_end = one.ends_at_ms is not None and tick.at_ms <= one.ends_at_ms < due_ms
            if crosses_end or (may_cross_midnight and (one.exclude_calendars or one.move_ticks)):
                return replace(tick, due=Span(at_s, tick.due.latest_s))
        return tick

    def _keep_in_order(self) -> None:
        """Rule: "After an edit, it is due by the first future tick at the latest"."""
        following = NOT_YET
        for tick in sorted(self.by_time.values(), key=lambda one: one.time, reverse=True):
            due = Span(min(tick.due.earliest_s, following.earliest_s), min(tick.due.latest_s, following.latest_s))
            if due != tick.due:
                self.by_time[tick.at_ms] = replace(tick, due=due)
            at_s = self._history.seconds(tick.at_ms)
            if tick.time.earliest_s > at_s:  # A `run_at` that was set in the past.
                continue
            is_certain = tick.is_certain and tick.moved_s == inf and tick.time.latest_s == at_s
            following = Span(tick.time.earliest_s, tick.time.latest_s if is_certain else following.latest_s)

    def _schedule(self, version: Version) -> dict[int, float]:
        """Map the times of a version's schedule, while it was in force and shortly after, to their jitter."""
        history, definition = self._history, version.definition
        if version.state == "deleted" or definition.run_at_ms is not None:
            return {}
        until_s = min(version.end.latest_s, history.end_s) + AHEAD_S + definition.jitter_s
        times_ms = sorted(job_ticks(definition, history.wall_ms(version.start.earliest_s), history.wall_ms(until_s)))
        return jitters_s(self._seed, definition.jitter_s, times_ms)

    def _scheduled_ticks(self) -> Iterator[Tick]:
        """Rule: "A job's ticks follow from its timeline: its schedules, each from the edit that set it"."""
        for at_ms in set[int]().union(*self._schedules.values()):
            at_s = self._history.seconds(at_ms)
            versions = self._timeline.during(at_s, at_s)
            schedules = [
                self._schedules[one] for one in versions if one.state != "deleted" or self._exists_until_s < at_s
            ]
            delays_s = [schedule[at_ms] for schedule in schedules if at_ms in schedule]
            if delays_s:
                due = Span(at_s + min(delays_s), at_s + max(delays_s))
                is_certain = len(delays_s) == len(schedules) and self._exists_from_s <= at_s
                yield Tick(at_ms, Span(at_s, at_s), due, is_certain, frozenset({"schedule"}))

    def _one_off_ticks(self) -> Iterator[Tick]:
        """Rule: "A new `run_at` moves a one-off job's work." Any other edit leaves a time that has passed a tick."""
        stretches = self._timeline.stretches(lambda version: version.definition.run_at_ms)
        for stretch, following in pairwise([*stretches, []]):
            if (at_ms := stretch[0].definition.run_at_ms) is None:
                continue
            at_s = self._history.seconds(at_ms)
            set_at, replaced = stretch[0].start, min(stretch[-1].end, self._timeline.deleted)
            time = Span(max(at_s, set_at.earliest_s), max(at_s, set_at.latest_s))
            if time.earliest_s <= min(replaced.latest_s, self._history.end_s + AHEAD_S):
                definitions = (one.definition for one in self._timeline.during(*time) if one in stretch)
                offsets_s = [stable_jitter_ms(self._seed, one.jitter_s) / 1000 for one in definitions]
                due = Span(at_s + min(offsets_s), at_s + max(offsets_s))
                is_moved = bool(following) and following[0].definition.run_at_ms is not None
                kinds = frozenset({"run_at", "schedule"} if following and not is_moved else {"run_at"})
                moved_s = replaced.earliest_s if is_moved else inf
                yield Tick(at_ms, time, due, time.latest_s < replaced.earliest_s, kinds, moved_s)


def jitters_s(seed: str, jitter_s: float, times_ms: list[int]) -> dict[int, float]:
    """Map consecutive ticks to their jitter: "the job's fixed offset, modulo the gap to the schedule's next tick"."""
    offset_ms = stable_jitter_ms(seed, jitter_s)
    jitters = dict.fromkeys(times_ms, offset_ms / 1000)
    for at_ms, next_ms in pairwise(times_ms):
        jitters[at_ms] = offset_ms % (next_ms - at_ms) / 1000
    return jitters


def _shared(first: Tick, second: Tick) -> Tick:
    """Return the one tick of a time that the timeline has twice. Either may be the one that fires."""
    return Tick(
        first.at_ms,
        Span(min(*first.time, *second.time), max(*first.time, *second.time)),
        Span(min(*first.due, *second.due), max(*first.due, *second.due)),
        first.is_certain or second.is_certain,
        first.kinds | second.kinds,
        min(first.moved_s, second.moved_s),
    )
