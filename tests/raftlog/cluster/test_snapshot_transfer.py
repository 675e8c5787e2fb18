"""Snapshot transfer between real Raft processes under load."""

import asyncio
import time
from collections.abc import AsyncIterator
from pathlib import Path

import lmdb
import pytest

from raftlog.ipc.client import LogClient
from raftlog.process import database_path
from raftlog.storage.meta import decode_value
from tests.support.raftlog.ledger import STALL_CHUNK
from tests.support.raftlog.log_cluster import LogCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SMALL_LOG = {"log_keep_bytes": 256 * 1024, "snapshot_chunk_bytes": 4 * 1024}
COMMAND_BYTES = 100
COMMANDS = 20_000
"""About a megabyte of state, which is hundreds of chunks."""
FILL_PART = 2_000
WRITERS = 20
COMMIT_MS_MAX = 1_000.0
"""The p99 commit latency allowed on a busy machine. On an idle one it is about 100 ms."""


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LogCluster]:
    cluster = LogCluster(tmp_path, 3, raft=SMALL_LOG)
    await cluster.start()
    yield cluster
    await cluster.close()


class Load:
    """Sequential writers on the leader that record their latency."""

    def __init__(self, client: LogClient) -> None:
        self._client = client
        self._running = True
        self.waited_ms: list[float] = []
        self._writers = [asyncio.create_task(self._write(number)) for number in range(WRITERS)]

    async def _write(self, writer: int) -> None:
        number = 0
        while self._running:
            number += 1
            started = time.perf_counter()
            await self._client.propose(b"load %d %d" % (writer, number))
            self.waited_ms.append(1000 * (time.perf_counter() - started))

    async def end(self) -> float:
        """Stop the writers and return the p99 latency in milliseconds."""
        self._running = False
        await asyncio.gather(*self._writers)
        return sorted(self.waited_ms)[len(self.waited_ms) * 99 // 100]


async def fill(client: LogClient) -> None:
    """Propose the commands in parts. All at once can block this event loop until the leader takes it for hung."""
    for first in range(0, COMMANDS, FILL_PART):
        commands = ((b"%d " % number).ljust(COMMAND_BYTES) for number in range(first, first + FILL_PART))
        await asyncio.gather(*(client.propose(command, timeout_s=60) for command in commands))


async def left_behind(cluster: LogCluster) -> tuple[str, str]:
    """Kill a follower and compact the log past it. Return (leader, follower)."""
    leader = await cluster.leader()
    follower = min(set(cluster.clients) - {leader})
    had = cluster.clients[follower].status.last_index
    await cluster.kill(follower)
    await fill(cluster.clients[leader])
    await cluster.until(lambda: cluster.clients[leader].status.first_index > had + 1)
    return leader, follower


async def caught_up(cluster: LogCluster, follower: str) -> None:
    await cluster.clients[follower].read_index(timeout_s=60)


@pytest.mark.long
async def test_lagging_node_receives_a_snapshot_under_load_without_an_election(cluster: LogCluster) -> None:
    leader, follower = await left_behind(cluster)
    term = cluster.clients[leader].status.term
    load = Load(cluster.clients[leader])
    started = time.perf_counter()
    await cluster.start(follower)
    await caught_up(cluster, follower)
    took_s = time.perf_counter() - started
    p99_ms = await load.end()
    status = cluster.clients[follower].status
    print(f"\ncaught up in {took_s:.2f} s; the leader's commit p99 {p99_ms:.1f} ms ({len(load.waited_ms)} commands)")
    assert status.snapshots_received == 1
    assert status.log_bytes < 8 * SMALL_LOG["log_keep_bytes"]
    assert (await cluster.leader(), status.term) == (leader, term)
    assert p99_ms < COMMIT_MS_MAX
    await cluster.wait_converged()
    assert cluster.ledger_of(follower) == cluster.ledger_of(leader)


def receiving(cluster: LogCluster, node: str) -> list[int] | None:
    """Read a node's stored snapshot progress: [term, number, index, index term, chunk, digest, members]."""
    environment = lmdb.open(str(database_path(cluster.data_dir(node))), readonly=True, max_dbs=64)
    try:
        database = environment.open_db(b"raft/meta", create=False)
        with environment.begin() as transaction:
            stored = transaction.get(b"receiving", db=database)
    finally:
        environment.close()
    fields: list[int] | None = None if stored is None else decode_value(b"receiving", stored)
    return fields


async def stalled_transfer(cluster: LogCluster) -> tuple[str, str]:
    """Start a snapshot transfer that stops after STALL_CHUNK chunks. Return (leader, follower)."""
    leader, follower = await left_behind(cluster)
    await cluster.start(follower, stall_snapshot_from=leader)
    async with asyncio.timeout(30):
        while (progress := receiving(cluster, follower)) is None or progress[4] < STALL_CHUNK:
            await cluster.clients[leader].read_index()
    return leader, follower


@pytest.mark.long
async def test_snapshot_transfer_resumes_after_the_follower_is_killed(cluster: LogCluster) -> None:
    leader, follower = await stalled_transfer(cluster)
    await cluster.kill(follower)
    at_the_kill = receiving(cluster, follower)
    assert at_the_kill is not None and at_the_kill[4] == STALL_CHUNK
    await cluster.start(follower)
    async with asyncio.timeout(30):
        while (after := receiving(cluster, follower)) == at_the_kill:
            await cluster.clients[leader].read_index()
    if after is not None:
        assert after[:4] == at_the_kill[:4], "the same snapshot"
        assert after[4] > at_the_kill[4]
    await caught_up(cluster, follower)
    await cluster.wait_converged()
    assert cluster.ledger_of(follower) == cluster.ledger_of(leader)


@pytest.mark.long
async def test_follower_catches_up_when_the_leader_dies_during_a_snapshot_transfer(cluster: LogCluster) -> None:
    leader, follower = await stalled_transfer(cluster)
    await cluster.kill(leader)
    successor = await cluster.leader()
    assert successor != follower, "its log is older"
    await caught_up(cluster, follower)
    assert cluster.clients[follower].status.snapshots_received == 1
    await cluster.start(leader)
    await cluster.wait_converged()
    assert cluster.ledger_of(follower) == cluster.ledger_of(leader)
