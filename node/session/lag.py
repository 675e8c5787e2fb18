"""Decide whether this member lags behind the majority, and so must leave its work to the others.

See "Lagging members" in DESIGN.md.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from math import inf
from typing import Literal, NamedTuple

from node.base.context import NodeContext, NodePart
from node.base.tasks import until_next
from node.policy.pending_reasons import NEEDS_READ_MAX, obstacles_in
from node.session.heartbeats import Heartbeats, Pace
from node.session.quorum_probe import QuorumProbe
from raftlog.base.errors import LogError
from raftlog.base.interface import Role
from raftlog.base.load import TARGET_LAG_S
from statemachine.store.keys import kind_of_lane

CHECK_EVERY_S = 0.5
PACE_KEPT_S = 2.5
"""Time for which a heartbeat shows that its sender is working at the pace that it reports."""
SLOW_S = 2.0
"""Delay from which a check finds the member slow, if a majority is FASTER_BY times as fast."""
FASTER_BY = 3
BEHIND_S = 4.0
"""Delay from which a slow member is behind. With the probe's interval and the session's TTL, it stays below 15 s."""
SLOW_CHECKS, SLOW_CHECKS_WITHIN_S = 5, 30.0
"""Slow checks before a delay counts. A member that returns from a pause or a partition catches up sooner."""
STUCK_S = 60.0
"""Delay from which a member also gives up its running attempts, because it would not see a request to stop them."""
RECOVERY_S, RECOVERY_S_MAX = 15.0, 240.0
"""Time for which a lagging member must keep up. It doubles if the member lags again within RELAPSE_S, because a
member without work can seem healthy.
"""
RELAPSE_S = 300.0
STARVED_SHARE, RELIEVED_SHARE = 0.8, 0.5
"""Parts of its time that a process waits for a CPU when starvation begins, and when it ends."""
SHORT_OF_CPU_S = 60.0
"""Duration from which starvation is reported even if the other members are no faster."""
CONGESTED_S = 1.0
"""Round trip from which a member's own link explains its delay."""
SHARE_WINDOW_S = 2.0
PEAK_CHECKS = 10
"""Checks of which a member reports the worst, so that members that are all slow never seem fast to each other."""
SLOW_COMMIT_S = 0.5
SLOW_RESPONSE_S = 0.25
"""The least delay of a commit, and of this node's own processes or links, that can explain a lag."""

logger = logging.getLogger(__name__)

Cause = Literal["disk", "cpu", "network", "unknown"]
CpuWaits = Callable[[], Sequence[float]]
"""A function that returns the seconds for which each process of the node has waited for a CPU."""


class _Sample(NamedTuple):
    delay_s: float
    cpu_share: float
    response_s: float
    round_trip_s: float
    backlog_s: float
    """The lag of its proposals if the replica has a backlog, or else -inf."""


