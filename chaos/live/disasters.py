"""Nemeses that run the offline commands: recovery from one survivor, and defragmentation."""

from __future__ import annotations

import asyncio
import json
import random
import shutil
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any, TypeVar

from chaos.live.node import LiveNode
from chaos.live.plan import FaultFailed, PlannedFault
from node.launcher.process import run_horae

if TYPE_CHECKING:
    from chaos.live.cluster import LiveCluster

T = TypeVar("T")

READY_S = 60.0
RETRY_S = 0.5
INTERRUPT_S_MAX = 1.5
"""Latest time at which a command is killed. It is about the command's duration, so some kills hit its writes."""


class OfflineCommandFailed(Exception):
    """An offline `horae cluster` command failed."""


@asynccontextmanager
async def lose_majority(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Kill every node, destroy all disks but one, recover from it, and add the other members back.

    The survivor is the node with the most up-to-date log. It has every acknowledged write, so no guarantee is relaxed.
    It may lack a history file that only the others had, so their files are salvaged, as the runbook describes.
    """
    if not await cluster.wait_ready(READY_S):
        raise FaultFailed("not all nodes were ready")
    yield f"{await uninterrupted(_recover(cluster))} survived"


async def _recover(cluster: LiveCluster) -> str:
    nodes = list(cluster.nodes.values())
    try:
        await _kill(nodes)
        positions = await asyncio.gather(*(_offline(node, "recover", "--dry-run") for node in nodes))
        survivor = cluster.nodes[max(positions, key=lambda found: (found["last_term"], found["last_index"]))["node"]]
        cluster.poll_logs()
        cluster.replica(survivor.name).record_recovery(cluster.shared, cluster.now())
        lost = [node for node in nodes if node is not survivor]
        for node in lost:
            with suppress(FileNotFoundError):
                shutil.copytree(
                    cluster.archive(node.name).root, cluster.archive(survivor.name).root, dirs_exist_ok=True
                )
            cluster.wipe(node.name)
            node.build = survivor.build  # Alone, the survivor raises the cluster version to that of its build.
        await _offline(survivor, "recover", "--no-pause")
    finally:
        for node in nodes:
            node.up()
    async with asyncio.timeout(READY_S):
        for node in lost:
            member = {"node": node.name, "raft": node.place.raft}
            while not await cluster.admin_request(survivor.name, "POST", "/v1/cluster/members", member):  # noqa: ASYNC110
                await asyncio.sleep(RETRY_S)
    return survivor.name


@asynccontextmanager
async def defrag(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Kill a node, defragment it and restart it. If the fault's `variant` is set, kill the command at a random time."""
    node, kill_after_s = rng.choice(list(cluster.nodes.values())), rng.uniform(0, INTERRUPT_S_MAX)
    if not await cluster.wait_ready(READY_S):
        raise FaultFailed("not all nodes were ready")
    try:
        await _kill([node])
        with suppress(TimeoutError):
            async with asyncio.timeout(kill_after_s if planned.variant else None):
                await _offline(node, "defrag")
    finally:
        node.up()
    yield f"{node.name}{f' killed after {kill_after_s:.1f} s' if planned.variant else ''}"


async def _kill(nodes: list[LiveNode]) -> None:
    for node in nodes:
        node.wanted.clear()
        node.kill()
    await asyncio.gather(*(node.wait_down() for node in nodes))


async def _offline(node: LiveNode, *arguments: str) -> Any:
    """Run `horae cluster ARGUMENTS` on a node's data directory and return its output. Cancellation kills it."""
    data_dir = str(node.place.data_dir)
    done = await run_horae("cluster", *arguments, "--data-dir", data_dir, "-o", "json", environment=node.build)
    if done.returncode != 0:
        raise OfflineCommandFailed(f"horae cluster {arguments[0]} on {node.name}: {done.stderr.strip()}")
    return json.loads(done.stdout)


async def uninterrupted(work: Coroutine[Any, Any, T]) -> T:
    """Finish `work` even if the run ends meanwhile, because half of it would leave no working cluster to check."""
    task = asyncio.create_task(work)
    try:
        return await asyncio.shield(task)
    finally:
        await task
