"""The look-ahead: how long before their due time ticks become runs.

Every tick passes through the single Raft log. An ordinary tick is fired 5 s ahead. A *burst*, a second with many ticks,
is opened earlier, by twice the time that this cluster needs to fire it and the ticks that follow closely.
"""

import math
from collections.abc import Collection, Iterator, Mapping

from node.base.config import WARM_UP_MS, ClusterSettings
from statemachine.model.limits import BURST_AHEAD_MAX_MS
from statemachine.queries.read_view import ReadView

PROBE_EVERY_MS = 2_000
PROBE_ROWS_PER_MS = 1
"""A probe that reads many rows delays the next one in proportion, which keeps probing under 1% of a core."""
BURST_TICKS_MIN = 500
"""Ticks in one second from which it is a burst."""
MID_SECOND_MS = 500
"""Ticks are due at whole seconds. Under load, firing begins half a second later, after that second's starts."""
MARGIN = 2
"""Factor on the time that firing should take. The rate falls as a burst fills the tables, and other load varies."""
WARM_UP_EACH_MS = 2
"""Time per tick for opening a burst's connections. Up to 2,500 ticks need no more than the ordinary look-ahead."""
LIMIT_MARGIN_MS = 30_000
"""Distance kept from the state machine's limit on early firing, for COVER_MS and clock skew."""
ASSUMED_TICKS_PER_S = 1_000
"""The rate until one is measured: under half of what three nodes that share two cores reach."""
RATE_WINDOW_MS = 30_000
"""Time spent firing over which the rate is averaged."""


class FireRate:
    """The rate at which the cluster fires and dispatches ticks while it has a backlog of them."""

    def __init__(self) -> None:
        self._ticks, self._elapsed_ms = float(ASSUMED_TICKS_PER_S), 1000.0

    def observe(self, ticks: float, elapsed_ms: int) -> None:
        """Record that the cluster fired `ticks` in `elapsed_ms`, throughout which more were waiting."""
        weight = math.exp(-elapsed_ms / RATE_WINDOW_MS)
        self._ticks, self._elapsed_ms = self._ticks * weight + ticks, self._elapsed_ms * weight + elapsed_ms

    def duration_ms(self, ticks: int) -> float:
        """Return the time that firing this many ticks takes."""
        return ticks * self._elapsed_ms / max(self._ticks, 1.0)


class LookAhead:
    """The ordinary look-ahead and the open bursts, recomputed periodically from the `due` index."""

    def __init__(self, settings: ClusterSettings) -> None:
        self.rate = FireRate()
        self.horizon_ms = 0
        """The time up to which all ticks are fired. It never moves back."""
        self.bursts: Mapping[int, int] = {}
        """The open bursts beyond the horizon, earliest first: the start of each second, and the time of the last probe.
        A burst's ticks are read again after each probe, which finds new jobs and rejected ticks.
        """
        self._reach_ms = round(settings.look_ahead_s * 1000)
        self._opens_ms: dict[int, int] = {}
        self._begun: set[int] = set()
        """The open bursts of which a tick has been fired."""
        self._is_busy = False
        self._probed_ms = self._next_probe_ms = 0

    def reset(self) -> None:
        """Forget all stored times. Used after the wall clock was set back."""
        self._next_probe_ms = self.horizon_ms = 0
        self._opens_ms.clear()

    def covers(self, due_ms: int) -> bool:
        """Return whether a tick at this time may be fired now."""
        return due_ms <= self.horizon_ms or due_ms - due_ms % 1000 in self.bursts

    def begin(self, due_ms: int) -> None:
        """Note that a tick is being fired."""
        if due_ms > self.horizon_ms:
            self._begun.add(due_ms - due_ms % 1000)

    def advance(self, now_ms: int, view: ReadView, owned: Collection[int], extra_delay_s: float = 0.0) -> None:
        """Update `horizon_ms` and `bursts` for the owner of these buckets.

        `extra_delay_s` is the time that slow disks and links may add to a Fire.
        """
        reach_ms = self._reach_ms + round(extra_delay_s * 1000)
        if now_ms >= self._next_probe_ms:
            self._probe(now_ms, view, owned, reach_ms)
        self.horizon_ms = max(self.horizon_ms, now_ms + reach_ms + self._is_busy * MID_SECOND_MS)
        self.bursts = {
            second_ms: self._probed_ms
            for second_ms, opens_ms in self._opens_ms.items()
            if opens_ms <= now_ms and second_ms + 999 > self.horizon_ms
        }

    def _probe(self, now_ms: int, view: ReadView, owned: Collection[int], reach_ms: int) -> None:
        """Decide when each burst opens, so that its last tick is claimed in time for the nodes to open connections."""
        reach_max_ms = BURST_AHEAD_MAX_MS - LIMIT_MARGIN_MS
        counts, rows = view.due_counts(now_ms, now_ms + reach_max_ms, owned)
        self._probed_ms, self._next_probe_ms = now_ms, now_ms + max(PROBE_EVERY_MS, rows // PROBE_ROWS_PER_MS)
        # A burst stays open once it has begun, because the sample can miss the ticks that are left. Any other may
        # have been opened minutes too early, before the rate was measured.
        self._begun &= self.bursts.keys() & self._opens_ms.keys()
        opens_ms = {at_ms: self._opens_ms[at_ms] for at_ms in self._begun}
        for second_ms, lead_ms in self._leads_ms(counts, reach_ms):
            opens_ms.setdefault(second_ms, second_ms - min(lead_ms, reach_max_ms))
        self._opens_ms, self._is_busy = dict(sorted(opens_ms.items())), bool(opens_ms)

    def _leads_ms(self, counts: Mapping[int, int], reach_ms: int) -> Iterator[tuple[int, int]]:
        """Yield the second of each burst, and how long before it the burst must open.

        This plans backwards from the last second, without the margin. If each burst passed its margin on, a cluster
        that is half busy with a burst in every minute would fire ten minutes of them at once, at full speed.
        """
        next_start_ms = math.inf
        for second_ms, count in reversed(list(counts.items())):
            ready_ms = max(reach_ms, min(count * WARM_UP_EACH_MS, WARM_UP_MS))
            fired_by_ms = second_ms - ready_ms
            next_start_ms = min(fired_by_ms, next_start_ms) - self.rate.duration_ms(count)
            if count >= BURST_TICKS_MIN:
                lead_ms = ready_ms + MARGIN * (fired_by_ms - next_start_ms)
                yield second_ms, int(lead_ms) // 1000 * 1000 + MID_SECOND_MS
