"""Run results, start delays and queue depth over an interval of time."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from statemachine.model.cluster_version import since
from statemachine.model.records import Record, RollupEntry, RunState

DELAY_BITS = 4
"""Significant bits that the histogram keeps of a delay, so the middle of a bin is within 7% of its values."""


class Resolution(NamedTuple):
    """A time series: the length of one interval, and how many past intervals are kept."""

    step_ms: int
    steps: int

    def start_of(self, at_ms: int) -> int:
        """Return the start of the interval that contains `at_ms`."""
        return at_ms - at_ms % self.step_ms

    def starts(self, now_ms: int) -> range:
        """Return the starts of the kept intervals, oldest first. The last one is in progress."""
        current_ms = self.start_of(now_ms)
        return range(max(current_ms - self.steps * self.step_ms, 0), current_ms + 1, self.step_ms)


LAST_HOUR = Resolution(60_000, 60)
LAST_DAY = Resolution(900_000, 96)
RESOLUTIONS = (LAST_HOUR, LAST_DAY)


@since(4)
class Activity(Record, frozen=True, kw_only=True):
    """The results, start delays and queue depth of one interval, for one team or for all."""

    succeeded: int = 0
    dead: int = 0
    skipped: int = 0
    cancelled: int = 0
    retried: int = 0
    """Attempts that failed and were to be retried."""
    delays: dict[int, int] = msgspec.field(default_factory=dict)
    """A histogram of start delays: the lower bound of a bin in milliseconds → runs."""
    queued: int = 0
    """The highest sample of the due runs that waited for a slot."""
    teams: int = 0
    """Only for all teams: how many teams have a row of their own."""
    has_long_queue: bool = False
    """Only for all teams: a sample of the queue was too long to count by team."""


def activity_of(entries: Sequence[RollupEntry]) -> Activity:
    """Count rollup entries."""
    states = Counter([entry.state for entry in entries if entry.kind in ("ended", "retried")])
    delays_ms = Counter([entry.late_ms for entry in entries if entry.kind != "waiting"])
    delays: dict[int, int] = {}
    for delay_ms, runs in delays_ms.items():
        if delay_ms is not None:
            low_ms = max(delay_ms, 0) & -_bin_width(delay_ms)
            delays[low_ms] = delays.get(low_ms, 0) + runs
    return Activity(
        succeeded=states[RunState.SUCCEEDED],
        dead=states[RunState.DEAD],
        skipped=states[RunState.SKIPPED],
        cancelled=states[RunState.CANCELLED],
        retried=states[RunState.RETRYING],
        delays=delays,
    )


def combined(parts: Sequence[Activity]) -> Activity:
    """Return the activity of several teams or intervals together."""
    delays: dict[int, int] = {}
    for part in parts:
        for low_ms, runs in part.delays.items():
            delays[low_ms] = delays.get(low_ms, 0) + runs
    return Activity(
        succeeded=sum([part.succeeded for part in parts]),
        dead=sum([part.dead for part in parts]),
        skipped=sum([part.skipped for part in parts]),
        cancelled=sum([part.cancelled for part in parts]),
        retried=sum([part.retried for part in parts]),
        delays=dict(sorted(delays.items())),
        queued=max([part.queued for part in parts], default=0),
        teams=sum([part.teams for part in parts]),
        has_long_queue=any(part.has_long_queue for part in parts),
    )


def percentile_ms(delays: Mapping[int, int], percent: int) -> int | None:
    """Return a percentile of `Activity.delays`, or None if it is empty."""
    rank = -(-sum(delays.values()) * percent // 100)
    for low_ms, runs in sorted(delays.items()):
        rank -= runs
        if rank <= 0:
            return low_ms + _bin_width(low_ms) // 2
    return None


def _bin_width(delay_ms: int) -> int:
    return 1 << max(delay_ms.bit_length() - DELAY_BITS, 0)
