"""Three Raft processes under load, killed and paused. No acknowledged write is lost or duplicated."""

import asyncio
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from raftlog.base.errors import LogClosed, LogError, NoQuorum, OutcomeUnknown
from raftlog.base.interface import EVERY_NODE, Role
from tests.support.raftlog.log_cluster import WAIT_S, LogCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

WORKERS = 16


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LogCluster]:
    cluster = LogCluster(tmp_path, 3)
    await cluster.start()
    yield cluster
    await cluster.close()


class Load:
    """Writers that send unique commands through every node and record each outcome."""

    def __init__(self, cluster: LogCluster) -> None:
        self.cluster = cluster
        self.acknowledged: set[bytes] = set()
        self.unknown: set[bytes] = set()
        self.rejected: set[bytes] = set()
        self.longest_gap_s = 0.0
        """The longest interval between two acknowledgements on any node."""
        self._acknowledged_at_s = time.monotonic()
        self._running = True
        self._count = 0
        self._moved = asyncio.Event()
        self._workers = [asyncio.create_task(self._work(number)) for number in range(WORKERS)]

    async def _work(self, number: int) -> None:
        while self._running:
            nodes = sorted(self.cluster.clients)
            self._count += 1
            await self._write(nodes[number % len(nodes)], b"command %d" % self._count)

    async def _write(self, node: str, command: bytes) -> None:
        try:
            await self.cluster.clients[node].propose(command)
        except OutcomeUnknown:
            self.unknown.add(command)
        except LogError:
            self.rejected.add(command)
            await asyncio.sleep(0.01)
        else:
            self.acknowledged.add(command)
            now_s = time.monotonic()
            self.longest_gap_s = max(self.longest_gap_s, now_s - self._acknowledged_at_s)
            self._acknowledged_at_s = now_s
            self._moved.set()

    async def wait_for_writes(self, count: int = 200) -> None:
        """Wait until `count` more commands are acknowledged."""
        wanted = len(self.acknowledged) + count
        async with asyncio.timeout(30):
            while len(self.acknowledged) < wanted:
                self._moved.clear()
                await self._moved.wait()

    async def end(self) -> None:
        self._running = False
        await asyncio.gather(*self._workers)

    def check(self, ledger: dict[bytes, int]) -> None:
        assert self.acknowledged - set(ledger) == set(), "acknowledged and lost"
        assert {command for command, times in ledger.items() if times != 1} == set(), "applied more than once"
        assert not self.rejected & set(ledger), "applied despite a definite error"
        assert set(ledger) <= self.acknowledged | self.unknown


async def settled(cluster: LogCluster, load: Load) -> None:
    """Stop the load and check every node's state."""
    await load.end()
    assert len(cluster.clients) == 3
    await cluster.wait_converged()
    for node in cluster.clients:
        load.check(cluster.ledger_of(node))


async def test_writes_through_every_node_are_applied_once_everywhere(cluster: LogCluster) -> None:
    await cluster.leader()
    load = Load(cluster)
    await load.wait_for_writes(1000)
    await settled(cluster, load)
    assert not load.unknown | load.rejected


@pytest.mark.long
async def test_killing_the_leader_causes_only_a_short_pause(cluster: LogCluster) -> None:
    load = Load(cluster)
    await load.wait_for_writes()
    for _ in range(2):
        load.longest_gap_s = 0.0
        victim = await cluster.leader()
        await cluster.kill(victim)
        await cluster.leader()
        await load.wait_for_writes()
        print(f"leader {victim} killed: longest gap {load.longest_gap_s:.2f} s")
        assert load.longest_gap_s < 5
        await cluster.start(victim)
        await load.wait_for_writes()
    await settled(cluster, load)


@pytest.mark.long
async def test_leadership_transfer_is_faster_than_an_election(cluster: LogCluster) -> None:
    """An election could not start before the minimum election timeout of 0.6 s."""
    load = Load(cluster)
    await load.wait_for_writes()
    gaps_s = []
    for _ in range(3):
        await cluster.wait_connected()
        await asyncio.gather(*(client.read_index(timeout_s=WAIT_S) for client in cluster.clients.values()))
        load.longest_gap_s = 0.0
        leader = await cluster.leader()
        assert await cluster.clients[leader].transfer_leadership()
        assert cluster.clients[leader].status.leader in set(cluster.clients) - {leader}
        leaving = cluster.clients.pop(leader)
        await leaving.close()
        await load.wait_for_writes()
        gaps_s.append(round(load.longest_gap_s, 3))
        await cluster.start(leader)
    print(f"leadership transferred: longest gaps {gaps_s} s")
    assert min(gaps_s) < 0.3
    await settled(cluster, load)


