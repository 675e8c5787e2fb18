"""Keep the cluster's time on this node, and measure the skew of the members' wall clocks.

Members exchange clock readings about twice a second. Each is stored as an offset from this node's CLOCK_BOOTTIME, which
never jumps. The cluster's time can therefore be computed at any moment, and a jump of the local wall clock is detected
immediately. That time is the leader's (leader/timekeeper.py).
"""

import logging
from collections import deque
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from statistics import median

from node.base.clock import Clock
from statemachine.model.clock import is_clock_skewed, nearest_ms
from statemachine.model.limits import CLOCK_SKEW_MAX_MS
from statemachine.model.timekeeping import ClockJump, ClockReading, Timekeeping

TRUSTED_MS = 2_000
"""Maximum skew at which the local wall clock is still used, so a wrong clock starts a run at most this early. Larger
than the network delay, which makes other clocks appear late.
"""
NEAR_MS = 2 * TRUSTED_MS
"""Two clocks agree if they differ by at most this."""
SAMPLES_MAX = 24
"""Readings kept per node, about 12 s. The one with the least delay gives the best estimate of that node's clock."""
BURST_S = 0.25
"""Readings of the leader's time that arrive this close together were queued somewhere, and count as one."""
DELAY_MAX_MS = 6_000
"""Longest plausible delay of a reading (the session TTL). If one appears later, the sender's clock was set back."""
UNCONFIRMED_MAX_MS = 10_000
"""Largest setback to the replicated cluster clock, which may be stale after an outage. A correct clock then misses a
start deadline by at most this, and a clock that is ahead, but not enough to get no claims, starts a run 5 s early.
"""
CLOCK_EVERY_MS = 8_000
"""Age of the stored clock at which the leader advances it. With an election, that stays below CLOCK_SKEW_MAX_MS."""
READING_FRESH_S = 3.0
"""Age up to which a reading counts in the leader's decisions. The clock may have been corrected since."""

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _Samples:
    at_s: float
    offsets_ms: deque[int] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))
    kept: tuple[int, int] | None = None
    """The epoch and the offset of the cluster time that the node last reported."""


def add_sample(offsets_ms: deque[int], offset_ms: int) -> int:
    """Record a reading of a remote clock, and return the best estimate: the recent reading with the least delay."""
    if offsets_ms and offset_ms < max(offsets_ms) - DELAY_MAX_MS:
        # The clock was set back. Its old readings could form a majority with the next clock that goes wrong.
        offsets_ms.clear()
    offsets_ms.append(offset_ms)
    return max(offsets_ms)


