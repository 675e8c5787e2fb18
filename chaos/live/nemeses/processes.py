"""Nemeses that kill, pause, restart and upgrade the members' processes, or change their clocks."""

import asyncio
import random
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager

from chaos.live import cpu
from chaos.live.cluster import READY_S, LiveCluster
from chaos.live.nemeses.base import EXIT_EXPECTED_S, names_of, paused, require_ready, victims_of
from chaos.live.node import LiveNode
from chaos.live.plan import FaultFailed, PlannedFault

STEP_NOTICED_S = 2.0
"""Time for libfaketime to apply an offset, and for a member that has just started to learn the cluster time."""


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
        yield f"{names_of(victims)} {planned.part}"
    finally:
        for node in victims:
            node.up()


@asynccontextmanager
async def absent_tagged(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Stop the only node that can run the pinned jobs: with SIGKILL, or SIGTERM if the fault's `variant` is set."""
    node = cluster.nodes[cluster.pinned_node]
    node.wanted.clear()
    cluster.expect_exit(node.name, planned.lasts_s + READY_S)
    node.terminate() if planned.variant else node.kill()
    try:
        yield f"{node.name} {planned.lasts_s:.1f} s"
    finally:
        node.up()


@asynccontextmanager
async def pause(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Send SIGSTOP, and SIGCONT when the fault ends."""
    victims = victims_of(cluster, planned, rng)
    with paused(*victims, part=planned.part):
        yield f"{names_of(victims)} {planned.part} {planned.lasts_s:.1f} s"


@asynccontextmanager
async def starve(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Leave a member's node process or Raft process, as the fault's kind says, a hundredth of a core."""
    await require_ready(cluster)
    [node] = victims_of(cluster, planned, rng)[:1]
    if (pid := node.pid if planned.kind == "starve-node" else node.log_pid()) is None:
        raise FaultFailed(f"{node.name} was not running")
    with cpu.limited(pid, 0.01):
        yield f"{node.name} {planned.lasts_s:.1f} s"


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
    yield f"{names_of(victims)}{' killed while draining' if planned.variant else ''}"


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
    yield f"{names_of(upgraded) or 'no node'} on the next build"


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
async def clock(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Offset the wall clocks of at most a minority."""
    free = (len(cluster.nodes) - 1) // 2 - len(cluster.clock_offsets)
    candidates = [node for node in victims_of(cluster, planned, rng) if node.name not in cluster.clock_offsets]
    victims = candidates[: max(free, 0)]
    for node in victims:
        cluster.set_clock(node.name, planned.amount)
    try:
        yield f"{names_of(victims) or 'no node'} {planned.amount:+g} s"
    finally:
        for node in victims:
            cluster.set_clock(node.name, 0.0)


@asynccontextmanager
async def clock_step(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Step the wall clocks of all processes, or of a majority of the members. With `variant`, also kill the leader."""
    await require_ready(cluster)
    await asyncio.sleep(STEP_NOTICED_S)
    majority = rng.sample(list(cluster.nodes), len(cluster.nodes) // 2 + 1)
    names = majority if planned.role == "minority" else list(cluster.processes)
    try:
        for name in names:
            cluster.set_clock(name, planned.amount)
        await asyncio.sleep(STEP_NOTICED_S)
        killed = cluster.leader if planned.variant and len(cluster.nodes) > 1 else None
        if killed is not None:
            cluster.expect_exit(killed, EXIT_EXPECTED_S)
            cluster.nodes[killed].kill()
        yield f"{'+'.join(names)} {planned.amount:+g} s{f', {killed} killed' if killed else ''}"
    finally:
        for name in names:
            cluster.set_clock(name, 0.0)
        await asyncio.sleep(STEP_NOTICED_S)  # The next fault may restart all members.
