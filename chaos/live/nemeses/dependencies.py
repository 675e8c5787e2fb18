"""Nemeses that hang what a member depends on: the reader of its log, DNS, its Raft process and S3."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import permutations

from chaos.live.cluster import LiveCluster
from chaos.live.nemeses.base import paused, require_ready, victims_of
from chaos.live.network import Cut
from chaos.live.plan import PlannedFault

NETWORK_DROP_S = 5.0
"""Long enough for the members' connections to time out."""
FROZEN_EXIT_S = 35.0
"""Time allowed for a node to exit after its Raft process has frozen."""


@asynccontextmanager
async def block_log(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Stop reading a member's standard error."""
    [node] = victims_of(cluster, planned, rng)[:1]
    with cluster.services.log_blocked(node.place):
        await require_ready(cluster)
        yield f"{node.name} {planned.lasts_s:.1f} s"


@asynccontextmanager
async def dns_down(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Make every lookup fail, and drop the members' connections. They must reconnect without DNS."""
    await require_ready(cluster)
    cuts = [Cut(source=source, target=target) for source, target in permutations(cluster.nodes, 2)]
    with cluster.network.without_names():
        async with cluster.network.cut(cuts):
            await asyncio.sleep(NETWORK_DROP_S)
        await require_ready(cluster)
        yield f"{'+'.join(cluster.nodes)} {planned.lasts_s:.1f} s"


@asynccontextmanager
async def freeze_raft(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Stop a member's Raft process for good. The fault ends when the node exits, which it must do by itself."""
    await require_ready(cluster)
    [node] = victims_of(cluster, planned, rng)[:1]
    pid, until_s = node.pid, cluster.now() + FROZEN_EXIT_S
    cluster.expect_exit(node.name, FROZEN_EXIT_S)
    with paused(node, part="log"):
        yield node.name
        if node.pid == pid and not await node.wait_down(until_s - cluster.now()):
            cluster.errors.append(f"{node.name} was still running {FROZEN_EXIT_S:g} s after its Raft process froze")


@asynccontextmanager
async def s3_down(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Freeze the server that stores the run logs."""
    with cluster.services.s3_frozen():
        yield f"{'+'.join(cluster.nodes)} {planned.lasts_s:.1f} s"
