"""The nemeses of a live run.

Each is an async context manager that injects its fault on entry, yields a description, and heals the fault on exit.
It raises FaultFailed if its action does not succeed.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import shutil
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Literal

from chaos.history.events import Fault, Operation
from chaos.live.damage import flip_bits, truncate
from chaos.live.disasters import defrag, lose_majority, uninterrupted
from chaos.live.long_jobs import long_outage, long_restart
from chaos.live.network import Cut, both_ways, ring_cuts
from chaos.live.node import LiveNode
from chaos.live.plan import EXCLUSIVE, SERIAL, FaultFailed, PlannedFault
from chaos.live.rotation import rotate_secret
from chaos.live.supervisor import kill_supervisor
from chaos.live.workers import kill_gateway, kill_worker, partition_worker, pause_worker, revoke_token
from chaos.workload.requests import NodeUnreachable
from node.interface.errors import HoraeError

if TYPE_CHECKING:
    from chaos.live.cluster import LiveCluster

CONCURRENT_MAX = 2
"""Maximum number of concurrent faults."""
READY_S = 30.0
"""Time allowed for a node to become ready in a healthy cluster."""
REJOIN_S = 60.0
RETRY_S = 0.5
EXIT_EXPECTED_S = 5.0
"""Time after a kill or a full disk during which a node's exit is expected."""
AFTERMATH_S = 15.0
"""Time after a fault during which it explains the failure of another nemesis."""
TRANSFER_FAILURES_MAX = 2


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
                    await self._start_fault(planned)
                await asyncio.sleep(until_s)
        except TimeoutError:
            pass
        finally:
            await self._heal()

    async def _start_fault(self, planned: PlannedFault) -> None:
        allowed = 0 if planned.kind in EXCLUSIVE else CONCURRENT_MAX - 1
        while len(self._active) > allowed or (planned.kind in SERIAL and planned.kind in self._active.values()):
            await asyncio.wait(self._active, return_when=asyncio.FIRST_COMPLETED)
        if planned.kind in EXCLUSIVE:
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

    async def _inject(self, planned: PlannedFault) -> None:
        rng = random.Random(f"{self._seed} {planned.number}")
        from_s = self._cluster.now()
        what, outcome = "interrupted by the end of the run", f"{planned.kind} interrupted"
        try:
            async with NEMESES[planned.kind](self._cluster, planned, rng) as what:
                outcome = planned.kind
                self._cluster.progress(f"{from_s:7.1f} s  {planned.kind} {what}")
                await asyncio.sleep(planned.lasts_s)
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
                )
            )

    def _was_disturbed(self, kind: str, from_s: float) -> bool:
        """Return whether another fault overlapped the current one, or one of another kind has just ended."""
        recent_s = min(from_s, self._cluster.now() - AFTERMATH_S)
        return any(task is not asyncio.current_task() for task in self._active) or any(
            (fault.until_s or 0.0) > (from_s if fault.kind == kind else recent_s) for fault in self.injected
        )


