"""Measure clock skew between nodes, and correct this node's time if its wall clock is wrong.

Each session renewal carries the sender's wall clock and arrives through the Raft log a few milliseconds later. It is
stored as an offset from this node's CLOCK_BOOTTIME, which never jumps. The other nodes' time can therefore be computed
at any moment, and a jump of the local wall clock is detected immediately.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from statistics import median

from node.base.clock import Clock
from statemachine.model.clock import is_clock_skewed, median_ms, nearest_ms
from statemachine.model.limits import CLOCK_SKEW_MAX_MS

TRUSTED_MS = 2_000
"""Maximum skew at which the local wall clock is still used, so a wrong clock starts a run at most this early. Larger
than the replication delay, which makes other clocks appear late.
"""
NEAR_MS = 2 * TRUSTED_MS
"""Two clocks agree if they differ by at most this. If no majority agrees, the previous cluster clock decides."""
SAMPLES_MAX = 24
"""Renewals kept per node, about 12 s. The one with the least delay gives the best estimate of that node's clock."""
DELAY_MAX_MS = 6_000
"""Longest plausible delay of a renewal (the session TTL). If one appears later, the sender's clock was set back."""
UNCONFIRMED_MAX_MS = 10_000
"""Largest setback to the replicated cluster clock, which may be stale after an outage. A correct clock then misses a
start deadline by at most this, and a clock that is ahead, but not enough to get no claims, starts a run 5 s early.
"""
RENEWALS_BEFORE_ALARM = 9
"""Renewals to see before logging skew. After an outage the first ones are old, so a correct clock looks ahead."""
SAMPLES_EXPIRE_S = 60.0
"""Time without a renewal after which a node's clock is ignored."""

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _Samples:
    at_s: float
    offsets_ms: deque[int] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))


