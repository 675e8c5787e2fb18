"""Nemeses that do an administrator's work: transfer leadership, change members, pause all jobs and rotate keys."""

import asyncio
import random
import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from typing import Literal

from chaos.history.events import Operation
from chaos.live.cluster import READY_S, RETRY_S, LiveCluster
from chaos.live.nemeses.base import REJOIN_S, in_background, require_ready, uninterrupted, victims_of
from chaos.live.nemeses.processes import kill
from chaos.live.plan import FaultFailed, PlannedFault
from chaos.workload.requests import NodeUnreachable
from node.interface.errors import HoraeError
from node.launcher.process import run_horae

TRANSFER_FAILURES_MAX = 2
ROTATION_STEP_S = 20
ROTATION_REFUSALS = ("is down", "Timed out")
"""Refusals that an overlapping fault may explain. The next rotation continues from where this one stopped."""
CLUSTER_UNAVAILABLE = 3


@asynccontextmanager
async def transfer(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Request leadership transfers repeatedly, through random nodes."""
    results: list[bool] = []
    async with in_background(_transferring(cluster, planned, rng, results)):
        yield f"every {planned.amount:g} s for {planned.lasts_s:.1f} s"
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
async def pause_cluster(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Pause all jobs and resume them. If the fault's `variant` is set, kill nodes in between."""
    await require_ready(cluster)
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
        with suppress(HoraeError, NodeUnreachable, TimeoutError):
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


@asynccontextmanager
async def rotate_secret(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Run `horae cluster keys rotate`. The nodes get each version of the file in random order, with delays."""
    master = shlex.quote(str(cluster.secret_file))
    files = [
        shlex.quote(str(cluster.secret_file_of(name))) for name in rng.sample(list(cluster.nodes), len(cluster.nodes))
    ]
    copy = " && ".join(f"cp {master} {file}.new && mv {file}.new {file} && sleep {rng.random():.2f}" for file in files)
    done = await run_horae(
        *("cluster", "keys", "rotate", "--cluster-secret-file", str(cluster.secret_file)),
        *("--server", ",".join(node.place.url for node in cluster.nodes.values())),
        *("--copy-with", copy, "--timeout", str(ROTATION_STEP_S)),
    )
    output = done.stdout + done.stderr
    if done.returncode not in (0, CLUSTER_UNAVAILABLE) and not any(text in output for text in ROTATION_REFUSALS):
        cluster.errors.append(f"the key rotation failed: {output}")
    if done.returncode:
        raise FaultFailed(output.rpartition("Error: ")[2].partition("\n")[0])
    yield "finished"
