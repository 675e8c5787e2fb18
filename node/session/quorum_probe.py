"""Track whether this node can reach a quorum, and how stale its local reads may be.

A read index request sent at time t proves, once it succeeds, that the local state contains everything acknowledged
before t. From then on, a local read is at most (now - t) old.
"""

import asyncio
import logging
from contextlib import suppress

from node.base.clock import Clock
from node.base.tasks import Tasks
from raftlog.base.errors import LogClosed, LogError, LogOverloaded
from raftlog.base.interface import Log

PROBE_TIMEOUT_S = 2.0
"""Longer than an election, so that an election is not reported as a loss of quorum."""
SLOW_PROBE_TIMEOUT_S = 60.0
"""Timeout of the probe that follows a failed one. A replica that takes longer than PROBE_TIMEOUT_S for every read
would otherwise seem to fall behind without limit.
"""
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
        self._refusal = ""
        """The local error that rejected the last probe, such as that of a new member."""
        self._failed_at_index: int | None = None
        """The applied index when the last probe failed, or None if it succeeded."""
        self._is_advancing = False
        self._slow_probes = Tasks()

    @property
    def stale_s(self) -> float:
        """Upper bound on the age of a local read in seconds. Infinite until the first request succeeds."""
        return max(self._clock.monotonic() - self._requested_s, 0.0)

    @property
    def delay_s(self) -> float:
        """The time for which a probe has been waiting. It is 0 until the first request succeeds."""
        return 0.0 if (stale_s := self.stale_s) == float("inf") else max(stale_s - self._every_s, 0.0)

    @property
    def is_current(self) -> bool:
        """True if a probe has succeeded recently enough, given the speed of the disks and links."""
        return self.stale_s < QUORUM_LOST_S + self._log.status.extra_delay_s

    @property
    def is_raft_silent(self) -> bool:
        """True if the last probe failed because this node's own Raft process has stopped responding."""
        return bool(self._refusal)

    @property
    def local_cause(self) -> str:
        """The reason why probes fail although a majority may be reachable, or ""."""
        status = self._log.status
        if status.is_receiving_snapshot:
            return status.waiting_reason
        replay = f"this node is catching up with the leader (at Raft log entry {status.applied_index:,})"
        is_busy = self._is_advancing or (status.quorum and status.has_backlog)
        return self._refusal or status.describe_slow_disks() or (replay if is_busy else "")

    @property
    def finds_no_data(self) -> bool:
        """True if probes fail because this node and all that it has met are empty."""
        return self._log.status.finds_no_data

    @property
    def failure(self) -> str:
        """The reason why probes fail."""
        return self.local_cause or "this node cannot reach a majority of the cluster"

    async def barrier(self, timeout_s: float) -> int:
        """Wait until this node has applied the read index, and return it. Raises LogError."""
        requested_s = self._clock.monotonic()
        index = await self._log.read_index(timeout_s=timeout_s)
        self._requested_s = max(self._requested_s, requested_s)
        return index

    async def require_quorum(self) -> None:
        """Raise LogError if the quorum is lost and does not return at once. Call this before proposing for a client.

        Commands that waited for the end of an outage would advance the cluster clock through it, and so hide it.
        """
        if self.is_current or self.local_cause:
            return
        try:
            await self.barrier(PROBE_TIMEOUT_S)
        except LogError:
            if not self.local_cause:  # A node that only lags takes a few probes to find that out.
                raise

    async def run(self) -> None:
        """Probe until cancelled or until the log closes.

        There is no backoff after a failure: a leader's Raft process treats silence as a hung node process and transfers
        leadership.
        """
        try:
            with suppress(LogClosed):
                while True:
                    await self._probe()
        finally:
            self._slow_probes.cancel()

    async def _probe(self) -> None:
        requested_s = self._clock.monotonic()
        try:
            await self.barrier(timeout_s=max(self._every_s, PROBE_TIMEOUT_S))
            self._refusal, self._failed_at_index, self._is_advancing = "", None, False
        except LogClosed:
            raise
        except LogError as error:
            self._on_failure(error, requested_s)
            if self._log.status.has_backlog:
                self._slow_probes.spawn(self._probe_slowly())
        await asyncio.sleep(max(requested_s + self._every_s - self._clock.monotonic(), 0.0))

    async def _probe_slowly(self) -> None:
        with suppress(LogError):
            await self.barrier(SLOW_PROBE_TIMEOUT_S)

    def _on_failure(self, error: LogError, requested_s: float) -> None:
        status, before = self._log.status, self._failed_at_index
        self._refusal = str(error) if isinstance(error, LogOverloaded) else ""
        self._failed_at_index = status.applied_index
        self._is_advancing = before is not None and status.applied_index > before
        is_undecided = before is None and status.quorum and not self.local_cause  # The next probe will tell.
        if requested_s >= self._warned_s + WARN_EVERY_S and not is_undecided:
            self._warned_s = requested_s
            level = logging.INFO if status.is_receiving_snapshot else logging.WARNING
            logger.log(level, "%s", self.local_cause or f"cannot reach a majority of the cluster: {error}")
