"""A cluster of real Raft processes on the loopback interface."""

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

from horae.server.raft_process import start_raft_process
from node.launcher.ports import PortBlock
from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogError
from raftlog.base.interface import Role
from raftlog.ipc.client import LogClient
from tests.support.raftlog import ledger

WAIT_S = 30.0
KEEPALIVE_S = 1.0


class LogCluster:
    """`size` members n1, n2, ... with data under `root`. `clients` holds the running ones.

    `raft` overrides RaftConfig fields.
    """

    def __init__(self, root: Path, size: int, *, raft: Mapping[str, int] | None = None) -> None:
        self.root = root
        self.raft = raft
        self._ports = PortBlock(size)
        self.peers = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(self._ports.ports, 1)}
        self.clients: dict[str, LogClient] = {}
        self._keepalives: dict[str, asyncio.Task[None]] = {}

    def data_dir(self, node: str) -> Path:
        return self.root / node

    async def start(self, *nodes: str, **options: Any) -> None:
        """Start these nodes, or all of them. The options are those of `ledger.argv`."""
        started = await asyncio.gather(*(self._started(node, **options) for node in nodes or self.peers))
        self.clients.update(zip(nodes or self.peers, started, strict=True))
        for node in nodes or self.peers:
            self._keepalives[node] = asyncio.create_task(keep_alive(self.clients[node]))
        if not nodes:  # a new cluster accepts proposals only once it is founded
            await self.until(lambda: all(client.status.cluster_id for client in started))

    async def _started(self, node: str, **options: Any) -> LogClient:
        argv = ledger.argv(self.data_dir(node), node, self.peers, raft=self.raft, **options)
        return await start_raft_process(argv, self.data_dir(node), RaftConfig())

    async def kill(self, node: str) -> None:
        """Kill a node with SIGKILL and wait for it to exit."""
        client = self.clients.pop(node)
        self._keepalives.pop(node).cancel()
        self.signal_to(client, signal.SIGKILL)
        await client.closed
        await client.close()

    def stop(self, node: str) -> None:
        self.signal_to(self.clients[node], signal.SIGSTOP)

    def resume(self, node: str) -> None:
        self.signal_to(self.clients[node], signal.SIGCONT)

    @staticmethod
    def signal_to(client: LogClient, number: int) -> None:
        assert client.process_id is not None
        os.kill(client.process_id, number)

    async def close(self) -> None:
        for requester in self._keepalives.values():
            requester.cancel()
        for client in self.clients.values():
            with contextlib.suppress(ProcessLookupError):
                self.signal_to(client, signal.SIGCONT)
        await asyncio.gather(*(client.close() for client in self.clients.values()))
        self.clients.clear()
        self._ports.release()

    async def leader(self, *, among: Iterable[str] | None = None) -> str:
        """Wait for a leader with a quorum and return its ID."""

        def leading() -> str | None:
            for node in among or self.clients:
                status = self.clients[node].status
                if status.role is Role.LEADER and status.quorum:
                    return node
            return None

        await self.until(lambda: leading() is not None)
        leader = leading()
        assert leader is not None
        return leader

    async def until(self, condition: Callable[[], bool], *, timeout_s: float = WAIT_S) -> None:
        """Wait for a condition, checking it on every status update."""
        notified = asyncio.Event()
        for client in self.clients.values():
            client.on_status(lambda status: notified.set())
        async with asyncio.timeout(timeout_s):
            while not condition():
                notified.clear()
                await notified.wait()

    async def wait_connected(self) -> None:
        """Wait until every node is connected to every other. Until then, a restarted node does not vote."""
        await self.until(lambda: not any(any(client.status.peer_errors.values()) for client in self.clients.values()))

    async def wait_converged(self) -> None:
        """Wait until all running nodes have the same applied index, and assert that their states match."""
        await asyncio.gather(*(client.read_index(timeout_s=WAIT_S) for client in self.clients.values()))
        ledgers = [ledger.Ledger(self.data_dir(node)) for node in self.clients]
        try:
            async with asyncio.timeout(WAIT_S):
                while True:
                    summaries = {opened.summary() for opened in ledgers}  # read once: a write may be in flight
                    if len({applied_index for applied_index, *_ in summaries}) == 1:
                        break
                    await asyncio.gather(*(client.read_index(timeout_s=WAIT_S) for client in self.clients.values()))
            assert len(summaries) == 1
        finally:
            for opened in ledgers:
                opened.close()

    def ledger_of(self, node: str) -> dict[bytes, int]:
        opened = ledger.Ledger(self.data_dir(node))
        try:
            return opened.commands()
        finally:
            opened.close()


async def keep_alive(client: LogClient) -> None:
    """Send a request every second, as a node process does, so that a leader does not consider its client hung."""
    while not client.closed.done():
        with contextlib.suppress(LogError, TimeoutError):
            await client.read_index()
        await asyncio.wait([client.closed], timeout=KEEPALIVE_S)
