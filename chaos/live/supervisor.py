"""The nemesis that kills the supervisor of a running command."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from chaos.live.long_jobs import start_command
from chaos.live.plan import FaultFailed, PlannedFault

if TYPE_CHECKING:
    from chaos.live.cluster import LiveCluster

READY_S = 30.0
RETRY_S = 40.0
"""Time allowed for the second attempt to start."""
EXIT_EXPECTED_S = 5.0
POLL_EVERY_S = 0.1
SCRIPT = """
exec 9>> "$0.lock"
flock -n 9 && alone=yes || alone=no
echo "$HORAE_MARK $PPID $alone" >> "$0"
[ "$(wc -l < "$0")" -gt 1 ] || exec sleep 120
"""
"""Each attempt writes its node, its reaper's PID and whether it got the lock. The first one keeps the lock."""


@asynccontextmanager
async def kill_supervisor(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Start a command and send SIGKILL to its supervisor. With `variant`, also kill its parent and the node.

    The run must get a second attempt, which must not overlap the first. The workload has no commands, so this nemesis
    checks that itself.
    """
    record = cluster.root.resolve() / f"supervised-{planned.number}"
    record.touch()
    is_created = await start_command(cluster, SCRIPT, record, lease_s=10) is not None
    attempts = await _wait_for_attempts(cluster, record, 1, READY_S) if is_created else []
    if not attempts:
        if is_created:
            cluster.errors.append(f"the command of {record.name} did not start within {READY_S:g} s")
        raise FaultFailed("no command was started")
    mark, reaper, _ = attempts[0]
    node = cluster.nodes[mark.split("/")[1]]
    with contextlib.suppress(ProcessLookupError, FileNotFoundError):
        supervisor = _parent_of(_parent_of(int(reaper)))  # the fork server is between them
        if planned.variant:
            cluster.expect_exit(node.name, EXIT_EXPECTED_S)
            node.kill()
            os.kill(_parent_of(supervisor), signal.SIGKILL)
        os.kill(supervisor, signal.SIGKILL)
    attempts = await _wait_for_attempts(cluster, record, 2, RETRY_S)
    if len(attempts) < 2:
        cluster.errors.append(f"a command was not retried {RETRY_S:g} s after its supervisor on {node.name} was killed")
    elif attempts[1][2] != "yes":
        cluster.errors.append(f"a command on {node.name} outlived its supervisor and overlapped its next attempt")
    yield f"{node.name}{' with its parent and the node' if planned.variant else ''}"


async def _wait_for_attempts(cluster: LiveCluster, record: Path, count: int, timeout_s: float) -> list[list[str]]:
    until_s = cluster.now() + timeout_s
    while True:
        lines = (await asyncio.to_thread(record.read_text)).splitlines()
        if len(lines) >= count or cluster.now() > until_s:
            return [line.split() for line in lines]
        await asyncio.sleep(POLL_EVERY_S)


def _parent_of(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])
