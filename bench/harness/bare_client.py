"""The baseline of the callbacks benchmark: a separate process that only sends the same HTTP requests."""

from __future__ import annotations

import asyncio
import sys

import aiohttp
import uvloop

from node.base.clock import SystemClock

ENTRY = "from bench.harness.bare_client import main; main()"
CONNECTIONS = 256
"""Concurrent connections. More did not increase throughput on the development machine."""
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


async def send(url: str, count: int) -> float:
    """Send `count` requests over CONNECTIONS connections and return the elapsed seconds."""
    clock, left = SystemClock(), iter(range(count))

    async def sender(session: aiohttp.ClientSession) -> None:
        for _ in left:
            async with session.post(url, data=b"null", headers=HEADERS) as response:
                await response.read()

    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=CONNECTIONS)) as session:
        started = clock.monotonic()
        await asyncio.gather(*(sender(session) for _ in range(CONNECTIONS)))
        return clock.monotonic() - started


def main() -> None:
    """Run as `python -c ENTRY URL COUNT` and print the elapsed seconds."""
    sys.stdout.write(f"{uvloop.run(send(sys.argv[1], int(sys.argv[2])))}\n")
