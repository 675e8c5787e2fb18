"""The rotate-secret nemesis."""

from __future__ import annotations

import contextlib
import random
import shlex
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from chaos.live.plan import FaultFailed, PlannedFault
from node.launcher.process import run_horae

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
    done = await run_horae(
        *("cluster", "keys", "rotate", "--cluster-secret-file", str(cluster.secret_file)),
        *("--server", ",".join(node.place.url for node in cluster.nodes.values())),
        *("--copy-with", copy, "--timeout", str(STEP_TIMEOUT_S)),
    )
    output = done.stdout + done.stderr
    if done.returncode not in (0, CLUSTER_UNAVAILABLE) and not any(text in output for text in EXPECTED_ERRORS):
        cluster.errors.append(f"the key rotation failed: {output}")
    if done.returncode:
        raise FaultFailed(output.rpartition("Error: ")[2].partition("\n")[0])
    yield "finished"
