"""The steps and time limits that several nemeses share."""

import asyncio
import random
from collections.abc import AsyncIterator, Coroutine, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any

from chaos.live.cluster import READY_S, LiveCluster
from chaos.live.node import LiveNode
from chaos.live.plan import FaultFailed, Part, PlannedFault

REJOIN_S = 60.0
"""Time allowed for a node to catch up after it has lost its data or its membership."""
EXIT_EXPECTED_S = 5.0
"""Time after a kill or a full disk during which a node's exit is expected."""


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


def names_of(nodes: Iterable[LiveNode]) -> str:
    return "+".join(node.name for node in nodes)


async def require_ready(cluster: LiveCluster, timeout_s: float = READY_S) -> None:
    """Wait until all nodes are ready. Raises FaultFailed."""
    if not await cluster.wait_ready(timeout_s):
        raise FaultFailed("not all nodes were ready")


@asynccontextmanager
async def kept_down(*nodes: LiveNode) -> AsyncIterator[None]:
    """Kill the nodes, wait for them to exit, and restart them after the block."""
    try:
        for node in nodes:
            node.wanted.clear()
            node.kill()
        await asyncio.gather(*(node.wait_down() for node in nodes))
        yield
    finally:
        for node in nodes:
            node.up()


@contextmanager
def paused(*nodes: LiveNode, part: Part = "both") -> Iterator[None]:
    """Send SIGSTOP to the nodes, and SIGCONT after the block."""
    for node in nodes:
        node.pause(part)
    try:
        yield
    finally:
        for node in nodes:
            node.resume()


@asynccontextmanager
async def in_background(work: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    """Run `work` during the block, and then cancel it."""
    task = asyncio.create_task(work)
    try:
        yield
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


async def uninterrupted[T](work: Coroutine[Any, Any, T]) -> T:
    """Finish `work` even if the run ends meanwhile, because half of it would leave no working cluster to check."""
    task = asyncio.create_task(work)
    try:
        return await asyncio.shield(task)
    finally:
        await task
