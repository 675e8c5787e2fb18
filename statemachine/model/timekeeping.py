"""The records of the cluster's time, which the leader keeps (see "Time" in DESIGN.md)."""

from itertools import pairwise
from typing import Annotated

from msgspec import Meta

from statemachine.model.cluster_version import OMIT_DEFAULT
from statemachine.model.limits import CLOCK_GAPS_MAX, PRUNE_AFTER_MS, TIME_MS_MAX
from statemachine.model.records import Record

StepMs = Annotated[int, Meta(ge=-TIME_MS_MAX, le=TIME_MS_MAX)]
Gaps = tuple[tuple[int, int], ...]
"""Periods as (from, until), oldest first and without overlap."""


class ClockReading(Record, frozen=True, kw_only=True):
    """A member's clocks, as it reports them to the others."""

    wall_ms: int
    """The machine's wall clock, uncorrected."""
    time_ms: int | None
    """The cluster time that the member keeps on its monotonic clock, or None if it has not learned it yet."""
    epoch: int
    """The `Timekeeping.epoch` that `time_ms` belongs to."""
    leads: bool
    """True if the member is the leader, whose `time_ms` the others follow."""


class ClockJump(Record, frozen=True, kw_only=True):
    """A jump of most members' wall clocks that the cluster has not followed. Times are cluster time."""

    offset_ms: StepMs
    """The lead of the wall clocks over the cluster time. Negative if they are behind."""
    since_ms: Annotated[int, Meta(ge=0, le=TIME_MS_MAX)]
    accept_ms: Annotated[int, Meta(ge=0, le=TIME_MS_MAX)]
    """The time at which the leader accepts the jump, if it lasts."""


class Timekeeping(Record, frozen=True, kw_only=True):
    """The history of the cluster clock. The leader's first SetClock creates it."""

    epoch: int = 0
    """The number of steps so far."""
    step_ms: int = 0
    """The size of the last step, which each node adds to the time that it keeps."""
    jump: ClockJump | None = None
    gaps: Gaps = ()
    """The periods that the clock skipped, in an outage or a step. They do not count towards any age."""
    repeated_until_ms: int = 0
    """The end of the period that the cluster passes through for the second time, because of a step back."""
    disputed_ms: Annotated[tuple[int, ...], OMIT_DEFAULT] = ()
    """The offsets of the wall clocks that were ahead of the time estimated after an outage, until a majority agrees."""


def with_gap(gaps: Gaps, from_ms: int, until_ms: int) -> Gaps:
    """Return the gaps and a new, latest one. Beyond CLOCK_GAPS_MAX, the two nearest ones are merged."""
    gaps = (*gaps_before(gaps, from_ms), (from_ms, until_ms))
    if len(gaps) <= CLOCK_GAPS_MAX:
        return gaps
    _, first = min((later[0] - earlier[1], index) for index, (earlier, later) in enumerate(pairwise(gaps)))
    return (*gaps[:first], (gaps[first][0], gaps[first + 1][1]), *gaps[first + 2 :])


def gaps_before(gaps: Gaps, now_ms: int) -> Gaps:
    """Return the parts of the gaps that are in the past at `now_ms`."""
    return tuple((from_ms, min(until_ms, now_ms)) for from_ms, until_ms in gaps if from_ms < now_ms)


def passed_until_ms(gaps: Gaps, from_ms: int, until_ms: int) -> int:
    """Return how far after `from_ms` the cluster ran before its first long gap, and at most `until_ms`."""
    skipped = (start_ms for start_ms, end_ms in gaps if end_ms > from_ms and end_ms - start_ms > PRUNE_AFTER_MS)
    return min(next(skipped, until_ms), until_ms)


def age_cutoff_ms(gaps: Gaps, now_ms: int, age_ms: int) -> int:
    """Return the latest time since which the cluster has seen `age_ms` pass."""
    cutoff_ms = now_ms - age_ms
    for from_ms, until_ms in reversed(gaps_before(gaps, now_ms)):
        if cutoff_ms < until_ms:
            cutoff_ms -= until_ms - from_ms
    return cutoff_ms
