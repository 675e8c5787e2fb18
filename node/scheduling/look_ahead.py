"""The look-ahead: how long before their due time ticks become runs. Normally 5 s, and longer before a large burst.

Every tick passes through the single Raft log. If more ticks are due in one second than the log can commit within the
normal look-ahead, firing has to start earlier.
"""

from __future__ import annotations

import math

from node.base.config import ClusterSettings
from statemachine.queries.read_view import ReadView

PROBE_EVERY_MS = 2_000
PROBE_INSTANTS_MAX = 2_000
"""Distinct due times that one probe reads. A burst has many ticks but few distinct times."""
WINDOW_MS = 1_000
MARGIN = 1.5
BUSY_TICKS = 500
"""Ticks per second from which the look-ahead grows. Firing then begins mid-second, after that second's starts."""


class LookAhead:
    """The current look-ahead, recomputed periodically from the `due` index."""

    def __init__(self, settings: ClusterSettings) -> None:
        self._settings = settings
        self._reach_ms = round(settings.look_ahead_s * 1000)
        self._next_probe_ms = 0
        self._horizon_ms = 0

    def probe_now(self) -> None:
        """Make the next `reach_ms` recompute the look-ahead. Used after the wall clock was set back."""
        self._next_probe_ms = self._horizon_ms = 0

    def reach_ms(self, now_ms: int, view: ReadView, extra_delay_s: float = 0.0) -> int:
        """Return the look-ahead in milliseconds. It shrinks only as time passes, so that a burst is fired fully.

        `extra_delay_s` is the time that slow disks and links may add to a Fire.
        """
        if now_ms >= self._next_probe_ms:
            self._next_probe_ms = now_ms + PROBE_EVERY_MS
            until_ms = now_ms + round(self._settings.look_ahead_max_s * 1000)
            counts = view.due_counts(now_ms, until_ms, window_ms=WINDOW_MS, instants_max=PROBE_INSTANTS_MAX)
            self._reach_ms = self._stretched_ms(max(counts.values(), default=0))
        reach_ms = min(self._reach_ms + round(extra_delay_s * 1000), round(self._settings.look_ahead_max_s * 1000))
        self._horizon_ms = max(self._horizon_ms, now_ms + reach_ms)
        return self._horizon_ms - now_ms

    def _stretched_ms(self, busiest: int) -> int:
        """Add the time that firing takes, so that the last tick of a burst is claimed as early as a single one."""
        reach_s = self._settings.look_ahead_s
        if busiest >= BUSY_TICKS:
            reach_s = math.floor(reach_s + MARGIN * busiest / self._settings.fires_per_s) + 0.5
        return round(min(reach_s, self._settings.look_ahead_max_s) * 1000)