def victims_of(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> list[LiveNode]:
    """Resolve a fault's role ("leader", "minority", ...) to nodes."""
    nodes = list(cluster.nodes.values())
    if planned.role == "all":
        return nodes
    if planned.role == "minority":
        return rng.sample(nodes, (len(nodes) - 1) // 2)
    leader = cluster.leader
    if planned.role == "leader" and leader is not None:
        return [cluster.nodes[leader]]
    return [rng.choice(nodes)]


def _names(nodes: Iterable[LiveNode]) -> str:
    return "+".join(node.name for node in nodes)


@asynccontextmanager
async def kill(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Send SIGKILL. The supervisor restarts the node immediately or when the fault ends."""
    victims = victims_of(cluster, planned, rng)
    for node in victims:
        if planned.lasts_s > 0:
            node.wanted.clear()
        cluster.expect_exit(node.name, EXIT_EXPECTED_S)
        node.kill(planned.part)
    try:
        yield f"{_names(victims)} {planned.part}"
    finally:
        for node in victims:
            node.up()


@asynccontextmanager
async def pause(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Send SIGSTOP, and SIGCONT when the fault ends."""
    victims = victims_of(cluster, planned, rng)
    for node in victims:
        node.pause(planned.part)
    try:
        yield f"{_names(victims)} {planned.part} {planned.lasts_s:.1f} s"
    finally:
        for node in victims:
            node.resume()


@asynccontextmanager
async def restart(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Send SIGTERM. If the fault's `variant` is set, also send SIGKILL while the node drains."""
    victims = victims_of(cluster, planned, rng)
    for node in victims:
        node.terminate()
    if planned.variant:
        await asyncio.sleep(rng.uniform(0.05, 2.0))
        for node in victims:
            node.kill()
    yield f"{_names(victims)}{' killed while draining' if planned.variant else ''}"


@asynccontextmanager
async def rolling(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Restart each node after the previous one is ready."""
    order = rng.sample(list(cluster.nodes.values()), len(cluster.nodes))
    await _restart_in_turn(cluster, [(node, node.build) for node in order])
    yield ">".join(node.name for node in order)


@asynccontextmanager
async def upgrade(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Upgrade some nodes to the next build and roll the others back. They stay mixed during the faults that follow.

    One node keeps this build, unless the fault's role is "all". Then the cluster version must rise. No node can be
    rolled back after that, so later upgrades are only rolling restarts.
    """
    nodes, build = list(cluster.nodes.values()), cluster.next_build
    # Workers go first and are not rolled back, because one on this build would delay the new cluster version.
    await _restart_in_turn(cluster, [(worker, build) for worker in cluster.workers.values() if not worker.build])
    if planned.role == "all" or all(node.build for node in nodes):
        await _restart_in_turn(cluster, [(node, build) for node in rng.sample(nodes, len(nodes))])
        if not await cluster.wait_newest_version(READY_S):
            cluster.errors.append(f"the cluster version had not risen {READY_S:g} s after all nodes were upgraded")
        yield "all nodes on the next build"
        return
    upgraded = rng.sample(nodes[1:], rng.randint(1, len(nodes) - 1)) if len(nodes) > 1 else []
    changes = [(node, build if node in upgraded else {}) for node in nodes]
    await _restart_in_turn(cluster, [(node, wanted) for node, wanted in changes if node.build != wanted])
    yield f"{_names(upgraded) or 'no node'} on the next build"


async def _restart_in_turn(cluster: LiveCluster, builds: Iterable[tuple[LiveNode, Mapping[str, str]]]) -> None:
    for node, build in builds:
        await cluster.wait_ready(READY_S)
        node.build = build
        node.terminate()
        if not await node.wait_down():
            cluster.errors.append(f"{node.name} did not exit in time during a rolling restart")
            node.kill()
    if not await cluster.wait_ready(READY_S):
        cluster.errors.append(f"not all nodes were ready {READY_S:g} s after a rolling restart")


@asynccontextmanager
async def wipe(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Wipe a node's disk and restart it under the same ID.

    No other fault starts until it has caught up, because the cluster lacks a vote and a replica until then.
    """
    node = rng.choice(list(cluster.nodes.values()))
    if not await cluster.wait_ready(READY_S):
        raise FaultFailed("not all nodes were ready")
    target = cluster.applied_max()
    node.wanted.clear()
    node.kill()
    await node.wait_down()
    try:
        cluster.wipe(node.name)
    finally:
        node.up()
    caught_up = await cluster.wait_applied(node.name, target, REJOIN_S) and await cluster.wait_ready(READY_S)
    if not caught_up:
        cluster.errors.append(f"{node.name} was wiped and had not reached index {target} after {REJOIN_S:g} s")
    elif not await cluster.wait_archive(node.name, REJOIN_S):
        cluster.errors.append(f"{node.name} was wiped and had not fetched the history files after {REJOIN_S:g} s")
    yield f"{node.name}"


@asynccontextmanager
async def corrupt(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Flip bits in a running node's data file, or truncate it, until the node notices. It must then rebuild itself."""
    [node] = victims_of(cluster, planned, rng)[:1]
    if not await cluster.wait_ready(READY_S):
        raise FaultFailed("not all nodes were ready")
    data, target, rounds = node.place.data_dir / "db" / "data.mdb", cluster.applied_max(), 0
    inode = data.stat().st_ino
    cluster.replica(node.name).wait_for_rebuild()

    def is_unnoticed() -> bool:
        return not (node.place.data_dir / "damaged").exists() and data.exists() and data.stat().st_ino == inode

    try:
        while is_unnoticed():
            (truncate if planned.variant else flip_bits)(data, rng)
            rounds += 1
            await asyncio.sleep(RETRY_S)
    finally:
        if is_unnoticed():  # The run is ending, and the harness cannot read a file that may be damaged.
            os.truncate(data, 0)
    await _wait_rebuilt(cluster, node, target)
    yield f"{node.name} {'truncated' if planned.variant else 'bits flipped'} {rounds} times"


@asynccontextmanager
async def stale_disk(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Put back a copy of a node's database from a few seconds ago. The node must notice and rebuild itself."""
    [node] = victims_of(cluster, planned, rng)[:1]
    if not await cluster.wait_ready(READY_S):
        raise FaultFailed("not all nodes were ready")
    database, copy = node.place.data_dir / "db", cluster.root / f"stale-{planned.number}"
    node.pause()
    try:
        shutil.copytree(database, copy)
    finally:
        node.resume()
    await asyncio.sleep(rng.uniform(1.0, 3.0))
    await cluster.wait_applied(node.name, cluster.applied_max() + 1, READY_S)
    target = cluster.applied_max()
    node.wanted.clear()
    node.kill()
    try:
        await node.wait_down()
        cluster.replica(node.name).close()
        shutil.rmtree(database)
        shutil.move(copy, database)
        cluster.replica(node.name).wait_for_rebuild()
    finally:
        node.up()
    await _wait_rebuilt(cluster, node, target)
    yield node.name


async def _wait_rebuilt(cluster: LiveCluster, node: LiveNode, index: int) -> None:
    if not (await cluster.wait_applied(node.name, index, REJOIN_S) and await cluster.wait_ready(READY_S)):
        cluster.errors.append(f"{node.name} had not rebuilt its database {REJOIN_S:g} s after it was damaged")


@asynccontextmanager
async def disk_full(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Fill the disks of the victims."""
    victims = victims_of(cluster, planned, rng)
    for node in victims:
        cluster.expect_exit(node.name, planned.lasts_s + EXIT_EXPECTED_S)
        cluster.disks[node.name].fill()
    try:
        yield f"{_names(victims)} {planned.lasts_s:.1f} s"
    finally:
        for node in victims:
            cluster.disks[node.name].free()


@asynccontextmanager
async def clock(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Offset the wall clocks of at most a minority, because the cluster follows the majority's time."""
    free = (len(cluster.nodes) - 1) // 2 - len(cluster.clock_offsets)
    candidates = [node for node in victims_of(cluster, planned, rng) if node.name not in cluster.clock_offsets]
    victims = candidates[: max(free, 0)]
    for node in victims:
        cluster.set_clock(node.name, planned.amount)
    try:
        yield f"{_names(victims) or 'no node'} {planned.amount:+g} s"
    finally:
        for node in victims:
            cluster.set_clock(node.name, 0.0)


@asynccontextmanager
async def _cut(cluster: LiveCluster, cuts: list[Cut], what: str) -> AsyncIterator[str]:
    try:
        await cluster.cut(cuts)
        yield what
    finally:
        await cluster.heal(cuts)


def _split(cluster: LiveCluster, rng: random.Random, alone: str | None = None) -> tuple[list[str], list[str]]:
    """Split the nodes into `alone` and the rest, or into two random halves."""
    names = list(cluster.nodes)
    if alone is not None:
        return [alone], [name for name in names if name != alone]
    rng.shuffle(names)
    return names[: len(names) // 2], names[len(names) // 2 :]


@asynccontextmanager
async def partition(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Cut off one node, or half of the cluster if the fault's `variant` is set."""
    one = None if planned.variant else rng.choice(list(cluster.nodes))
    left, right = _split(cluster, rng, one)
    what = f"{'+'.join(left)} | {'+'.join(right)} {planned.lasts_s:.1f} s"
    async with _cut(cluster, both_ways(left, right), what) as description:
        yield description


@asynccontextmanager
async def isolate_leader(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Cut off the leader."""
    leader = cluster.leader or rng.choice(list(cluster.nodes))
    left, right = _split(cluster, rng, leader)
    async with _cut(cluster, both_ways(left, right), f"{leader} {planned.lasts_s:.1f} s") as description:
        yield description


@asynccontextmanager
async def one_way(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Drop a node's outbound traffic, or its inbound traffic if the fault's `variant` is set."""
    [node] = victims_of(cluster, planned, rng)[:1]
    far = [name for name in cluster.nodes if name != node.name]
    rng.shuffle(far)
    far = far[: rng.choice((1, len(far)))]
    inbound = planned.variant
    at = rng.choice(("source", "target"))
    pairs = [(name, node.name) if inbound else (node.name, name) for name in far]
    cuts = [Cut(source=source, target=target, at="source" if at == "source" else "target") for source, target in pairs]
    way = "<-" if inbound else "->"
    async with _cut(cluster, cuts, f"{node.name} {way} {'+'.join(far)} {planned.lasts_s:.1f} s") as description:
        yield description


@asynccontextmanager
async def majority_ring(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Partition the nodes so that each sees a different majority."""
    order = list(cluster.nodes)
    rng.shuffle(order)
    async with _cut(cluster, ring_cuts(order), f"{'-'.join(order)} {planned.lasts_s:.1f} s") as description:
        yield description


@asynccontextmanager
async def flap(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Cut off and reconnect a node repeatedly."""
    [node] = victims_of(cluster, planned, rng)[:1]
    left, right = _split(cluster, rng, node.name)
    flapping = asyncio.create_task(_flapping(cluster, both_ways(left, right), planned.amount))
    try:
        yield f"{node.name} every {planned.amount:g} s for {planned.lasts_s:.1f} s"
    finally:
        flapping.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await flapping


async def _flapping(cluster: LiveCluster, cuts: list[Cut], period_s: float) -> None:
    while True:
        async with _cut(cluster, cuts, ""):
            await asyncio.sleep(period_s)
        await asyncio.sleep(period_s)


@asynccontextmanager
async def reset(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Reject traffic to a node with TCP resets."""
    [node] = victims_of(cluster, planned, rng)[:1]
    cuts = [Cut(source=name, target=node.name, at="target", how="reset") for name in cluster.nodes if name != node.name]
    async with _cut(cluster, cuts, f"{node.name} {planned.lasts_s:.1f} s") as description:
        yield description


@asynccontextmanager
async def transfer(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Request leadership transfers repeatedly, through random nodes."""
    results: list[bool] = []
    transferring = asyncio.create_task(_transferring(cluster, planned, rng, results))
    try:
        yield f"every {planned.amount:g} s for {planned.lasts_s:.1f} s"
    finally:
        transferring.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await transferring
    if len(results) > TRANSFER_FAILURES_MAX and not any(results):
        raise FaultFailed(f"none of {len(results)} requests succeeded")


async def _transferring(cluster: LiveCluster, planned: PlannedFault, rng: random.Random, results: list[bool]) -> None:
    names = list(cluster.nodes)
    while True:
        via, to = rng.choice(names), rng.choice(names) if planned.variant else None
        results.append(
            await cluster.admin_request(via, "POST", "/v1/cluster:transfer", {} if to is None else {"to": to})
        )
        cluster.transfers += results[-1]
        await asyncio.sleep(planned.amount)


@asynccontextmanager
async def members(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Remove a voter and add it back.

    The fault lasts until the node is back, so no disk is wiped meanwhile. If the run ends first, the cluster is checked
    with its remaining members.
    """
    [node] = victims_of(cluster, planned, rng)[:1]
    upgraded = [other for other in cluster.nodes.values() if other.build]
    if upgraded and node not in upgraded:  # Without it the cluster version could rise, and it could not rejoin.
        node = rng.choice(upgraded)
    names, path = list(cluster.nodes), "/v1/cluster/members"
    removed = await cluster.admin_request(rng.choice(names), "DELETE", f"{path}?node={node.name}")
    if removed:
        yield f"{node.name} removed for {planned.lasts_s:.1f} s"
    until_s = cluster.now() + REJOIN_S
    while not await cluster.admin_request(
        rng.choice(names), "POST", path, {"node": node.name, "raft": node.place.raft}
    ):
        if cluster.now() > until_s:
            cluster.errors.append(f"{node.name} could not be added back as a member within {REJOIN_S:g} s")
            break
        await asyncio.sleep(RETRY_S)
    if not removed:
        raise FaultFailed(f"the removal of {node.name} was not confirmed")


@asynccontextmanager
async def readdress(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Change the address behind a node's name. It gets new log entries only if its peers resolve the name again."""
    [node] = victims_of(cluster, planned, rng)[:1]
    if not await cluster.wait_ready(READY_S):
        raise FaultFailed("not all nodes were ready")
    async with cluster.moved(node.name) as address:
        await _wait_reached(cluster, node.name)
        yield f"{node.name} to {address}"
    await _wait_reached(cluster, node.name)


async def _wait_reached(cluster: LiveCluster, name: str) -> None:
    await asyncio.sleep(RETRY_S)  # Let the node apply the entries that it received before it moved.
    if not await cluster.wait_applied(name, cluster.applied_max() + 1, REJOIN_S):
        cluster.errors.append(f"{name} was not reached at its new address within {REJOIN_S:g} s")


@asynccontextmanager
async def pause_cluster(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Pause all jobs and resume them. If the fault's `variant` is set, kill nodes in between."""
    if not await cluster.wait_ready(READY_S):
        raise FaultFailed("not all nodes were ready")
    try:
        # A cancelled request could still be applied after the resume.
        if not await uninterrupted(_change_pause(cluster, "pause_cluster", rng)):
            raise FaultFailed(f"the pause was not effective within {READY_S:g} s")
        what = f"for {planned.lasts_s:.1f} s"
        if planned.variant:
            async with kill(cluster, replace(planned, lasts_s=0.0), rng) as killed:
                what += f" after killing {killed}"
            await asyncio.sleep(RETRY_S)  # Let the kill take effect.
            await cluster.wait_ready(READY_S)
        yield what
    finally:
        if not await uninterrupted(_change_pause(cluster, "resume_cluster", rng)):
            cluster.errors.append(f"the cluster could not be resumed within {READY_S:g} s")


async def _change_pause(
    cluster: LiveCluster, kind: Literal["pause_cluster", "resume_cluster"], rng: random.Random
) -> bool:
    """Repeat the request through random nodes until it takes effect, and record it. Return False on timeout."""
    invoked_s, path = cluster.now(), f"/v1/cluster:{kind.removesuffix('_cluster')}"
    while cluster.now() < invoked_s + READY_S:
        node, sent_s, is_done = rng.choice(list(cluster.nodes)), cluster.now(), False
        with contextlib.suppress(HoraeError, NodeUnreachable, TimeoutError):
            async with asyncio.timeout(READY_S):
                body, _ = await cluster.http(node).request("POST", path, body={})
            is_done = kind == "resume_cluster" or body["effective"]
        cluster.operations.append(
            Operation(kind=kind, node=node, invoked_s=sent_s, ended_s=cluster.now(), result="ok" if is_done else "info")
        )
        if is_done:
            return True
        await asyncio.sleep(RETRY_S)
    return False


NEMESES: dict[str, Callable[[LiveCluster, PlannedFault, random.Random], AbstractAsyncContextManager[str]]] = {
    "kill": kill,
    "pause": pause,
    "kill-supervisor": kill_supervisor,
    "partition": partition,
    "one-way": one_way,
    "isolate-leader": isolate_leader,
    "majority-ring": majority_ring,
    "flap": flap,
    "reset": reset,
    "disk-full": disk_full,
    "clock": clock,
    "restart": restart,
    "rolling": rolling,
    "upgrade": upgrade,
    "transfer": transfer,
    "wipe": wipe,
    "corrupt": corrupt,
    "stale-disk": stale_disk,
    "members": members,
    "long-restart": long_restart,
    "long-outage": long_outage,
    "lose-majority": lose_majority,
    "defrag": defrag,
    "rotate-secret": rotate_secret,
    "readdress": readdress,
    "pause-cluster": pause_cluster,
    "kill-worker": kill_worker,
    "pause-worker": pause_worker,
    "partition-worker": partition_worker,
    "kill-gateway": kill_gateway,
    "revoke-token": revoke_token,
}
