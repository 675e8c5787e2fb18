"""Performance of three Raft processes. Run with -s to see the numbers.

The limits are generous, because everything except CPU time depends on the disk and on other load.
"""

import asyncio
import os
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftlog.ipc.client import LogClient
from tests.support.raftlog.log_cluster import LogCluster

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SAMPLES = 200
OPERATIONS = 60_000
CALLERS = 6_000
"""Enough callers to keep the maximum number of proposals in flight."""
OPERATION_BYTES = 300
IDLE_S = 4.0
IDLE_PERCENT_MAX = 4.0


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LogCluster]:
    cluster = LogCluster(tmp_path, 3)
    await cluster.start()
    await cluster.leader()
    yield cluster
    await cluster.close()


def processor_s(client: LogClient) -> float:
    """Return the CPU seconds that a Raft process has used."""
    fields = Path(f"/proc/{client.process_id}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def disk_ms(path: Path) -> float:
    """Return the median milliseconds to append a page with fdatasync. A commit waits for at least two of these."""
    descriptor = os.open(path / "probe", os.O_CREAT | os.O_WRONLY)
    try:
        samples = []
        for number in range(100):
            started = time.perf_counter()
            os.pwrite(descriptor, bytes(4096), number * 4096)
            os.fdatasync(descriptor)
            samples.append(time.perf_counter() - started)
        return 1000 * statistics.median(samples)
    finally:
        os.close(descriptor)


async def median_ms(call: Callable[[int], Awaitable[Any]]) -> float:
    samples = []
    for number in range(SAMPLES):
        started = time.perf_counter()
        await call(number)
        samples.append(time.perf_counter() - started)
    return 1000 * statistics.median(samples)


async def commit(client: LogClient, number: int) -> None:
    await client.propose(b"%s %d" % (client.status.node.encode(), number))


async def read(client: LogClient, number: int) -> None:
    await client.read_index()


async def operations_per_s(client: LogClient) -> float:
    async def caller(number: int) -> None:
        for turn in range(OPERATIONS // CALLERS):
            await client.propose((b"%06d %06d " % (turn, number)).ljust(OPERATION_BYTES, b"x"), timeout_s=60)

    started = time.perf_counter()
    await asyncio.gather(*(caller(number) for number in range(CALLERS)))
    return OPERATIONS / (time.perf_counter() - started)


async def test_latency_and_throughput(cluster: LogCluster, tmp_path: Path) -> None:
    leader = await cluster.leader()
    follower = min(set(cluster.clients) - {leader})
    print(f"\nfdatasync p50 {disk_ms(tmp_path):.2f} ms")
    for role, node in (("leader", leader), ("follower", follower)):
        client = cluster.clients[node]
        commit_ms = await median_ms(partial(commit, client))
        read_ms = await median_ms(partial(read, client))
        print(f"{role}: commit p50 {commit_ms:.2f} ms, read index p50 {read_ms:.2f} ms")
        assert commit_ms < 250
        assert read_ms < 100
    for role, node in (("leader", leader), ("follower", follower)):
        before = sum(map(processor_s, cluster.clients.values()))
        rate = await operations_per_s(cluster.clients[node])
        used = sum(map(processor_s, cluster.clients.values())) - before
        print(f"{role}: {rate:,.0f} operations/s, {1e6 * used / OPERATIONS / 3:.0f} us of CPU per node and operation")
        assert rate > 500
    await cluster.wait_converged()


async def test_idle_node_uses_little_cpu(cluster: LogCluster) -> None:
    leader = await cluster.leader()
    await asyncio.sleep(0.5)  # let the election finish
    before = {node: processor_s(client) for node, client in cluster.clients.items()}
    await asyncio.sleep(IDLE_S)
    percents = {node: 100 * (processor_s(cluster.clients[node]) - before[node]) / IDLE_S for node in before}
    print(f"\nidle: leader {leader}, percent of a core {percents}")
    assert max(percents.values()) <= IDLE_PERCENT_MAX
    assert await cluster.leader() == leader
