"""Disk pressure with real Raft processes on small file systems.

A full disk affects only its own node, only while it is full, and loses no acknowledged data.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from horae.server.raft_process import start_raft_process
from raftlog.base.config import MIB, RaftConfig
from raftlog.base.errors import DiskFull, LogError, LogStartError, OutcomeUnknown
from raftlog.base.interface import Lane
from raftlog.ipc.client import LogClient
from raftlog.storage.corruption import FREE_SPACE
from tests.support.marks import long_cases
from tests.support.ports import free_port
from tests.support.raftlog import ledger
from tests.support.raftlog.log_cluster import LogCluster
from tests.support.raftlog.small_disk import SmallDisk

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

DISK_BYTES = 64 * MIB
"""The LOW threshold is a tenth of this, and the FULL threshold is 1.6 MiB."""
LOW_BYTES = 4 * MIB
FULL_BYTES = MIB
"""Below the FULL threshold, but enough for the commits until the next disk check."""
SMALL_BYTES = 40 * MIB
AGAIN_AFTER_S = 0.02


@pytest.fixture
def disks(tmp_path: Path) -> Iterator[dict[str, SmallDisk]]:
    mounted: dict[str, SmallDisk] = {}
    try:
        for number in (1, 2, 3):
            mounted[f"n{number}"] = SmallDisk(tmp_path / f"n{number}", DISK_BYTES)
        yield mounted
    finally:
        for disk in mounted.values():
            disk.close()


@pytest.fixture
async def cluster(tmp_path: Path, disks: dict[str, SmallDisk]) -> AsyncIterator[LogCluster]:
    cluster = LogCluster(tmp_path, 3)
    await cluster.start()
    await cluster.wait_connected()  # a member that is not connected counts as having no space
    yield cluster
    await cluster.close()


class Writers:
    """Clients that write through every node as fast as possible and record the outcomes."""

    def __init__(self, cluster: LogCluster) -> None:
        self.acknowledged: list[bytes] = []
        self._responded = asyncio.Event()
        self.rejected: dict[str, list[LogError]] = {node: [] for node in cluster.clients}
        self.tasks = [asyncio.create_task(self._write(node, client)) for node, client in cluster.clients.items()]

    async def _write(self, node: str, client: LogClient) -> None:
        number = 0
        while True:
            number += 1
            command = f"{node} {number}".encode().ljust(ledger.NAME_BYTES) + bytes(2000)
            try:
                await client.propose(command, timeout_s=5)
            except LogError as error:
                self.rejected[node].append(error)
                await asyncio.wait((client.closed,), timeout=AGAIN_AFTER_S)
            else:
                self.acknowledged.append(command[: ledger.NAME_BYTES])
                self._responded.set()

    async def more(self, count: int) -> None:
        """Wait until `count` more commands are acknowledged."""
        wanted = len(self.acknowledged) + count
        async with asyncio.timeout(30):
            while len(self.acknowledged) < wanted:
                self._responded.clear()
                await self._responded.wait()

    async def end(self) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)


def rejects_clients(client: LogClient) -> bool:
    return client.status.rejects_clients


@pytest.mark.long
async def test_leader_with_low_disk_transfers_leadership_and_rejects_only_its_own_clients(
    cluster: LogCluster, disks: dict[str, SmallDisk]
) -> None:
    low = await cluster.leader()
    writers = Writers(cluster)
    await writers.more(100)
    term = cluster.clients[low].status.term
    disks[low].fill(leave_bytes=LOW_BYTES)
    others = [node for node in cluster.clients if node != low]
    new = await cluster.leader(among=others)
    await cluster.until(lambda: rejects_clients(cluster.clients[low]))
    assert cluster.clients[new].status.term == term + 1, "exactly one leadership transfer"
    await writers.more(100)
    assert not any(rejects_clients(cluster.clients[node]) for node in others)
    with pytest.raises(DiskFull, match=low) as rejection:
        await cluster.clients[low].propose(b"a client's")
    assert rejection.value.definite
    await cluster.clients[low].propose(b"a result", lane=Lane.WORK)
    await cluster.clients[low].propose(b"a lease", lane=Lane.URGENT)
    disks[low].free()
    await cluster.until(lambda: not rejects_clients(cluster.clients[low]))
    await cluster.clients[low].propose(b"a client's, again")
    await writers.end()
    assert all(type(error) is DiskFull for error in writers.rejected[low])
    await cluster.wait_converged()
    assert cluster.ledger_of(low).keys() >= {*writers.acknowledged, b"a result", b"a client's, again"}


@pytest.mark.parametrize("whose", ["the leader's", *long_cases("a follower's")])
async def test_node_with_full_disk_isolates_itself_and_recovers(
    cluster: LogCluster, disks: dict[str, SmallDisk], whose: str
) -> None:
    leader = await cluster.leader()
    full = leader if whose == "the leader's" else next(node for node in cluster.clients if node != leader)
    others = [node for node in cluster.clients if node != full]
    before = [f"before {number}".encode() for number in range(20)]
    await asyncio.gather(*(cluster.clients[full].propose(command) for command in before))
    disks[full].fill(leave_bytes=FULL_BYTES)

    def is_isolated() -> bool:
        # A leader that has only seen the disk as low also reports no quorum, while it transfers leadership.
        status = cluster.clients[full].status
        return not status.quorum and all(status.peer_errors.values())

    await cluster.until(is_isolated)
    await cluster.leader(among=others)
    for number in range(50):
        await cluster.clients[others[number % 2]].propose(b"%d" % number + bytes(20_000))
    for lane in Lane:
        with pytest.raises(DiskFull):
            await cluster.clients[full].propose(b"anything", lane=lane)
    assert not cluster.clients[full].closed.done(), "the process must survive"
    disks[full].free()
    await cluster.until(lambda: cluster.clients[full].status.quorum and not rejects_clients(cluster.clients[full]))
    await cluster.clients[full].propose(b"after")
    await cluster.wait_converged()
    assert cluster.ledger_of(full).keys() >= {*before, b"after"}


@pytest.mark.long
async def test_all_nodes_reject_clients_when_a_quorum_is_low_on_disk(
    cluster: LogCluster, disks: dict[str, SmallDisk]
) -> None:
    await cluster.leader()
    for node in ("n1", "n2"):
        disks[node].fill(leave_bytes=LOW_BYTES)
    await cluster.until(lambda: all(map(rejects_clients, cluster.clients.values())))
    await cluster.until(lambda: all(item.status.low_disks == ("n1", "n2") for item in cluster.clients.values()))
    with pytest.raises(DiskFull, match="n1, n2"):
        await cluster.clients["n3"].propose(b"a client's")
    for node, client in cluster.clients.items():
        await client.propose(f"{node}'s own".encode(), lane=Lane.WORK)
    await cluster.leader(among=["n3"])  # the node with space must lead
    disks["n2"].free()
    await cluster.until(lambda: not rejects_clients(cluster.clients["n3"]))
    await cluster.clients["n3"].propose(b"a client's")
    await cluster.wait_converged()


class TestFailedCommit:
    """A disk that fills completely, with and without disk monitoring."""

    @pytest.fixture
    def disk(self, tmp_path: Path) -> Iterator[SmallDisk]:
        disk = SmallDisk(tmp_path / "n1", SMALL_BYTES)
        yield disk
        disk.close()

    async def start(self, disk: SmallDisk, *, watches_disk: bool) -> LogClient:
        peers = {"n1": f"127.0.0.1:{free_port()}"}
        argv = ledger.argv(disk.place, "n1", peers, watches_disk=watches_disk)
        return await start_raft_process(argv, disk.place, RaftConfig())

    async def load(self, client: LogClient, size: int = 30_000) -> tuple[list[bytes], LogError]:
        """Write until an error occurs. Return the acknowledged commands and the error."""
        acknowledged: list[bytes] = []
        while True:
            command = (b"%d" % len(acknowledged)).ljust(ledger.NAME_BYTES)
            try:
                await client.propose(command + os.urandom(size))
            except LogError as error:
                return acknowledged, error
            acknowledged.append(command)

    async def test_monitoring_rejects_writes_before_a_commit_fails(self, disk: SmallDisk) -> None:
        """The disk fills slowly enough for checks at 10 Hz. A disk that fills at once still stops the process."""
        client = await self.start(disk, watches_disk=True)
        disk.fill(leave_bytes=SMALL_BYTES // 4)
        acknowledged, error = await self.load(client, 3_000)
        assert type(error) is DiskFull
        assert len(acknowledged) > 10
        await client.propose(b"a lease", lane=Lane.URGENT)
        await client.close()

    async def test_failed_commit_exits_with_a_clear_message_and_loses_nothing(
        self, disk: SmallDisk, capfd: pytest.CaptureFixture[str]
    ) -> None:
        client = await self.start(disk, watches_disk=False)
        acknowledged, error = await self.load(client)
        assert type(error) is OutcomeUnknown
        await client.closed
        await client.close()
        assert client.end == "exit code 74"
        err = capfd.readouterr().err
        assert f"{disk.place}/db is full" in err
        assert FREE_SPACE in err
        assert "Traceback" not in err
        disk.grow(DISK_BYTES)
        client = await self.start(disk, watches_disk=True)
        await client.propose(b"a lease", lane=Lane.URGENT)
        await client.close()
        kept = ledger.Ledger(disk.place)
        assert kept.commands().keys() >= {*acknowledged}
        kept.close()

    async def test_start_on_a_full_disk_fails_without_a_traceback(
        self, disk: SmallDisk, capfd: pytest.CaptureFixture[str]
    ) -> None:
        disk.fill()
        with pytest.raises(LogStartError, match=f"is full .*{FREE_SPACE}"):
            await self.start(disk, watches_disk=True)
        assert "Traceback" not in capfd.readouterr().err
        disk.free()
        client = await self.start(disk, watches_disk=True)
        await client.propose(b"x")
        await client.close()
