"""Inject the faults of a schedule, and record their outcomes."""

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial

from chaos.checkers.single_faults import CLEAR_S, clear_s, is_clear
from chaos.history.events import Fault, HealthReport
from chaos.live.cluster import RETRY_S, LiveCluster
from chaos.live.nemeses import administration, commands, dependencies, partitions, processes, storage, worker_faults
from chaos.live.plan import KINDS, FaultFailed, PlannedFault

CONCURRENT_MAX = 2
"""Maximum number of concurrent faults."""
AFTERMATH_S = 15.0
"""Time after a fault during which it explains the failure of another nemesis."""

NEMESES: dict[str, Callable[[LiveCluster, PlannedFault, random.Random], AbstractAsyncContextManager[str]]] = {
    "kill": processes.kill,
    "pause": processes.pause,
    "kill-supervisor": commands.kill_supervisor,
    "partition": partitions.partition,
    "one-way": partitions.one_way,
    "isolate-leader": partitions.isolate_leader,
    "majority-ring": partitions.majority_ring,
    "flap": partitions.flap,
    "packet-loss": partitions.packet_loss,
    "reset": partitions.reset,
    "no-egress": partitions.no_egress,
    "disk-full": storage.disk_full,
    "power-cut": storage.power_cut,
    "slow-disks": storage.slow_disks,
    "slow-member": partial(storage.slow_member, 3.0),
    "hung-disk": partial(storage.slow_member, 3600.0),
    "starve-node": processes.starve,
    "starve-raft": processes.starve,
    "clock": processes.clock,
    "clock-step": processes.clock_step,
    "restart": processes.restart,
    "rolling": processes.rolling,
    "absent-tagged": processes.absent_tagged,
    "upgrade": processes.upgrade,
    "transfer": administration.transfer,
    "wipe": storage.wipe,
    "corrupt": storage.corrupt,
    "stale-disk": storage.stale_disk,
    "members": administration.members,
    "long-restart": commands.long_restart,
    "long-outage": commands.long_outage,
    "lose-majority": storage.lose_majority,
    "defrag": storage.defrag,
    "rotate-secret": administration.rotate_secret,
    "readdress": partitions.readdress,
    "pause-cluster": administration.pause_cluster,
    "kill-worker": worker_faults.kill_worker,
    "pause-worker": worker_faults.pause_worker,
    "partition-worker": worker_faults.partition_worker,
    "kill-gateway": worker_faults.kill_gateway,
    "revoke-token": worker_faults.revoke_token,
    "block-log": dependencies.block_log,
    "dns-down": dependencies.dns_down,
    "freeze-raft": dependencies.freeze_raft,
    "s3-down": dependencies.s3_down,
}


class Nemeses:
    """Runs a fault schedule. Each fault has its own random generator, seeded from the seed and the fault's number."""

    def __init__(self, cluster: LiveCluster, schedule: Iterable[PlannedFault], seed: int) -> None:
        self.injected: list[Fault] = []
        self.outcomes = Counter[str]()
        """The number of faults by kind. Those that failed or were interrupted are counted separately."""
        self._cluster = cluster
        self._schedule = list(schedule)
        self._seed = seed
        self._active: dict[asyncio.Task[None], str] = {}

    async def run(self, until_s: float) -> None:
        """Inject the scheduled faults until run time `until_s`, then heal those still active."""
        start_s = self._cluster.now()
        try:
            async with asyncio.timeout(until_s - start_s):
                for planned in self._schedule:
                    await asyncio.sleep(start_s + planned.at_s - self._cluster.now())
                    if planned is self._schedule[0]:
                        self._cluster.sample()  # The baseline for leaks. Earlier samples may precede the workload.
                    await self._start_fault(planned)
                await asyncio.sleep(until_s)
        except TimeoutError:
            pass
        finally:
            await self._heal()

    async def run_one_by_one(self, reports: Sequence[HealthReport]) -> None:
        """Inject each fault once the observer's growing list of `reports` shows a healthy cluster."""
        await self._wait_clear(reports, CLEAR_S)
        for planned in self._schedule:
            await self._inject(planned, is_single=True)
            await self._wait_clear(reports, clear_s(self.injected))

    async def _wait_clear(self, reports: Sequence[HealthReport], timeout_s: float) -> None:
        cluster, from_s = self._cluster, self._cluster.now()
        while cluster.now() < from_s + timeout_s:
            if reports and reports[-1].at_s >= from_s and is_clear(reports[-1], cluster.nodes, cluster.disks):
                return
            await asyncio.sleep(RETRY_S)

    async def _start_fault(self, planned: PlannedFault) -> None:
        kind = KINDS[planned.kind]
        allowed = 0 if kind.exclusive else CONCURRENT_MAX - 1
        while len(self._active) > allowed or (kind.serial and planned.kind in self._active.values()):
            await asyncio.wait(self._active, return_when=asyncio.FIRST_COMPLETED)
        if kind.exclusive:
            await self._inject(planned)
            return
        task = asyncio.create_task(self._inject(planned))
        self._active[task] = planned.kind
        task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        del self._active[task]
        if not task.cancelled() and task.exception() is not None:
            self._cluster.failed(task.exception())

    async def _heal(self) -> None:
        for task in tuple(self._active):
            task.cancel()
        await asyncio.gather(*self._active, return_exceptions=True)

    async def _inject(self, planned: PlannedFault, *, is_single: bool = False) -> None:
        rng = random.Random(f"{self._seed} {planned.number}")
        from_s, healing_s = self._cluster.now(), None
        what, outcome = "interrupted by the end of the run", f"{planned.kind} interrupted"
        try:
            async with NEMESES[planned.kind](self._cluster, planned, rng) as what:
                outcome = planned.kind
                self._cluster.progress(f"{from_s:7.1f} s  {planned.kind} {what}")
                await asyncio.sleep(planned.lasts_s)
                healing_s = self._cluster.now()
        except FaultFailed as error:
            what, outcome = f"failed: {error}", f"{planned.kind} failed"
            self._cluster.progress(f"{from_s:7.1f} s  {planned.kind} {what}")
            if not self._was_disturbed(planned.kind, from_s):
                self._cluster.errors.append(f"{planned.kind} at {from_s:.1f} s, with no other fault, {what}")
        finally:
            self.outcomes[outcome] += 1
            node = what.split()[0]
            self.injected.append(
                Fault(
                    at_s=from_s,
                    description=f"{planned.kind} {what}",
                    node=node if node in self._cluster.processes else None,
                    until_s=self._cluster.now(),
                    is_single=is_single,
                    healing_s=healing_s,
                )
            )

    def _was_disturbed(self, kind: str, from_s: float) -> bool:
        """Return whether another fault overlapped the current one, or one of another kind has just ended."""
        recent_s = min(from_s, self._cluster.now() - AFTERMATH_S)
        return any(task is not asyncio.current_task() for task in self._active) or any(
            (fault.until_s or 0.0) > (from_s if fault.kind == kind else recent_s) for fault in self.injected
        )
