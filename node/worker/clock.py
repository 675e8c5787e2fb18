"""The worker's clock, corrected with the time that members send in their responses."""

import logging
from collections import deque

from node.base.clock import Clock
from node.session.clock_skew import SAMPLES_MAX, TRUSTED_MS, add_sample

logger = logging.getLogger(__name__)


class MemberClock:
    """A Clock that uses the members' time while the local wall clock differs from it by more than TRUSTED_MS."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.monotonic = clock.monotonic
        self.boottime = clock.boottime
        self._samples_ms: deque[int] = deque(maxlen=SAMPLES_MAX)
        self._offset_ms: int | None = None
        """The members' time minus the boot clock, from the recent sample with the least delay."""
        self._is_trusted = True

    def observe(self, member_ms: int, round_trip_s: float) -> None:
        """Record a member's time. It is ignored if the round trip was too slow to tell skew from delay."""
        if round_trip_s * 1000 > TRUSTED_MS / 2:
            if self._offset_ms is None:  # It is better than nothing, until the first good sample replaces it.
                self._offset_ms = member_ms - self._boot_ms()
            return
        self._offset_ms = add_sample(self._samples_ms, member_ms - self._boot_ms())
        ahead_ms = self._clock.wall_ms() - self._boot_ms() - self._offset_ms
        if self._is_trusted and abs(ahead_ms) > TRUSTED_MS:
            logger.error("this worker's clock is %+.1f s off the cluster's; using the cluster's", ahead_ms / 1000)
        self._is_trusted = abs(ahead_ms) <= TRUSTED_MS

    def wall_ms(self) -> int:
        own_ms = self._clock.wall_ms()
        if self._offset_ms is None:
            return own_ms
        cluster_ms = self._boot_ms() + self._offset_ms
        return own_ms if abs(own_ms - cluster_ms) <= TRUSTED_MS else cluster_ms

    def _boot_ms(self) -> int:
        return round(self._clock.boottime() * 1000)
