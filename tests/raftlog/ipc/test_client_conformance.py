"""The conformance suite, run against LogClient with a single node, a leader and a follower."""

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from raftlog.ipc.client import LogClient
from tests.support.marks import long_cases
from tests.support.raftlog.conformance import LogConformance
from tests.support.raftlog.ledger import Ledger
from tests.support.raftlog.log_cluster import LogCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]


class ProcessHarness:
    """One node of a cluster."""

    def __init__(self, cluster: LogCluster, node: str) -> None:
        self._cluster = cluster
        self._node = node
        self._ledger = Ledger(cluster.data_dir(node))

    @property
    def log(self) -> LogClient:
        return self._cluster.clients[self._node]

    def applied(self) -> tuple[int, int]:
        return self._ledger.summary()[:2]

    async def restart(self) -> None:
        await self.log.close()
        await self._cluster.start(self._node)

    def close(self) -> None:
        self._ledger.close()


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=["alone", "follower", *long_cases("leader")])
async def role(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> AsyncIterator[tuple[str, LogCluster]]:
    cluster = LogCluster(tmp_path_factory.mktemp("cluster"), 1 if request.param == "alone" else 3)
    await cluster.start()
    yield request.param, cluster
    await cluster.close()


@pytest_asyncio.fixture(loop_scope="module")
async def harness(role: tuple[str, LogCluster]) -> AsyncIterator[ProcessHarness]:
    name, cluster = role
    closed = [node for node, client in cluster.clients.items() if client.closed.done()]
    if closed:
        await cluster.start(*closed)
    leader = await cluster.leader()
    created = ProcessHarness(cluster, leader if name != "follower" else min(set(cluster.clients) - {leader}))
    yield created
    created.close()


class TestLogClient(LogConformance):
    """The cases are in tests/support/raftlog/conformance.py."""
