"""The rotate-secret nemesis."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import shlex
import signal
import sys
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from bench.harness.local_cluster import ENTRY
from chaos.live.plan import FaultFailed, PlannedFault

if TYPE_CHECKING:
    from chaos.live.cluster import LiveCluster

STEP_TIMEOUT_S = 20
EXPECTED_ERRORS = ("is down", "Timed out")
"""Refusals that an overlapping fault may explain. The next rotation continues from where this one stopped."""
CLUSTER_UNAVAILABLE = 3


@contextlib.asynccontextmanager
async def rotate_secret(cluster: LiveCluster, planned: PlannedFault, rng: random.Random) -> AsyncIterator[str]:
    """Run `horae cluster keys rotate`. The nodes get each version of the file in random order, with delays."""
    master = shlex.quote(str(cluster.secret_file))
    files = [
        shlex.quote(str(cluster.secret_file_of(name))) for name in rng.sample(list(cluster.nodes), len(cluster.nodes))
    ]
    copy = " && ".join(f"cp {master} {file}.new && mv {file}.new {file} && sleep {rng.random():.2f}" for file in files)
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", ENTRY, "cluster", "keys", "rotate", "--cluster-secret-file", str(cluster.secret_file)),
        *("--server", ",".join(node.place.url for node in cluster.nodes.values())),
        *("--copy-with", copy, "--timeout", str(STEP_TIMEOUT_S)),
        env={name: value for name, value in os.environ.items() if not name.startswith("HORAE_")},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        start_new_session=True,
    )
    try:
        output = (await process.communicate())[0].decode(errors="replace")
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()
    if process.returncode not in (0, CLUSTER_UNAVAILABLE) and not any(text in output for text in EXPECTED_ERRORS):
        cluster.errors.append(f"the key rotation failed: {output}")
    if process.returncode:
        raise FaultFailed(output.rpartition("Error: ")[2].partition("\n")[0])
    yield "finished"
