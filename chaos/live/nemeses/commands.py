"""Nemeses that disturb a running command. The workload has no commands, so they check the result themselves."""

import asyncio
import os
import random
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from chaos.history.events import Operation
from chaos.live.cluster import READY_S, LiveCluster
from chaos.live.nemeses.base import EXIT_EXPECTED_S, names_of, paused
from chaos.live.node import LiveNode
from chaos.live.plan import FaultFailed, PlannedFault
from chaos.workload.requests import NodeUnreachable
from node.interface.errors import HoraeError

TEAM = "long-jobs"
POLL_S = 0.2
WAITING_SCRIPT = 'echo started >> "$0/starts"; while [ -d "$0" ] && [ ! -e "$0/finish" ]; do sleep 0.2; done'
LOCKING_SCRIPT = """
exec 9>> "$0.lock"
flock -n 9 && alone=yes || alone=no
echo "$HORAE_MARK $PPID $alone" >> "$0"
[ "$(wc -l < "$0")" -gt 1 ] || exec sleep 120
"""
"""Each attempt writes its node, its reaper's PID and whether it got the lock. The first one keeps the lock."""
SECOND_ATTEMPT_S = 40.0
"""Time allowed for the second attempt to start."""


@asynccontextmanager
async def long_restart(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Restart the node that runs a command, with SIGTERM or, if the fault's `variant` is set, SIGKILL."""
    async with _long_command(cluster, planned) as holder:
        cluster.expect_exit(holder.name, EXIT_EXPECTED_S)
        holder.kill() if planned.variant else holder.terminate()
        await holder.wait_down()
        yield f"{holder.name} {'killed' if planned.variant else 'terminated'}"


@asynccontextmanager
async def long_outage(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Suspend every node except the one that runs a command, so that there is no quorum."""
    async with _long_command(cluster, planned) as holder:
        others = [node for node in cluster.nodes.values() if node is not holder]
        with paused(*others):
            yield f"{names_of(others)} {planned.lasts_s:.1f} s"


@asynccontextmanager
async def _long_command(cluster: LiveCluster, planned: PlannedFault) -> AsyncIterator[LiveNode]:
    """Start a command with default settings and yield its node. Raises FaultFailed if it does not start.

    On exit, let the command finish, and record an error unless it succeeded after a single start.
    """
    folder = cluster.root / f"long-job-{planned.number}"
    folder.mkdir()
    try:
        job_id = await _start_command(cluster, WAITING_SCRIPT, folder)
        run = None if job_id is None else await _wait_for_run(cluster, job_id, "running")
        if job_id is None or run is None:
            raise FaultFailed("the command did not start")
        yield cluster.nodes[run["node"]]
        await cluster.wait_ready(READY_S)
    finally:
        (folder / "finish").touch()
    run = await _wait_for_run(cluster, job_id, "succeeded")
    starts = (folder / "starts").read_text().count("\n")
    if run is None or starts != 1:
        cluster.errors.append(f"{folder.name} started {starts} times and {'succeeded' if run else 'did not succeed'}")


@asynccontextmanager
async def kill_supervisor(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Start a command and send SIGKILL to its supervisor. With `variant`, also kill its parent and the node.

    The run must get a second attempt, which must not overlap the first.
    """
    record = cluster.root.resolve() / f"supervised-{planned.number}"
    record.touch()
    is_created = await _start_command(cluster, LOCKING_SCRIPT, record, lease_s=10) is not None
    attempts = await _wait_for_attempts(cluster, record, 1, READY_S) if is_created else []
    if not attempts:
        if is_created:
            cluster.errors.append(f"the command of {record.name} did not start within {READY_S:g} s")
        raise FaultFailed("no command was started")
    mark, reaper, _ = attempts[0]
    node = cluster.nodes[mark.split("/")[1]]
    with suppress(ProcessLookupError, FileNotFoundError):
        supervisor = _parent_of(_parent_of(int(reaper)))  # the fork server is between them
        if planned.variant:
            cluster.expect_exit(node.name, EXIT_EXPECTED_S)
            node.kill()
            os.kill(_parent_of(supervisor), signal.SIGKILL)
        os.kill(supervisor, signal.SIGKILL)
    attempts = await _wait_for_attempts(cluster, record, 2, SECOND_ATTEMPT_S)
    if len(attempts) < 2:
        cluster.errors.append(
            f"a command was not retried {SECOND_ATTEMPT_S:g} s after its supervisor on {node.name} was killed"
        )
    elif attempts[1][2] != "yes":
        cluster.errors.append(f"a command on {node.name} outlived its supervisor and overlapped its next attempt")
    yield f"{node.name}{' with its parent and the node' if planned.variant else ''}"


async def _wait_for_attempts(cluster: LiveCluster, record: Path, count: int, timeout_s: float) -> list[list[str]]:
    until_s = cluster.now() + timeout_s
    while True:
        lines = (await asyncio.to_thread(record.read_text)).splitlines()
        if len(lines) >= count or cluster.now() > until_s:
            return [line.split() for line in lines]
        await asyncio.sleep(POLL_S)


def _parent_of(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


async def _start_command(cluster: LiveCluster, script: str, path: Path, **fields: Any) -> str | None:
    """Run a shell script once with `path` as $0, and return its job's ID, or None if the cluster is not healthy."""
    if not await cluster.wait_ready(READY_S):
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
    """Return the job's run once it is in `state`, or None after READY_S."""
    http = cluster.http(next(iter(cluster.nodes)))
    with suppress(TimeoutError):
        async with asyncio.timeout(READY_S):
            while True:
                with suppress(HoraeError, NodeUnreachable):
                    page, _ = await http.request("GET", f"/v1/jobs/{job_id}/runs?state={state}")
                    if page["items"]:
                        return dict(page["items"][0])
                await asyncio.sleep(POLL_S)
    return None
