"""Track whether this node can reach a quorum, and how stale its local reads may be.

A read index request sent at time t proves, once it succeeds, that the local state contains everything acknowledged
before t. From then on, a local read is at most (now - t) old.
"""

from __future__ import annotations

import asyncio
import logging

from node.base.clock import Clock
from raftlog.base.errors import LogClosed, LogError, LogOverloaded
from raftlog.base.interface import Log

PROBE_TIMEOUT_S = 2.0
"""Longer than an election, so that an election is not reported as a loss of quorum."""
QUORUM_LOST_S = 4.0
"""Time without a successful quorum probe after which the node is considered to have lost quorum."""
WARN_EVERY_S = 10.0

logger = logging.getLogger(__name__)


class QuorumProbe:
    """Periodic read index request. Linearizable API reads also go through it and refresh it."""

    def __init__(self, log: Log, clock: Clock, *, every_s: float) -> None:
        self._log = log
        self._clock = clock
        self._every_s = every_s
        self._requested_s = self._warned_s = float("-inf")
        self.refusal: str | None = None
        """The local error that rejected the last probe, such as a new member that is catching up, or None."""

    @property
    def stale_s(self) -> float:
        """Upper bound on the age of a local read in seconds. Infinite until the first request succeeds."""
        return max(self._clock.monotonic() - self._requested_s, 0.0)

    @property
    def is_current(self) -> bool:
        """True if a probe has succeeded recently enough, given the speed of the disks."""
        return self.stale_s < QUORUM_LOST_S + self._log.status.disk_delay_s

    @property
    def slow_disks(self) -> str:
        """A description of the slow disks that can make a probe fail, or ""."""
        return self._log.status.describe_slow_disks()

    @property
    def failure(self) -> str:
        """The reason why probes fail."""
        return self.refusal or self.slow_disks or "this node cannot reach a majority of the cluster"

    async def barrier(self, timeout_s: float) -> int:
        """Wait until this node has applied the read index, and return it. Raises LogError."""
        requested_s = self._clock.monotonic()
        index = await self._log.read_index(timeout_s=timeout_s)
        self._requested_s = max(self._requested_s, requested_s)
        return index

    async def run(self) -> None:
        """Probe until cancelled or until the log closes.

        There is no backoff after a failure: a leader's Raft process treats silence as a hung node process and transfers
        leadership.
        """
        while True:
            requested_s = self._clock.monotonic()
            try:
                await self.barrier(timeout_s=max(self._every_s, PROBE_TIMEOUT_S))
                self.refusal = None
            except LogClosed:
                return
            except LogError as error:
                self.refusal = str(error) if isinstance(error, LogOverloaded) else None
                if requested_s >= self._warned_s + WARN_EVERY_S:
                    self._warned_s = requested_s
                    logger.warning("%s", self.refusal or self._describe(error))
            await asyncio.sleep(max(requested_s + self._every_s - self._clock.monotonic(), 0.0))

    def _describe(self, error: LogError) -> str:
        if self.slow_disks:
            return f"reads time out: {self.slow_disks}"
        return f"cannot reach a majority of the cluster: {error}"
