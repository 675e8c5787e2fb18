"""Slow disks: measure this node's commits, tell the peers, and decide when a leader should hand over.

A disk is slow if its current commit is overdue, if most of its recent commits were slow, or if one was very slow. Nodes
exchange a `LatencyReport`, so every node can name the slow disks, even while a sync is stuck and nothing commits.
"""

import logging
from collections import deque
from collections.abc import Callable, Collection
from math import inf
from typing import Final

from raftlog.base.interface import SLOW_DISK_REMEDY
from raftlog.base.messages import LatencyReport
from raftlog.consensus.outbox import Outbox

logger = logging.getLogger(__name__)

OVERDUE_S: Final = 0.5
"""Duration from which a commit in progress makes the disk slow. A leader hands over if its commits take this long."""
MEDIAN_SLOW_S: Final = 0.15
RECENT_COMMITS: Final = 5
SPIKE_S: Final = 2.0
"""Duration from which one commit makes the disk slow for MEMORY_S."""
MEMORY_S: Final = 30.0
"""Also the interval between a node's handovers, and between its warnings."""
HANDOVER_AFTER_S: Final = 1.5
"""Time that a slow leader gives its peers to test their own disks, which may be the same hardware."""
GAP_S_MAX: Final = 0.3
"""Longest interval between two steps that counts toward a commit. In a longer one, the whole process was paused."""
REPORT_FACTOR: Final = 1.25
"""Factor by which the latency must change to be reported again."""


class DiskLatency:
    """The commit latency of this node and its peers. All durations are in seconds."""

    def __init__(self, node: str, outbox: Outbox, clock: Callable[[], float], cpu_wait: Callable[[], float]) -> None:
        self._node = node
        self._outbox = outbox
        self._clock = clock
        self._cpu_wait = cpu_wait
        self._recent = deque([0.0] * RECENT_COMMITS, maxlen=RECENT_COMMITS)
        self._median_s = 0.0
        self._spike_s, self._spike_until = 0.0, -inf
        self.waited_s = 0.0
        """Duration so far of the commit in progress, without the waits for a CPU."""
        self._waited_until = self._elapsed_s = self._cpu_wait_before_s = 0.0
        self._listeners: set[str] = set()
        """The connected peers."""
        self.slow_disks: dict[str, float] = {}
        """The latency of each node whose disk is slow. It is replaced, never modified."""
        self._hand_over_at = inf
        self._handed_over_at = self._warned_at = -inf
        self._has_warned = False

    def commit_started(self) -> None:
        self._waited_until, self._elapsed_s, self._cpu_wait_before_s = self._clock(), 0.0, self._cpu_wait()

    def commit_continues(self) -> None:
        now = self._clock()
        self._elapsed_s += min(now - self._waited_until, GAP_S_MAX)
        self.waited_s = max(self._elapsed_s - (self._cpu_wait() - self._cpu_wait_before_s), 0.0)
        self._waited_until = now

    def commit_ended(self, *, wrote: bool) -> None:
        if wrote:
            self.commit_continues()
            self._recent.append(self.waited_s)
            self._median_s = sorted(self._recent)[RECENT_COMMITS // 2]
            if self.waited_s >= SPIKE_S:
                self._spike_s, self._spike_until = self.waited_s, self._clock() + MEMORY_S
        self.waited_s = 0.0

    def connected(self, peer: str) -> None:
        self._listeners.add(peer)
        if self._node in self.slow_disks:
            self._outbox.put(peer, LatencyReport(round(self.slow_disks[self._node] * 1000)))

    def disconnected(self, peer: str) -> None:
        self._listeners.discard(peer)
        self._set(peer, 0.0)

    def on_report(self, peer: str, message: LatencyReport) -> None:
        self._set(peer, message.commit_ms / 1000)

    def step(self) -> None:
        """Report and log a change of this node's latency."""
        now = self._clock()
        latency_s = max(
            self.waited_s if self.waited_s >= OVERDUE_S else 0.0,
            self._median_s if self._median_s >= MEDIAN_SLOW_S else 0.0,
            self._spike_s if now < self._spike_until else 0.0,
        )
        is_overdue = max(self.waited_s, self._median_s) >= OVERDUE_S
        self._hand_over_at = min(self._hand_over_at, now + HANDOVER_AFTER_S) if is_overdue else inf
        reported_s = self.slow_disks.get(self._node, 0.0)
        if not reported_s / REPORT_FACTOR <= latency_s <= reported_s * REPORT_FACTOR:
            self._set(self._node, latency_s)
            for peer in sorted(self._listeners):
                self._outbox.put(peer, LatencyReport(round(latency_s * 1000)))
        if latency_s or self._has_warned:
            self._log(latency_s, now)

    def successors(self, members: Collection[str]) -> list[str]:
        """Return the members that should take over from this leader: those with fast disks, if they are a quorum."""
        now = self._clock()
        if now < self._hand_over_at or now < self._handed_over_at + MEMORY_S:
            return []
        fast = [peer for peer in members if peer in self._listeners and peer not in self.slow_disks]
        return fast if len(fast) > len(members) // 2 else []

    def handing_over(self) -> None:
        self._handed_over_at = self._clock()
        logger.warning("the disk of %s is slow; transferring leadership to a member with a faster disk", self._node)

    def _set(self, node: str, latency_s: float) -> None:
        others = {other: seconds for other, seconds in self.slow_disks.items() if other != node}
        self.slow_disks = others | {node: round(latency_s, 3)} if latency_s else others

    def _log(self, latency_s: float, now: float) -> None:
        if now < self._warned_at + MEMORY_S:
            return
        if not latency_s:
            self._has_warned = False
            logger.info("the disk of %s is no longer slow", self._node)
        elif self._median_s >= MEDIAN_SLOW_S or latency_s >= SPIKE_S:
            self._has_warned, self._warned_at = True, now
            is_stuck = self.waited_s >= latency_s
            symptom = "a commit has been waiting for its syncs for" if is_stuck else "the two syncs of a commit take"
            logger.warning("the disk of %s is slow: %s %.2f s; %s", self._node, symptom, latency_s, SLOW_DISK_REMEDY)