class LagMonitor(NodePart):
    """Loop that compares this member's pace with the others', and publishes it in the heartbeats."""

    def __init__(self, context: NodeContext, heartbeats: Heartbeats, probe: QuorumProbe, cpu_waits: CpuWaits) -> None:
        super().__init__(context)
        self._heartbeats = heartbeats
        self._probe = probe
        self._cpu_waits = cpu_waits
        self.is_behind = False
        """True while this member would start its runs too late, and a majority would not."""
        self.refuses_claims = False
        self._may_hold_claims = True
        """False if the session has refused claims since it was opened."""
        self.cause: Cause | None = None
        """The reason why this member is lagging, or None if it is not."""
        self._waits: deque[tuple[float, Sequence[float]]] = deque()
        self._peak = _Sample(0.0, 0.0, 0.0, 0.0, -inf)
        self._samples = deque([self._peak], maxlen=PEAK_CHECKS)
        self._slow_at_s = deque([-inf] * SLOW_CHECKS, maxlen=SLOW_CHECKS)
        self._late_s = 0.0
        self._starved_since_s = self._short_of_cpu_since_s = inf
        self._recovery_s, self._recovered_at_s = RECOVERY_S, -inf

    @property
    def is_short_of_cpu(self) -> bool:
        return self._clock.monotonic() - self._short_of_cpu_since_s >= SHORT_OF_CPU_S

    def is_log_busy(self) -> bool:
        """Return whether any member has a backlog, so that a slow log is busy and not cut off."""
        paces = self._heartbeats.paces(PACE_KEPT_S).values()
        return self._heartbeats.pace.has_backlog or any(pace.has_backlog for pace in paces)

    def busy_delay_s(self) -> float:
        """Return the longest recent delay of this member's replica if the log is busy, or else 0."""
        return max(self._peak.delay_s, self._probe.delay_s) if self.is_log_busy() else 0.0

    def on_opening(self) -> None:
        """Note that a new session is being requested, which revokes the unstarted claims of the last one."""
        self._may_hold_claims = not self.refuses_claims

    def may_renew(self) -> bool:
        """Return False if the session should expire. Only that frees the claims that this member has yet to see.

        A good check does not undo the decision. The measurements of a slow member vary, and it would keep its claims.
        """
        is_stuck = self.is_behind and self._samples[-1].delay_s >= STUCK_S
        return not (is_stuck or (self.refuses_claims and self._may_hold_claims))

    async def run(self) -> None:
        while True:
            sleep_s = until_next(CHECK_EVERY_S)
            due_s = self._clock.monotonic() + sleep_s
            await asyncio.sleep(sleep_s)
            self._check(late_s=self._clock.monotonic() - due_s)
            if self.is_behind and self._log.status.role is Role.LEADER:
                with suppress(LogError):
                    await self._log.transfer_leadership(timeout_s=0.0)  # The next check tries again.

    def _check(self, late_s: float) -> None:
        now_s, scale = self._clock.monotonic(), self._config.timeout_scale
        sample = self._sample(now_s, late_s)
        self._samples.append(sample)
        self._short_of_cpu_since_s = (
            min(self._short_of_cpu_since_s, now_s) if sample.cpu_share >= STARVED_SHARE else inf
        )
        peak = self._peak = _Sample(*map(max, zip(*self._samples, strict=True)))
        commit_s = self._log.status.slow_disks.get(self._config.node, 0.0)
        paces = self._heartbeats.paces(PACE_KEPT_S + late_s)
        starved_s = self._starved_s(now_s, late_s, sample.cpu_share, paces) / scale
        delayed_s = sample.delay_s / scale if self._is_outpaced(sample, commit_s, paces) else 0.0
        if max(starved_s, delayed_s) >= SLOW_S:
            self._slow_at_s.append(now_s)
        # A process that is stopped again and again would take too long to make SLOW_CHECKS checks.
        is_late_again, self._late_s = min(late_s, self._late_s) >= CHECK_EVERY_S, late_s
        persists = is_late_again or now_s - self._slow_at_s[0] <= SLOW_CHECKS_WITHIN_S
        self.is_behind = starved_s >= BEHIND_S or (delayed_s >= BEHIND_S and persists)
        if self.is_behind:
            self._give_up_work(now_s, _cause_of(peak, commit_s, self._link_round_trip_s()))
        elif self.cause is not None:
            self._recover(now_s)
        # A replica needs one commit to store an entry and one to apply it, even if its last checks were lucky.
        pace_s = inf if self._probe.stale_s == inf else max(peak.delay_s, peak.backlog_s, 2 * commit_s)
        self._heartbeats.pace = Pace(
            delay_s=pace_s,
            cpu_share=sample.cpu_share,
            round_trip_s=peak.round_trip_s,
            is_lagging=self.cause is not None,
            has_backlog=peak.backlog_s >= 0,
        )

    def _sample(self, now_s: float, late_s: float) -> _Sample:
        return _Sample(
            delay_s=self._probe.delay_s,
            cpu_share=self._cpu_share(now_s),
            response_s=late_s + self._heartbeats.echo_s,
            round_trip_s=self._heartbeats.round_trip_s,
            backlog_s=self._log.load.lag_s if self._log.status.has_backlog else -inf,
        )

    def _link_round_trip_s(self) -> float:
        """Return the kernel's round trip to the nearest member that is connected. A slow peer does not raise it."""
        status = self._log.status
        trips_s = (link.round_trip_s for peer, link in status.links.items() if peer in status.members)
        return min(filter(None, trips_s), default=0.0)

    def _cpu_share(self, now_s: float) -> float:
        """Return the largest part of the last few seconds that a process of this node spent waiting for a CPU."""
        self._waits.append((now_s, waits := self._cpu_waits()))
        while len(self._waits) > 2 and now_s - self._waits[1][0] >= SHARE_WINDOW_S:
            self._waits.popleft()
        then_s, earlier = self._waits[0]
        waited_s = max(map(float.__sub__, waits, earlier, strict=False), default=0.0)
        return min(waited_s / max(now_s - then_s, CHECK_EVERY_S), 1.0)

    def _starved_s(self, now_s: float, late_s: float, share: float, paces: Mapping[str, Pace]) -> float:
        """Return for how long this member has been starved of CPU time while a majority has not."""
        share_min = RELIEVED_SHARE if self.cause == "cpu" else STARVED_SHARE
        is_starved = share >= share_min and self._majority(paces, lambda pace: pace.cpu_share * FASTER_BY <= share)
        # The checks of a starved node process are seconds late, which is part of that time.
        self._starved_since_s = min(self._starved_since_s, now_s - late_s) if is_starved else inf
        return max(now_s - self._starved_since_s, 0.0)

    def _is_outpaced(self, sample: _Sample, commit_s: float, paces: Mapping[str, Pace]) -> bool:
        delay_s, overloaded_s = sample.delay_s, TARGET_LAG_S * self._config.timeout_scale
        # While the majority works at its limit, a member that is only slightly slower falls further and further behind.
        fault_s = delay_s if delay_s >= STUCK_S else min(commit_s, delay_s)

        def is_faster(pace: Pace) -> bool:
            return pace.delay_s * FASTER_BY <= (delay_s if pace.delay_s < overloaded_s else fault_s)

        trip_s = sample.round_trip_s - self._peak.response_s  # A busy event loop reads the votes late.
        return delay_s >= SLOW_S and (
            self._majority(paces, is_faster)
            # A leader's congested link delays every replica alike.
            or (trip_s >= CONGESTED_S and self._majority(paces, lambda pace: pace.round_trip_s * FASTER_BY <= trip_s))
        )

    def _majority(self, paces: Mapping[str, Pace], is_faster: Callable[[Pace], bool]) -> bool:
        members = self._log.status.members
        others = [paces[node] for node in members if node in paces and node != self._config.node]
        # A member that has never been current, such as one with an empty disk, is idle and could take no work.
        return sum(pace.delay_s < inf and is_faster(pace) for pace in others) > len(members) // 2

    def _give_up_work(self, now_s: float, cause: Cause) -> None:
        if self.cause is None:
            is_relapse = now_s - self._recovered_at_s < RELAPSE_S
            self._recovery_s = min(2 * self._recovery_s, RECOVERY_S_MAX) if is_relapse else RECOVERY_S
            logger.warning("this node lags behind the majority (cause: %s); giving up its buckets and claims", cause)
        if self.cause is None or cause != "unknown":  # The evidence of a fault that comes and goes still holds.
            self.cause = cause
        self.refuses_claims = True

    def _recover(self, now_s: float) -> None:
        kept_up_s = now_s - self._slow_at_s[-1]
        if kept_up_s >= self._recovery_s:
            self.cause, self._recovered_at_s = None, now_s
            logger.info("this node has kept up with the majority for %g s; taking work again", self._recovery_s)
        if self.refuses_claims and (self.cause is None or (kept_up_s >= SLOW_S and self._is_needed())):
            self.refuses_claims, self._may_hold_claims = False, True

    def _is_needed(self) -> bool:
        """Return whether there is work that only this member could take."""
        node, tags = self._config.node, self._config.tags.items()
        with self._reader.read_view() as view:
            if view.renewals().has_node_runs(node) or not any(
                one.is_available for one in view.sessions() if one.node != node
            ):
                return True
            unmet = obstacles_in(view).unmet_requirement
            runs = (run for _, run in islice(view.needs_waiting(), NEEDS_READ_MAX) if run.run_on.items() <= tags)
            return any(unmet(run.team, run.run_on, kind_of_lane(run.lane)) for run in runs)


def _cause_of(peak: _Sample, commit_s: float, link_round_trip_s: float) -> Cause:
    """Return the cause for which there is a measurement, the strongest evidence first."""
    if peak.cpu_share >= STARVED_SHARE:
        return "cpu"
    if commit_s >= SLOW_COMMIT_S:
        return "disk"
    if link_round_trip_s >= SLOW_RESPONSE_S:
        return "network"
    # The kernel counts no wait while a signal or a hypervisor stops a process.
    if peak.cpu_share >= RELIEVED_SHARE or peak.response_s >= SLOW_RESPONSE_S:
        return "cpu"
    return "unknown"