class ClockSkews:
    """Estimator of the cluster's time from the recent renewals of each node."""

    def __init__(self, clock: Clock, node: str) -> None:
        self._clock = clock
        self._node = node
        self._samples: dict[str, _Samples] = {}
        self._others_ms: list[int] = []
        self._near_all_ms = range(0)
        """Local clock offsets that are within TRUSTED_MS of every other node. For these, `time_ms` skips the median."""
        self._agreed_ms: int | None = None
        """The replicated cluster clock, as an offset from the boot clock. Used when the nodes' clocks disagree."""
        self._is_trusted = True
        self._renewals_seen = 0
        """The largest number of renewals seen from any one other node."""

    def observe_renewal(self, node: str, wall_ms: int, clock_ms: int | None) -> None:
        """Record a renewal that `node` sent at `wall_ms` and that was just applied. `clock_ms` is the cluster clock."""
        now_s = self._clock.boottime()
        samples = self._samples.setdefault(node, _Samples(now_s))
        samples.at_s = now_s
        offset_ms = wall_ms - _milliseconds(now_s)
        if samples.offsets_ms and offset_ms < max(samples.offsets_ms) - DELAY_MAX_MS:
            # The clock was set back. Its old readings could form a majority with the next clock that goes wrong.
            samples.offsets_ms.clear()
        samples.offsets_ms.append(offset_ms)
        if node != self._node:
            self._renewals_seen = max(self._renewals_seen, len(samples.offsets_ms))
        self._set_cluster_clock(clock_ms)
        self._others_ms = [
            max(samples.offsets_ms)
            for other, samples in self._samples.items()
            if other != self._node and now_s - samples.at_s < SAMPLES_EXPIRE_S
        ]
        self._near_all_ms = _near_all(self._others_ms)
        self._log_change()

    def observe_cluster_clock(self, clock_ms: int | None) -> None:
        """Record the cluster clock, read from an up-to-date replica."""
        self._set_cluster_clock(clock_ms)
        self._log_change()

    def _set_cluster_clock(self, clock_ms: int | None) -> None:
        if clock_ms is not None:
            self._agreed_ms = clock_ms - _milliseconds(self._clock.boottime())

    def skews_s(self, live: Collection[str]) -> Mapping[str, float]:
        """Return the seconds by which each live node's clock is ahead of the median.

        This node's own renewals take the same path as the others', so the replication delay cancels out.
        """
        offsets_ms = {node: self._samples[node].offsets_ms[-1] for node in live if node in self._samples}
        if not offsets_ms:
            return {}
        middle_ms = median(offsets_ms.values())
        return {node: round((offset_ms - middle_ms) / 1000, 3) for node, offset_ms in offsets_ms.items()}

    def time_ms(self) -> int:
        """Return the local wall clock, or the cluster's time if the two differ by more than TRUSTED_MS."""
        return self._time_ms(self._clock.wall_ms())

    def _time_ms(self, own_ms: int) -> int:
        boot_ms = _milliseconds(self._clock.boottime())
        if own_ms - boot_ms in self._near_all_ms:
            return own_ms
        if self._others_ms:
            cluster_ms = boot_ms + self._cluster_offset_ms([own_ms - boot_ms, *self._others_ms])
        else:
            cluster_ms = self._replicated_ms(own_ms, boot_ms)
        return own_ms if abs(own_ms - cluster_ms) <= TRUSTED_MS else cluster_ms

    def _cluster_offset_ms(self, offsets_ms: Collection[int]) -> int:
        offset_ms = median_ms(offsets_ms, self._agreed_ms, NEAR_MS)
        assert offset_ms is not None, "offsets_ms is not empty"
        if self._agreed_ms is None or not is_clock_skewed(offset_ms, self._agreed_ms):
            return offset_ms
        # The median jumped, possibly because of a stale reading. While any node still agrees with the replicated
        # cluster clock, use that node's time.
        steady_ms = nearest_ms(offsets_ms, self._agreed_ms)
        return offset_ms if is_clock_skewed(steady_ms, self._agreed_ms) else steady_ms

    def _replicated_ms(self, own_ms: int, boot_ms: int) -> int:
        """Estimate the time from the replicated cluster clock, until the first renewal from another node arrives.

        Return the local time if the two are far apart, because the replicated clock stands still during an outage. If
        the local clock is the wrong one, the state machine gives this node no claims.
        """
        if self._agreed_ms is None or abs(own_ms - boot_ms - self._agreed_ms) > CLOCK_SKEW_MAX_MS + DELAY_MAX_MS:
            return own_ms
        return max(boot_ms + self._agreed_ms, own_ms - UNCONFIRMED_MAX_MS)

    def _log_change(self) -> None:
        own_ms = self._clock.wall_ms()  # Read once, because two readings may differ.
        ahead_ms = own_ms - self._time_ms(own_ms)
        if (ahead_ms == 0) == self._is_trusted:
            return
        if ahead_ms > 0 and self._renewals_seen < RENEWALS_BEFORE_ALARM:
            return
        self._is_trusted = ahead_ms == 0
        if self._is_trusted:
            logger.warning("clock skew resolved: using this node's own clock again")
        else:
            logger.error(
                "clock skew detected: this node's clock is %.1f s %s the other nodes; using their time until fixed",
                abs(ahead_ms) / 1000,
                "ahead of" if ahead_ms > 0 else "behind",
            )


class CorrectedClock:
    """A Clock whose wall time is corrected for skew."""

    def __init__(self, clock: Clock, skews: ClockSkews) -> None:
        self._skews = skews
        self.monotonic = clock.monotonic
        self.boottime = clock.boottime

    def wall_ms(self) -> int:
        return self._skews.time_ms()


def _near_all(readings_ms: Collection[int]) -> range:
    if not readings_ms:
        return range(0)
    return range(max(readings_ms) - TRUSTED_MS, min(readings_ms) + TRUSTED_MS + 1)


def _milliseconds(seconds: float) -> int:
    return round(seconds * 1000)
