"""The baseline of the benchmarks: a separate process that only sends the same HTTP requests."""

import asyncio
import statistics
import subprocess
import sys

import aiohttp
import uvloop

from bench.harness.errors import BenchFailed
from executor.base.helper_process import module_command
from node.base.clock import SystemClock
from node.launcher.process import death_signal

CONNECTIONS = 256
"""Concurrent connections. More did not increase throughput on the development machine."""
PASSES = 3
HEADERS = {
    "User-Agent": "Horae",
    "Accept-Encoding": "identity",
    "Content-Type": "application/json",
    "Horae-Run-Id": "0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6",
    "Horae-Job-Id": "01JDZ5T6W8Q9R0S1T2V3W4X5Y6",
    "Horae-Attempt": "1",
    "Horae-Due-At": "2026-11-30T01:00:00.000Z",
    "Horae-Fence-Token": "1",
    "Idempotency-Key": "0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6",
}
"""Headers of the same size as those of a real callback."""


async def measure_bare_rate(url: str, count: int) -> float:
    """Run the bare client in its own process and return its requests per second. Raises BenchFailed."""
    process = await asyncio.create_subprocess_exec(
        *module_command(__name__, url, str(count)), stdout=subprocess.PIPE, preexec_fn=death_signal()
    )
    output, _ = await process.communicate()
    if process.returncode != 0:
        raise BenchFailed(f"the bare client exited with code {process.returncode}")
    return float(output)


async def _median_rate(url: str, count: int) -> float:
    """Send `count` requests PASSES times and return the median rate. Only the first pass opens connections."""
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=CONNECTIONS)) as session:
        return statistics.median([await _rate(session, url, count) for _ in range(PASSES)])


async def _rate(session: aiohttp.ClientSession, url: str, count: int) -> float:
    clock, left = SystemClock(), iter(range(count))

    async def sender() -> None:
        for _ in left:
            async with session.post(url, data=b"null", headers=HEADERS) as response:
                await response.read()

    started = clock.monotonic()
    await asyncio.gather(*(sender() for _ in range(CONNECTIONS)))
    return count / (clock.monotonic() - started)


def main() -> None:
    """Take the arguments URL and COUNT, and print the requests per second."""
    sys.stdout.write(f"{uvloop.run(_median_rate(sys.argv[1], int(sys.argv[2])))}\n")


if __name__ == "__main__":
    main()
