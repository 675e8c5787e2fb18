"""Nemeses that a running command must survive: it starts once and its result is recorded."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from chaos.history.events import Operation
from chaos.live.node import LiveNode
from chaos.live.plan import FaultFailed, PlannedFault
from chaos.workload.requests import NodeUnreachable
from node.interface.errors import HoraeError

if TYPE_CHECKING:
    from chaos.live.cluster import LiveCluster

TEAM = "long-jobs"
SCRIPT = 'echo started >> "$0/starts"; while [ -d "$0" ] && [ ! -e "$0/finish" ]; do sleep 0.2; done'
WAIT_S = 30.0
POLL_S = 0.2
EXIT_EXPECTED_S = 5.0


@asynccontextmanager
async def long_restart(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Restart the node that runs a command, with SIGTERM or, if the fault's `variant` is set, SIGKILL."""
    async with long_command(cluster, planned) as holder:
        if holder is None:
            raise FaultFailed("the command did not start")
        cluster.expect_exit(holder.name, EXIT_EXPECTED_S)
        holder.kill() if planned.variant else holder.terminate()
        await holder.wait_down()
        yield f"{holder.name} {'killed' if planned.variant else 'terminated'}"


@asynccontextmanager
async def long_outage(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Suspend every node except the one that runs a command, so that there is no quorum."""
    async with long_command(cluster, planned) as holder:
        if holder is None:
            raise FaultFailed("the command did not start")
        others = [node for node in cluster.nodes.values() if node is not holder]
        for node in others:
            node.pause("both")
        try:
            yield f"{'+'.join(node.name for node in others)} {planned.lasts_s:.1f} s"
        finally:
            for node in others:
                node.resume()


@asynccontextmanager
async def long_command(cluster: LiveCluster, planned: PlannedFault) -> AsyncIterator[LiveNode | None]:
    """Start a command with default settings and yield its node, or None if the cluster is not healthy.

    On exit, let the command finish, and record an error unless it succeeded after a single start.
    """
    folder = cluster.root / f"long-job-{planned.number}"
    folder.mkdir()
    try:
        job_id = await start_command(cluster, SCRIPT, folder)
        run = None if job_id is None else await _wait_for_run(cluster, job_id, "running")
        yield None if run is None else cluster.nodes[run["node"]]
        await cluster.wait_ready(WAIT_S)
    finally:
        (folder / "finish").touch()
    if job_id is not None and run is not None:
        run = await _wait_for_run(cluster, job_id, "succeeded")
        starts = (folder / "starts").read_text().count("\n")
        if run is None or starts != 1:
            cluster.errors.append(
                f"{folder.name} started {starts} times and {'succeeded' if run else 'did not succeed'}"
            )


async def start_command(cluster: LiveCluster, script: str, path: Path, **fields: Any) -> str | None:
    """Run a shell script once with `path` as $0, and return its job's ID, or None if the cluster is not healthy."""
    if not await cluster.wait_ready(WAIT_S):
        return None
    node, now_s = next(iter(cluster.nodes)), cluster.now()
    http, number = cluster.http(node), len(cluster.operations)
    sent = Operation(kind="create", node=node, name=path.name, invoked_s=now_s, ended_s=now_s, result="info")
    cluster.operations.append(sent)
    target = {"type": "command", "argv": ["/bin/sh", "-c", script, str(path)]}
    job = {"name": path.name, "team": TEAM, "schedule": "@every 365d", "target": target, "timeout_s": 3600}
    with suppress(HoraeError, NodeUnreachable):
        await http.request("PUT", f"/v1/teams/{TEAM}", body={"target_types": ["command"]})
        created, _ = await http.request("POST", "/v1/jobs", body=job | fields)
        cluster.operations[number] = replace(sent, subject=created["job_id"], ended_s=cluster.now(), result="ok")
        await http.request("POST", f"/v1/jobs/{created['job_id']}:run", body={})
        return str(created["job_id"])
    return None


async def _wait_for_run(cluster: LiveCluster, job_id: str, state: str) -> dict[str, Any] | None:
    """Return the job's run once it is in `state`, or None after WAIT_S."""
    http = cluster.http(next(iter(cluster.nodes)))
    with suppress(TimeoutError):
        async with asyncio.timeout(WAIT_S):
            while True:
                with suppress(HoraeError, NodeUnreachable):
                    page, _ = await http.request("GET", f"/v1/jobs/{job_id}/runs?state={state}")
                    if page["items"]:
                        return dict(page["items"][0])
                await asyncio.sleep(POLL_S)
    return None
