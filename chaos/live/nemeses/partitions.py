"""Nemeses that cut the links between members or to the targets, or change a member's address."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

from chaos.live.cluster import RAFT_PORT, RETRY_S, SINK, LiveCluster
from chaos.live.nemeses.base import REJOIN_S, in_background, require_ready, victims_of
from chaos.live.network import Cut, both_ways, ring_cuts
from chaos.live.plan import PlannedFault

LOST_SHARE = 0.2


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
    async with cluster.network.cut(both_ways(left, right)):
        yield f"{'+'.join(left)} | {'+'.join(right)} {planned.lasts_s:.1f} s"


@asynccontextmanager
async def isolate_leader(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Cut off the leader."""
    leader = cluster.leader or rng.choice(list(cluster.nodes))
    left, right = _split(cluster, rng, leader)
    async with cluster.network.cut(both_ways(left, right)):
        yield f"{leader} {planned.lasts_s:.1f} s"


@asynccontextmanager
async def one_way(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Drop a node's outbound traffic, or its inbound traffic if the fault's `variant` is set."""
    [node] = victims_of(cluster, planned, rng)[:1]
    far = [name for name in cluster.nodes if name != node.name]
    rng.shuffle(far)
    far = far if planned.part == "both" else far[:1]
    inbound = planned.variant
    at = rng.choice(("source", "target"))
    pairs = [(name, node.name) if inbound else (node.name, name) for name in far]
    cuts = [Cut(source=source, target=target, at="source" if at == "source" else "target") for source, target in pairs]
    way = "<-" if inbound else "->"
    async with cluster.network.cut(cuts):
        yield f"{node.name} {way} {'+'.join(far)} {planned.lasts_s:.1f} s"


@asynccontextmanager
async def majority_ring(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Partition the nodes so that each sees a different majority."""
    order = list(cluster.nodes)
    rng.shuffle(order)
    async with cluster.network.cut(cuts := ring_cuts(order)):
        yield f"{'+'.join(sorted({cut.source for cut in cuts}))} in {'-'.join(order)} {planned.lasts_s:.1f} s"


@asynccontextmanager
async def flap(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Cut off and reconnect a node repeatedly."""
    [node] = victims_of(cluster, planned, rng)[:1]
    left, right = _split(cluster, rng, node.name)
    async with in_background(_flapping(cluster, both_ways(left, right), planned.amount)):
        yield f"{node.name} every {planned.amount:g} s for {planned.lasts_s:.1f} s"


async def _flapping(cluster: LiveCluster, cuts: list[Cut], period_s: float) -> None:
    while True:
        async with cluster.network.cut(cuts):
            await asyncio.sleep(period_s)
        await asyncio.sleep(period_s)


@asynccontextmanager
async def packet_loss(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Drop some of the packets between a node and the other members."""
    [node] = victims_of(cluster, planned, rng)[:1]
    # A sender's kernel would know of a packet that its own firewall drops, and would not count it as sent.
    cuts = [replace(cut, at="target", share=LOST_SHARE) for cut in both_ways(*_split(cluster, rng, node.name))]
    async with cluster.network.cut(cuts):
        yield f"{node.name} {LOST_SHARE:.0%} for {planned.lasts_s:.1f} s"


@asynccontextmanager
async def reset(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Reject traffic to a node with TCP resets."""
    [node] = victims_of(cluster, planned, rng)[:1]
    cuts = [Cut(source=name, target=node.name, at="target", how="reset") for name in cluster.nodes if name != node.name]
    async with cluster.network.cut(cuts):
        yield f"{node.name} {planned.lasts_s:.1f} s"


@asynccontextmanager
async def no_egress(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Refuse a follower's or a worker's new connections to the targets, or drop them if `variant` is set.

    The leader is spared, because only it sends notifications, and their retries would outlast the run.
    """
    name = rng.choice([name for name in cluster.processes if name != cluster.leader])
    cut = Cut(source=name, target=SINK, how="drop" if planned.variant else "reset", only_new=True)
    async with cluster.network.cut([cut]):
        yield f"{name} ({cut.how}) {planned.lasts_s:.1f} s"


@asynccontextmanager
async def readdress(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Change the address behind a node's name. It gets new log entries only if its peers resolve the name again."""
    [node] = victims_of(cluster, planned, rng)[:1]
    await require_ready(cluster)
    async with cluster.network.moved(node.name, RAFT_PORT) as address:
        await _wait_reached(cluster, node.name)
        yield f"{node.name} to {address}"
    await _wait_reached(cluster, node.name)


async def _wait_reached(cluster: LiveCluster, name: str) -> None:
    await asyncio.sleep(RETRY_S)  # Let the node apply the entries that it received before it moved.
    if not await cluster.wait_applied(name, cluster.applied_max() + 1, REJOIN_S):
        cluster.errors.append(f"{name} was not reached at its new address within {REJOIN_S:g} s")
