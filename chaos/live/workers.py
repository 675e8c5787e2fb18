"""The stateless workers of a live cluster, and the nemeses that affect them."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any

from chaos.live.disasters import uninterrupted
from chaos.live.network import both_ways
from chaos.live.node import LiveNode
from chaos.live.plan import FaultFailed, PlannedFault
from chaos.workload.requests import NodeUnreachable
from node.interface.errors import HoraeError

if TYPE_CHECKING:
    from chaos.live.cluster import LiveCluster

WAIT_S = 30.0
REQUEST_S = 3.0
RETRY_S = 0.5


async def start_workers(cluster: LiveCluster) -> None:
    """Give each worker a token, start it, and wait for its session. Raises TimeoutError."""
    rng = random.Random(0)
    try:
        for worker in cluster.workers.values():
            await _issue_token(cluster, worker, rng)
            worker.up()
    except FaultFailed as error:
        raise TimeoutError(f"the workers could not be started: {error}") from None
    if not await wait_available(cluster):
        raise TimeoutError(f"the workers did not become ready within {WAIT_S:g} s; check their logs")


async def wait_available(cluster: LiveCluster) -> bool:
    """Wait until every worker gets runs. Return False on timeout."""
    rng, until_s = random.Random(0), cluster.now() + WAIT_S
    with suppress(FaultFailed):
        while cluster.workers and cluster.now() < until_s:
            if (await _request(cluster, rng, "GET", "/v1/cluster"))["workers"]["available"] == len(cluster.workers):
                return True
            await asyncio.sleep(RETRY_S)
    return not cluster.workers


@asynccontextmanager
async def kill_worker(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Send SIGKILL to a worker, or SIGTERM if the fault's `variant` is set. It restarts when the fault ends."""
    worker = _pick(cluster, rng)
    worker.wanted.clear()
    cluster.expect_exit(worker.name, planned.lasts_s + WAIT_S)  # SIGTERM kills a process that is still starting.
    worker.terminate() if planned.variant else worker.kill()
    try:
        yield f"{worker.name} {'SIGTERM' if planned.variant else 'SIGKILL'}"
    finally:
        worker.up()


@asynccontextmanager
async def pause_worker(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Send SIGSTOP to a worker, and SIGCONT when the fault ends."""
    worker = _pick(cluster, rng)
    worker.pause()
    try:
        yield f"{worker.name} {planned.lasts_s:.1f} s"
    finally:
        worker.resume()


@asynccontextmanager
async def partition_worker(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Cut a worker off from all members or, if the fault's `variant` is set, from the one it is connected to."""
    worker = _pick(cluster, rng)
    members = [(await _gateway_of(cluster, worker, rng)).name] if planned.variant else list(cluster.nodes)
    cuts = both_ways([worker.name], members)
    try:
        await cluster.cut(cuts)
        yield f"{worker.name} | {'+'.join(members)} {planned.lasts_s:.1f} s"
    finally:
        await cluster.heal(cuts)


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
    if not await cluster.wait_ready(WAIT_S):
        raise FaultFailed("not all nodes were ready")
    await uninterrupted(_replace_token(cluster, worker, rng))
    yield worker.name


async def _replace_token(cluster: LiveCluster, worker: LiveNode, rng: random.Random) -> None:
    token_id = (await _status_of(cluster, worker, rng))["token_id"]
    worker.wanted.clear()
    cluster.expect_exit(worker.name, 2 * WAIT_S)
    try:
        await _request(cluster, rng, "DELETE", f"/v1/tokens/{token_id}")
        if not await worker.wait_down(WAIT_S):
            raise FaultFailed(f"{worker.name} was still running {WAIT_S:g} s after its token was revoked")
        await _issue_token(cluster, worker, rng)
    finally:
        worker.up()
    if not await wait_available(cluster):
        raise FaultFailed(f"{worker.name} did not return with a new token")


def _pick(cluster: LiveCluster, rng: random.Random) -> LiveNode:
    if not cluster.workers:
        raise FaultFailed("the cluster has no workers")
    return rng.choice(list(cluster.workers.values()))


async def _issue_token(cluster: LiveCluster, worker: LiveNode, rng: random.Random) -> None:
    created = await _request(cluster, rng, "POST", "/v1/tokens", {"role": "worker"})
    path = cluster.token_file_of(worker.name)
    path.touch(mode=0o600)
    path.write_text(created["token"])


async def _status_of(cluster: LiveCluster, worker: LiveNode, rng: random.Random) -> Mapping[str, Any]:
    page = await _request(cluster, rng, "GET", "/v1/cluster/workers?consistency=local")
    for item in page["items"]:
        if item["node"] == worker.name:
            return dict(item)
    raise FaultFailed(f"{worker.name} is not listed")


async def _gateway_of(cluster: LiveCluster, worker: LiveNode, rng: random.Random) -> LiveNode:
    address = (await _status_of(cluster, worker, rng))["http"]
    return next(node for node in cluster.nodes.values() if node.place.http == address)


async def _request(
    cluster: LiveCluster, rng: random.Random, method: str, path: str, body: dict[str, str] | None = None
) -> Any:
    """Repeat a request through random members until it succeeds. Raises FaultFailed.

    Each try gets a new `name` in its body, because an earlier one may have been applied.
    """
    until_s = cluster.now() + WAIT_S
    while cluster.now() < until_s:
        named = body and body | {"name": f"worker {cluster.now():.6f}"}
        with suppress(HoraeError, NodeUnreachable, TimeoutError):
            async with asyncio.timeout(REQUEST_S):
                return (await cluster.http(rng.choice(list(cluster.nodes))).request(method, path, body=named))[0]
        await asyncio.sleep(RETRY_S)
    raise FaultFailed(f"{method} {path} did not succeed within {WAIT_S:g} s")
