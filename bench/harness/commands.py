"""Time a `horae` command as its user would, including the start of its process."""

import asyncio
import json
from collections.abc import Collection
from subprocess import PIPE

from bench.harness.api import Json
from bench.harness.benchmark import Environment
from bench.harness.errors import BenchFailed
from node.launcher.cluster import LocalCluster
from node.launcher.process import HORAE, death_signal


async def run_command(
    env: Environment, cluster: LocalCluster | None, *arguments: str, exit_codes: Collection[int] = (0,)
) -> tuple[Json, float]:
    """Return the command's JSON output and its duration in seconds. Raises BenchFailed for another exit code."""
    env.progress(f"running horae {' '.join(arguments)}")
    server = [] if cluster is None else ["--server", ",".join(cluster.urls.values())]
    command = [*HORAE, *arguments, *server, "--output", "json"]
    started = env.clock.monotonic()
    process = await asyncio.create_subprocess_exec(*command, stdout=PIPE, stderr=PIPE, preexec_fn=death_signal())
    output, errors = await process.communicate()
    if process.returncode not in exit_codes:
        raise BenchFailed(f"horae {arguments[0]} exited with {process.returncode}: {(errors or output).decode():.2000}")
    return json.loads(output), env.clock.monotonic() - started
