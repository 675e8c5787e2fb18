"""Nemeses that fill, damage, destroy or power off disks, and those that run the offline `horae cluster` commands."""

import asyncio
import json
import os
import random
import shutil
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager, suppress
from dataclasses import replace
from typing import Any

from chaos.live.cluster import READY_S, RETRY_S, LiveCluster
from chaos.live.disk import flip_bits, truncate
from chaos.live.nemeses.base import (
    EXIT_EXPECTED_S,
    REJOIN_S,
    kept_down,
    names_of,
    paused,
    require_ready,
    uninterrupted,
    victims_of,
)
from chaos.live.node import LiveNode
from chaos.live.plan import PlannedFault
from chaos.live.slow_syncs import set_delay
from node.launcher.process import run_horae

INTERRUPT_S_MAX = 1.5
"""Latest time at which a command is killed. It is about the command's duration, so some kills hit its writes."""
RECOVERY_S = 1.5
"""Time after their start within which nodes usually hold an election and catch up."""
LOADED_S = (2.0, 6.0)
"""The range of the time for which a ready cluster takes writes before a power cut."""


class OfflineCommandFailed(Exception):
    """An offline `horae cluster` command failed."""


@asynccontextmanager
async def wipe(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Wipe a node's disk and restart it under the same ID.

    If the fault's `variant` is set, the node starts like the founder of a one-node cluster that has grown since: it may
    bootstrap, and knows no peer. It must rejoin instead of founding a second cluster.

    No other fault starts until it has caught up, because the cluster lacks a vote and a replica until then.
    """
    node = rng.choice(list(cluster.nodes.values()))
    await require_ready(cluster)
    target = cluster.applied_max()
    async with kept_down(node):
        cluster.wipe(node.name)
        if planned.variant:
            node.next_flags = ["--peers", f"{node.name}={node.place.raft}"]
    if await _wait_rebuilt(cluster, node, target) and not await cluster.wait_archive(node.name, REJOIN_S):
        cluster.errors.append(f"{node.name} was wiped and had not fetched the history files after {REJOIN_S:g} s")
    if len(found := await cluster.cluster_ids()) > 1:
        cluster.errors.append(f"{node.name} was wiped and founded a second cluster: {', '.join(sorted(found))}")
    yield f"{node.name}{' as a lone founder' if planned.variant else ''}"


@asynccontextmanager
async def corrupt(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Flip bits in a running node's data file, or truncate it, until the node notices. It must then rebuild itself."""
    [node] = victims_of(cluster, planned, rng)[:1]
    await require_ready(cluster)
    data, target, rounds = node.place.data_dir / "db" / "data.mdb", cluster.applied_max(), 0
    inode = data.stat().st_ino
    cluster.replicas[node.name].wait_for_rebuild()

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
    await _clear_alarm(cluster, node)


@asynccontextmanager
async def stale_disk(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Put back a copy of a node's database from a few seconds ago. The node must notice and rebuild itself."""
    [node] = victims_of(cluster, planned, rng)[:1]
    await require_ready(cluster)
    database, copy = node.place.data_dir / "db", cluster.root / f"stale-{planned.number}"
    with paused(node):
        shutil.copytree(database, copy)
    await asyncio.sleep(rng.uniform(1.0, 3.0))
    await cluster.wait_applied(node.name, cluster.applied_max() + 1, READY_S)
    target = cluster.applied_max()
    async with kept_down(node):
        cluster.replicas[node.name].close()
        shutil.rmtree(database)
        shutil.move(copy, database)
        cluster.replicas[node.name].wait_for_rebuild()
    await _wait_rebuilt(cluster, node, target)
    yield node.name
    await _clear_alarm(cluster, node)


async def _clear_alarm(cluster: LiveCluster, node: LiveNode) -> None:
    await cluster.admin_request(node.name, "DELETE", f"/v1/cluster/alarms?node={node.name}")


async def _wait_rebuilt(cluster: LiveCluster, node: LiveNode, index: int) -> bool:
    """Wait for a node that lost its data to reach `index`, or record an error and return False.

    The wait outlasts the end of the run, because the cluster is not healed while the node has yet to find the damage.
    """

    async def wait() -> bool:
        if await cluster.wait_applied(node.name, index, REJOIN_S) and await cluster.wait_ready(READY_S):
            return True
        cluster.errors.append(f"{node.name} had not rebuilt its database up to index {index} after {REJOIN_S:g} s")
        return False

    return await uninterrupted(wait())


@asynccontextmanager
async def disk_full(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Fill the disks of the victims."""
    victims = victims_of(cluster, planned, rng)
    for node in victims:
        cluster.expect_exit(node.name, planned.lasts_s + EXIT_EXPECTED_S)
        cluster.disks[node.name].fill()
    try:
        yield f"{names_of(victims)} {planned.lasts_s:.1f} s"
    finally:
        for node in victims:
            cluster.disks[node.name].free()


@asynccontextmanager
async def power_cut(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Kill nodes and drop their unsynced writes. If the fault's `variant` is set, do it again while they recover.

    Every second cut hits all nodes, because a survivor would give the others back what they had failed to sync.
    """
    await require_ready(cluster, REJOIN_S)
    await asyncio.sleep(rng.uniform(*LOADED_S))
    nodes = list(cluster.nodes.values())
    some = rng.sample(nodes, len(nodes) // 2 + 1) if planned.role == "any" else victims_of(cluster, planned, rng)
    victims = some if planned.number % 2 else nodes
    files = {node: node.place.data_dir / "db" / "data.mdb" for node in victims}
    inodes = {node: file.stat().st_ino for node, file in files.items()}
    try:
        await uninterrupted(_cut_power(cluster, victims))
        if planned.variant:
            for node in victims:
                node.up()
            await cluster.wait_responding(READY_S)
            await asyncio.sleep(rng.uniform(0, RECOVERY_S))
            await uninterrupted(_cut_power(cluster, victims))
        yield f"{names_of(victims)}{' twice' if planned.variant else ''}"
    finally:
        for node in victims:
            node.up()
    await require_ready(cluster, REJOIN_S)
    for node in victims:
        if files[node].stat().st_ino != inodes[node]:
            cluster.errors.append(f"{node.name} had to rebuild its database after a power cut")


async def _cut_power(cluster: LiveCluster, victims: list[LiveNode]) -> None:
    """Leave the nodes down, with only their synced writes on their disks."""
    cluster.poll_logs()
    with ExitStack() as stack:
        for node in victims:
            stack.enter_context(cluster.replicas[node.name].suspended())
        for node in victims:
            node.wanted.clear()
            node.kill()
        for node in victims:  # Waiting for the exits first would let the syncs in progress finish.
            cluster.disks[node.name].power_off()
        await asyncio.gather(*(node.wait(group=True) for node in victims))
        await asyncio.gather(*(cluster.disks[node.name].power_on() for node in victims))


@asynccontextmanager
async def slow_disks(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Delay every sync of the victims, or of all members if the fault's `variant` is set."""
    victims = list(cluster.nodes.values()) if planned.variant else victims_of(cluster, planned, rng)
    for node in victims:
        set_delay(cluster.sync_delay_file(node.name), planned.amount)
    try:
        yield f"{names_of(victims)} +{planned.amount:g} s per sync for {planned.lasts_s:.1f} s"
    finally:
        for node in victims:
            set_delay(cluster.sync_delay_file(node.name), 0.0)


def slow_member(
    sync_s: float, cluster: LiveCluster, planned: PlannedFault, rng: random.Random
) -> AbstractAsyncContextManager[str]:
    """Delay every sync of one member by `sync_s`."""
    one = replace(planned, role="leader" if planned.role == "leader" else "any", amount=sync_s, variant=False)
    return slow_disks(cluster, one, rng)


@asynccontextmanager
async def lose_majority(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Kill every node and worker, destroy all disks but one, recover from it, and add the other members back.

    The survivor is the node with the most up-to-date log. It has every acknowledged write, so no guarantee is relaxed.
    It may lack a history file that only the others had, so their files are salvaged, as the runbook describes.
    """
    await require_ready(cluster, REJOIN_S)
    yield f"{await uninterrupted(_recover(cluster))} survived"


async def _recover(cluster: LiveCluster) -> str:
    nodes = list(cluster.nodes.values())
    async with kept_down(*nodes, *cluster.workers.values(), *cluster.task_workers.values()):
        positions = await asyncio.gather(*(_offline(node, "recover", "--dry-run") for node in nodes))
        survivor = cluster.nodes[max(positions, key=lambda found: (found["last_term"], found["last_index"]))["node"]]
        cluster.poll_logs()
        cluster.replicas[survivor.name].record_recovery(cluster.shared, cluster.now())
        lost = [node for node in nodes if node is not survivor]
        for node in lost:
            with suppress(FileNotFoundError):
                shutil.copytree(
                    cluster.archive(node.name).root, cluster.archive(survivor.name).root, dirs_exist_ok=True
                )
            cluster.wipe(node.name)
            node.build = survivor.build  # Alone, the survivor raises the cluster version to that of its build.
        await _offline(survivor, "recover", "--no-pause")
    async with asyncio.timeout(REJOIN_S):
        for node in lost:
            member = {"node": node.name, "raft": node.place.raft}
            while not await cluster.admin_request(survivor.name, "POST", "/v1/cluster/members", member):  # noqa: ASYNC110
                await asyncio.sleep(RETRY_S)
    return survivor.name


@asynccontextmanager
async def defrag(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Kill a node, defragment it and restart it. If the fault's `variant` is set, kill the command at a random time."""
    node, kill_after_s = rng.choice(list(cluster.nodes.values())), rng.uniform(0, INTERRUPT_S_MAX)
    await require_ready(cluster, REJOIN_S)
    async with kept_down(node):
        with suppress(TimeoutError):
            async with asyncio.timeout(kill_after_s if planned.variant else None):
                await _offline(node, "defrag")
    yield f"{node.name}{f' killed after {kill_after_s:.1f} s' if planned.variant else ''}"


async def _offline(node: LiveNode, *arguments: str) -> Any:
    """Run `horae cluster ARGUMENTS` on a node's data directory and return its output. Cancellation kills it."""
    data_dir = str(node.place.data_dir)
    done = await run_horae("cluster", *arguments, "--data-dir", data_dir, "-o", "json", environment=node.build)
    if done.returncode != 0:
        raise OfflineCommandFailed(f"horae cluster {arguments[0]} on {node.name}: {done.stderr.strip()}")
    return json.loads(done.stdout)