class ClockSkews:
    """Estimator of the cluster's time from the recent clock readings of each member."""

    def __init__(self, clock: Clock, node: str) -> None:
        self._clock = clock
        self._node = node
        self._samples: dict[str, _Samples] = {}
        self._agreed_ms: int | None = None
        """The replicated cluster clock, as an offset from the boot clock. Used until the leader's time is known."""
        self._is_trusted = True
        self._epoch: int | None = None
        """The epoch of the cluster's time, or None until this node has applied a SetClock."""
        self._kept_ms: int | None = None
        """The leader's time as an offset from the boot clock, or None until it is known."""
        self._learned_s = float("-inf")
        """The monotonic time at which `_kept_ms` became known."""
        self._plausible_ms = clock.wall_ms() - self._boot_ms()
        """The local wall clock as an offset from the boot clock, at the start or when last near `_agreed_ms`."""
        self._jump: ClockJump | None = None
        self._leader_samples_ms: deque[int] = deque(maxlen=SAMPLES_MAX)
        self._leader_sampled_s = float("-inf")
        self.leads = False
        """True while this node decides the time."""

    def knows_time(self) -> bool:
        """Return False while `time_ms` is only a guess, as after a start. Others must not adopt such a time."""
        return self._kept_ms is not None

    def known_for_s(self) -> float:
        """Return the seconds since this node learned the leader's time, or 0 if it has not."""
        return self._clock.monotonic() - self._learned_s if self.knows_time() else 0.0

    def awaits_leader(self) -> bool:
        """Return True if the leader keeps the cluster's time and this node has not learned it yet."""
        return self._epoch is not None and self._kept_ms is None

    def reading(self) -> ClockReading:
        """Return this node's clocks, to be sent to the other members."""
        time_ms = None if self._kept_ms is None else self._boot_ms() + self._kept_ms
        leads = self.leads and time_ms is not None
        return ClockReading(wall_ms=self._clock.wall_ms(), time_ms=time_ms, epoch=self._epoch or 0, leads=leads)

    def observe(self, node: str, reading: ClockReading) -> None:
        """Record a reading that has just arrived from a member."""
        now_s = self._clock.boottime()
        boot_ms = _milliseconds(now_s)
        kept = None if reading.time_ms is None else (reading.epoch, reading.time_ms - boot_ms)
        if kept is not None and reading.leads and reading.epoch == self._epoch and not self.leads:
            self._follow_leader(kept[1], now_s)
        samples = self._samples.setdefault(node, _Samples(now_s))
        samples.at_s, samples.kept = now_s, kept
        add_sample(samples.offsets_ms, reading.wall_ms - boot_ms)
        self._log_change()

    def _follow_leader(self, offset_ms: int, now_s: float) -> None:
        """Keep the latest time that a leader has recently reported.

        Only a new epoch sets that time far back, so an earlier reading was delayed, as by a paused process. This node
        may be the next leader, and would hold a wrong time against all clocks.
        """
        samples_ms = self._leader_samples_ms
        if samples_ms and now_s < self._leader_sampled_s + BURST_S:
            offset_ms = max(offset_ms, samples_ms.pop())
        else:
            self._leader_sampled_s = now_s
        samples_ms.append(offset_ms)
        self._keep(max(samples_ms))

    def readings(self) -> dict[str, ClockReading]:
        """Return what the clocks of this node and of the recently heard members show now."""
        own, now_s, boot_ms = self.reading(), self._clock.boottime(), self._boot_ms()
        others = {
            node: ClockReading(
                wall_ms=boot_ms + max(samples.offsets_ms),
                time_ms=boot_ms + samples.kept[1] if samples.kept and samples.kept[0] == own.epoch else None,
                epoch=own.epoch,
                leads=False,
            )
            for node, samples in self._samples.items()
            if now_s - samples.at_s < READING_FRESH_S
        }
        return others | {self._node: own}

    def lead(self, time_ms: int) -> None:
        """Set the cluster's time, as the leader."""
        self.leads, offset_ms = True, time_ms - self._boot_ms()
        self._keep(offset_ms)
        self._leader_samples_ms.clear()
        self._leader_samples_ms.append(offset_ms)

    def _keep(self, offset_ms: int) -> None:
        if self._kept_ms is None:
            self._learned_s = self._clock.monotonic()
        self._kept_ms = offset_ms

    def reported_ms(self) -> int:
        """Return the timestamp for a session command. A new cluster derives its clock from uncorrected ones."""
        return self._clock.wall_ms() if self._epoch is None else self.time_ms()

    def _boot_ms(self) -> int:
        return _milliseconds(self._clock.boottime())

    def observe_cluster_clock(self, clock_ms: int | None, timekeeping: Timekeeping | None = None) -> None:
        """Record the cluster clock, read from an up-to-date replica, and follow its last step."""
        if timekeeping is not None and timekeeping.epoch != (self._epoch or 0):
            is_next = timekeeping.epoch == (self._epoch or 0) + 1
            self._kept_ms = self._after_step_ms(timekeeping.step_ms) if is_next else None
            self._leader_samples_ms.clear()
        if timekeeping is not None:
            self._epoch, self._jump = timekeeping.epoch, timekeeping.jump
        if clock_ms is not None:
            self._agreed_ms = clock_ms - self._boot_ms()
        self._log_change()

    def _after_step_ms(self, step_ms: int) -> int | None:
        """Return `_kept_ms` after a step. A small step forward may only correct a leader that learned the time late."""
        if (kept_ms := self._kept_ms) is None:
            return None
        if 0 < step_ms <= CLOCK_SKEW_MAX_MS:
            return nearest_ms((kept_ms, kept_ms + step_ms), self._clock.wall_ms() - self._boot_ms())
        return kept_ms + step_ms

    def skews_s(self, live: Collection[str]) -> Mapping[str, float]:
        """Return the seconds by which each live node's clock is ahead of the median."""
        offsets_ms = {node: self._samples[node].offsets_ms[-1] for node in live if node in self._samples}
        if self._node in live:
            offsets_ms.setdefault(self._node, self._clock.wall_ms() - self._boot_ms())
        if not offsets_ms:
            return {}
        middle_ms = median(offsets_ms.values())
        return {node: round((offset_ms - middle_ms) / 1000, 3) for node, offset_ms in offsets_ms.items()}

    def time_ms(self) -> int:
        """Return the local wall clock, or the cluster's time if the two differ by more than TRUSTED_MS."""
        return self._time_ms(self._clock.wall_ms())

    def _time_ms(self, own_ms: int) -> int:
        boot_ms = _milliseconds(self._clock.boottime())
        cluster_ms = self._replicated_ms(own_ms, boot_ms) if self._kept_ms is None else boot_ms + self._kept_ms
        return own_ms if abs(own_ms - cluster_ms) <= TRUSTED_MS else cluster_ms

    def _replicated_ms(self, own_ms: int, boot_ms: int) -> int:
        """Estimate the time from the replicated cluster clock, until the leader's reading arrives.

        Return the local time if the two are far apart, because the replicated clock stands still during an outage. If
        the local clock is the wrong one, the state machine gives this node no claims. A jump after the node has
        opened its session would escape that check, so the time from before the jump is used.
        """
        if self._jump is not None:  # This clock has probably jumped too, and API requests and workers rely on it.
            own_ms = nearest_ms((own_ms, own_ms - self._jump.offset_ms), self._jump.since_ms)
        if self._agreed_ms is None:
            return own_ms
        near_ms = CLOCK_SKEW_MAX_MS + DELAY_MAX_MS
        if not is_clock_skewed(own_ms - boot_ms, self._agreed_ms, near_ms):
            self._plausible_ms = own_ms - boot_ms
        elif is_clock_skewed(self._plausible_ms, self._agreed_ms, near_ms):
            return own_ms
        return boot_ms + max(self._agreed_ms, self._plausible_ms - UNCONFIRMED_MAX_MS)

    def _log_change(self) -> None:
        own_ms = self._clock.wall_ms()  # Read once, because two readings may differ.
        ahead_ms = own_ms - self._time_ms(own_ms)
        if (ahead_ms == 0) == self._is_trusted or not self.knows_time():
            return
        self._is_trusted = ahead_ms == 0
        if self._is_trusted:
            logger.warning("clock skew resolved: using this node's own clock again")
        else:
            logger.error(
                "clock skew detected: this node's clock is %.1f s %s the cluster's time; using the cluster's",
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


class ReportedClock(CorrectedClock):
    """The Clock of a member's session commands (`ClockSkews.reported_ms`)."""

    def wall_ms(self) -> int:
        return self._skews.reported_ms()


def _milliseconds(seconds: float) -> int:
    return round(seconds * 1000)