@pytest.mark.long
async def test_killing_a_follower_does_not_interrupt_writes(cluster: LogCluster) -> None:
    load = Load(cluster)
    await load.wait_for_writes()
    leader = await cluster.leader()
    victim = min(set(cluster.clients) - {leader})
    await cluster.kill(victim)
    await load.wait_for_writes()
    assert await cluster.leader() == leader
    await cluster.start(victim)
    await load.wait_for_writes()
    await settled(cluster, load)


@pytest.mark.long
async def test_killing_all_nodes_loses_no_acknowledged_write(cluster: LogCluster) -> None:
    load = Load(cluster)
    await load.wait_for_writes(500)
    await asyncio.gather(*(cluster.kill(node) for node in [*cluster.clients]), load.end(), return_exceptions=False)
    await cluster.start()
    await settled(cluster, load)


@pytest.mark.long
async def test_paused_leader_is_replaced_and_returns_as_a_follower(cluster: LogCluster) -> None:
    load = Load(cluster)
    await load.wait_for_writes()
    stopped = await cluster.leader()
    others = sorted(set(cluster.clients) - {stopped})
    load.longest_gap_s = 0.0
    cluster.stop(stopped)
    await cluster.leader(among=others)
    await load.wait_for_writes()
    print(f"leader {stopped} stopped: longest gap {load.longest_gap_s:.2f} s")
    assert load.longest_gap_s < 5
    await asyncio.sleep(3.0)
    cluster.resume(stopped)
    await cluster.until(
        lambda: (
            cluster.clients[stopped].status.role is Role.FOLLOWER and cluster.clients[stopped].status.leader in others
        )
    )
    await load.wait_for_writes()
    await settled(cluster, load)


async def test_writes_wait_for_a_quorum_and_resume_when_it_returns(cluster: LogCluster) -> None:
    leader = await cluster.leader()
    client = cluster.clients[leader]
    for node in sorted(set(cluster.clients) - {leader}):
        await cluster.kill(node)
    with pytest.raises(OutcomeUnknown):
        await client.propose(b"alone", timeout_s=0.5)
    with pytest.raises(NoQuorum):
        await client.read_index(timeout_s=0.5)
    await cluster.until(lambda: not client.status.quorum)
    waiting = asyncio.create_task(client.propose(b"patient", timeout_s=30))
    await cluster.start(*sorted(set(cluster.peers) - {leader}))
    await waiting
    await cluster.wait_converged()
    assert cluster.ledger_of(leader)[b"patient"] == 1
    assert cluster.ledger_of(leader).get(b"alone", 1) == 1


async def test_read_index_covers_writes_acknowledged_on_other_nodes(cluster: LogCluster) -> None:
    await cluster.leader()
    for number in range(50):
        writer, reader = (sorted(cluster.clients)[index % 3] for index in (number, number + 1))
        command = b"write %d" % number
        await cluster.clients[writer].propose(command)
        await cluster.clients[reader].read_index()
        assert cluster.ledger_of(reader)[command] == 1


async def test_events_reach_subscribed_nodes(cluster: LogCluster) -> None:
    await cluster.leader()
    heard: dict[str, list[bytes]] = {node: [] for node in cluster.clients}
    at_last = {node: asyncio.Event() for node in cluster.clients}
    for node, client in cluster.clients.items():
        client.subscribe(node, lambda index, bodies, node=node: heard[node].extend(bodies))  # type: ignore[misc]
        client.subscribe(EVERY_NODE, lambda index, bodies, node=node: at_last[node].set())  # type: ignore[misc]
        await client.read_index()  # ensures that the subscriptions have been processed
    for node in heard:
        await cluster.clients["n1"].propose(b"event:" + node.encode())
    await cluster.clients["n1"].propose(b"event:")
    async with asyncio.timeout(10):
        await asyncio.gather(*(event.wait() for event in at_last.values()))
    assert heard == {node: [b"event:" + node.encode()] for node in heard}


async def test_cluster_continues_after_the_leader_is_closed(cluster: LogCluster) -> None:
    leader = await cluster.leader()
    client = cluster.clients.pop(leader)
    await client.close()
    with pytest.raises(LogClosed):
        await client.propose(b"x")
    await cluster.leader()
    assert await cluster.clients[min(cluster.clients)].propose(b"y") == b"1"
