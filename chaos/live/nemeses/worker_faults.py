"""Nemeses that attack a worker, its token or the member that it is connected to."""

import random
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

from chaos.live.cluster import READY_S, LiveCluster
from chaos.live.nemeses.base import paused, require_ready, uninterrupted
from chaos.live.network import both_ways
from chaos.live.node import LiveNode
from chaos.live.plan import FaultFailed, PlannedFault


@asynccontextmanager
async def kill_worker(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Send SIGKILL to a worker of each kind, or SIGTERM if `variant` is set. They restart when the fault ends."""
    workers = _pick_of_each_kind(cluster, rng)
    for worker in workers:
        worker.wanted.clear()
        cluster.expect_exit(worker.name, planned.lasts_s + READY_S)  # SIGTERM kills a process that is still starting.
        worker.terminate() if planned.variant else worker.kill()
    try:
        yield f"{' and '.join(worker.name for worker in workers)} {'SIGTERM' if planned.variant else 'SIGKILL'}"
    finally:
        for worker in workers:
            worker.up()


@asynccontextmanager
async def pause_worker(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Send SIGSTOP to a worker of each kind, and SIGCONT when the fault ends."""
    workers = _pick_of_each_kind(cluster, rng)
    with paused(*workers):
        yield f"{' and '.join(worker.name for worker in workers)} {planned.lasts_s:.1f} s"


@asynccontextmanager
async def partition_worker(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Cut a worker off from all members or, if the fault's `variant` is set, from the one it is connected to."""
    worker = _pick(cluster, rng)
    members = [(await _gateway_of(cluster, worker, rng)).name] if planned.variant else list(cluster.nodes)
    async with cluster.network.cut(both_ways([worker.name], members)):
        yield f"{worker.name} | {'+'.join(members)} {planned.lasts_s:.1f} s"


@asynccontextmanager
async def kill_gateway(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Send SIGKILL to the member that a worker is connected to. It restarts when the fault ends."""
    worker = _pick(cluster, rng)
    member = await _gateway_of(cluster, worker, rng)
    member.wanted.clear()
    member.kill()
    try:
        yield f"{member.name} of {worker.name}"
    finally:
        member.up()


@asynccontextmanager
async def revoke_token(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Revoke a worker's token. The worker must exit, and then restarts with a new token."""
    worker = _pick(cluster, rng)
    await require_ready(cluster)
    await uninterrupted(_replace_token(cluster, worker, rng))
    yield worker.name


async def _replace_token(cluster: LiveCluster, worker: LiveNode, rng: random.Random) -> None:
    token_id = (await _status_of(cluster, worker, rng))["token_id"]
    worker.wanted.clear()
    cluster.expect_exit(worker.name, 2 * READY_S)
    try:
        await cluster.retry_request(rng, "DELETE", f"/v1/tokens/{token_id}")
        if not await worker.wait_down(READY_S):
            raise FaultFailed(f"{worker.name} was still running {READY_S:g} s after its token was revoked")
        await cluster.issue_token(worker, rng)
    finally:
        worker.up()
    if not await cluster.wait_workers():
        raise FaultFailed(f"{worker.name} did not return with a new token")


def _pick(cluster: LiveCluster, rng: random.Random) -> LiveNode:
    if not cluster.workers:
        raise FaultFailed("the cluster has no workers")
    return rng.choice(list(cluster.workers.values()))


def _pick_of_each_kind(cluster: LiveCluster, rng: random.Random) -> list[LiveNode]:
    """Return a stateless worker and, if there is any, a task worker."""
    others = list(cluster.task_workers.values())
    return [_pick(cluster, rng), *rng.sample(others, min(len(others), 1))]


async def _status_of(cluster: LiveCluster, worker: LiveNode, rng: random.Random) -> Mapping[str, Any]:
    page = await cluster.retry_request(rng, "GET", "/v1/cluster/workers?consistency=local")
    for item in page["items"]:
        if item["node"] == worker.name:
            return dict(item)
    raise FaultFailed(f"{worker.name} is not listed")


async def _gateway_of(cluster: LiveCluster, worker: LiveNode, rng: random.Random) -> LiveNode:
    address = (await _status_of(cluster, worker, rng))["http"]
    return next(node for node in cluster.nodes.values() if node.place.http == address)
