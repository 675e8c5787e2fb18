"""Attempt leases: keep started attempts through a lost session or a restart, and kill them before their lease ends.

An attempt has a lease once the cluster has acknowledged its Start. Every session renewal renews all of the node's
leases, so they count from the first send of the last acknowledged renewal of any session.
"""

import asyncio
import logging
from collections.abc import Mapping
from typing import NamedTuple

from executor.base.interface import DurableExecutor, Executor, SurvivingAttempt
from node.base.config import NodeConfig
from node.runner.assignment import ClaimedAttempt
from node.runner.timers import ClaimKey
from node.runner.view import RunnerView
from statemachine.model.limits import LEASE_S_MIN
from statemachine.model.records import AttemptLease
from statemachine.model.workers import name_of
from statemachine.protocol.events import RunClaimed

logger = logging.getLogger(__name__)


class Survivor(NamedTuple):
    """An attempt that an earlier start of this node left with the executor of target type `kind`."""

    kind: str
    attempt: SurvivingAttempt


class AttemptLeases:
    """The leases of one node's attempts. Times are CLOCK_BOOTTIME."""

    def __init__(self, config: NodeConfig, executors: Mapping[str, Executor]) -> None:
        self._config = config
        self._kinds = set(executors)
        self._durable = {kind: one for kind, one in executors.items() if isinstance(one, DurableExecutor)}
        self._renewed_s = float("-inf")
        self._tracked: set[ClaimKey] = set()
        """Claims that may have a lease, until their last report has a response. The cluster keeps them for this node,
        so each must end with a report.
        """
        self._granted_s: dict[ClaimKey, float] = {}
        """The length of each acknowledged lease."""
        self._survivors: dict[ClaimKey, Survivor] = {}
        self._missing: dict[ClaimKey, tuple[float, RunClaimed]] = {}
        """Adopted claims whose attempt is not here, and the time at which it has certainly stopped."""
        self._attached: set[tuple[str, int]] = set()
        self._settled = asyncio.Event()

    # Leases of this process's attempts

    def request(self, attempt: ClaimedAttempt) -> AttemptLease:
        """Return the lease to put in an attempt's Start."""
        length_ms = round(attempt.definition.job.lease_s * 1000)
        if attempt.remote is not None:  # Not tracked: this node lets go of it when the session ends.
            return AttemptLease(length_ms=length_ms, remote=attempt.remote.handle)
        self._tracked.add(attempt.key)
        return AttemptLease(length_ms=length_ms, host=self._config.host)

    def grant(self, key: ClaimKey, lease: AttemptLease) -> None:
        """Record that the cluster has acknowledged a lease. Ignored if the attempt has already been reported."""
        if key in self._tracked:
            self._granted_s[key] = lease.length_ms / 1000

    def is_granted(self, key: ClaimKey) -> bool:
        return key in self._granted_s

    def is_tracked(self, key: ClaimKey) -> bool:
        return key in self._tracked

    def release(self, key: ClaimKey) -> None:
        """Forget a claim, and its result, after its last report has a response."""
        if key in self._tracked:
            self._tracked.remove(key)
            self._granted_s.pop(key, None)
            for executor in self._durable.values():
                executor.forget(*key)

    def renew(self, renewed_s: float) -> None:
        """Count all leases from `renewed_s`. Call `pop_expired` first: an expired lease cannot be renewed."""
        if renewed_s > self._renewed_s:
            self._renewed_s = renewed_s
            for executor in self._durable.values():
                executor.renew(renewed_s)

    def pop_expired(self, now_s: float) -> set[ClaimKey]:
        """Return the claims whose attempts must be killed now. Each is returned once."""
        settings, age_s = self._config.cluster, now_s - self._renewed_s
        if age_s < settings.lease_kill_s(LEASE_S_MIN):
            return set()
        expired = {key for key, lease_s in self._granted_s.items() if age_s >= settings.lease_kill_s(lease_s)}
        for key in expired:
            del self._granted_s[key]
        return expired

    # Attempts of earlier starts

    async def find_survivors(self) -> None:
        """Ask the executors what earlier starts of this node have left. Call before the first session opens."""
        for kind, executor in self._durable.items():
            for attempt in await executor.surviving():
                self._survivors[ClaimKey(attempt.run_id, attempt.fence_token)] = Survivor(kind, attempt)
        self._check_settled()

    def adopt(self, claim: RunClaimed, kind: str | None, now_s: float) -> Survivor | None:
        """Take over a started claim of an earlier session. Return its attempt if that has to be attached.

        `kind` is the claim's target type, if known. An attempt that is not here is later returned by `pop_missing`.
        """
        key, lease = ClaimKey(claim.run_id, claim.token), claim.attempt_lease
        assert lease is not None
        if key in self._tracked:
            return None
        self._tracked.add(key)
        survivor = self._survivors.pop(key, None)
        if survivor is not None:
            self.grant(key, lease)
            self._attached.add((claim.run_id, claim.attempt))
            self._check_settled()
        elif lease.host == self._config.host and kind in self._kinds:
            self._missing[key] = now_s, claim
        else:
            # It may still run on the machine that had this node id, or under an executor that is now disabled.
            self._missing[key] = now_s + lease.length_ms / 1000, claim
        return survivor

    def pop_missing(self, now_s: float) -> list[RunClaimed]:
        """Return the adopted claims whose attempts are certainly gone. Each is returned once."""
        gone = [key for key, (at_s, _) in self._missing.items() if at_s <= now_s]
        return [self._missing.pop(key)[1] for key in gone]

    def drop_unclaimed(self, view: RunnerView) -> None:
        """Kill the survivors whose claims have ended. The view must include this process's session."""
        for key, survivor in list(self._survivors.items()):
            run = view.run(key.run_id)
            is_own = run is not None and (name_of(run.node or ""), run.token) == (self._config.node, key.token)
            if run is None or run.attempt_lease is None or not is_own:
                logger.info(
                    "discarding the attempt of run %s: its claim has ended", key.run_id, extra={"run_id": key.run_id}
                )
                self._durable[survivor.kind].forget(*key)
                del self._survivors[key]
        self._check_settled()

    async def wait_attached(self) -> set[tuple[str, int]]:
        """Wait until every survivor is attached or discarded. Return (run id, attempt number) of the attached ones."""
        await self._settled.wait()
        return self._attached

    def _check_settled(self) -> None:
        if not self._survivors:
            self._settled.set()

    # Shutdown

    async def hand_over(self) -> None:
        """Leave the commands and containers running for the next start of this node."""
        for executor in self._durable.values():
            await executor.hand_over()

    def discard_all(self) -> None:
        """Kill every command and container, and drop their results."""
        for key in (*self._tracked, *self._survivors):
            for executor in self._durable.values():
                executor.forget(*key)
