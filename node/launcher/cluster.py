"""A cluster of real `horae serve` processes on loopback. Each node can be stopped, killed, paused and restarted."""

import asyncio
import signal
import ssl
from collections.abc import Mapping, Sequence
from pathlib import Path

import aiohttp

from node.launcher.client import NodeClient
from node.launcher.ports import PortBlock
from node.launcher.process import HORAE, NodePlace, NodeProcess, ensure_secret

START_TIMEOUT_S = 120.0
"""Seconds to wait for nodes to start. A busy machine can take 30 s only to load their code."""
STOP_TIMEOUT_S = 35.0
"""Seconds to wait for a node to exit. It exceeds the longest shutdown with default settings (30 s)."""
PROBE_TIMEOUT_S = 2.0
POLL_EVERY_S = 0.05


class NodeDied(Exception):
    """A node exited unexpectedly. The message includes the end of its log."""


class LocalCluster:
    """A cluster with its data under `root`. As an async context manager, it enters with all nodes ready.

    It has `size` members and `learners` prospective members (n1, n2, …). Every node runs `program` with `flags` and
    `environment`. If the flags enable TLS, `ca` is the CA file that verifies the nodes. `ports` are the HTTP and Raft
    port of each node in turn; by default, free ones are reserved.
    """

    def __init__(
        self,
        root: Path,
        *,
        size: int = 3,
        learners: int = 0,
        flags: Sequence[str] = (),
        environment: Mapping[str, str] | None = None,
        ca: Path | None = None,
        ports: Sequence[int] = (),
        program: Sequence[str] = HORAE,
        start_timeout_s: float = START_TIMEOUT_S,
    ) -> None:
        self._root = root
        self._reserved: list[PortBlock] = []
        names = [f"n{number}" for number in range(1, size + learners + 1)]
        scheme = "http" if ca is None else "https"
        self.places = loopback_places(root, names, ports or self._reserve(2 * len(names)), scheme)
        self.secret_file = root / "secret"
        self.processes = {name: NodeProcess(place) for name, place in self.places.items()}
        """The nodes and the workers by name."""
        self.node_environments: dict[str, Mapping[str, str]] = {}
        """Extra environment variables by node, used from its next start."""
        self._members = names[:size]
        self._tls = None if ca is None else ssl.create_default_context(cafile=ca)
        self._program = program
        self._flags = flags
        self._environment = {"HORAE_BOOTSTRAP_WAIT_S": "0", **(environment or {})}
        self._start_timeout_s = start_timeout_s

    async def __aenter__(self) -> LocalCluster:
        try:
            self.start(*self.places)
            await self.wait_ready(*self.places, timeout_s=self._start_timeout_s)
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *failure: object) -> None:
        await self.close()

    @property
    def urls(self) -> dict[str, str]:
        return {name: place.url for name, place in self.places.items()}

    @property
    def running(self) -> list[str]:
        return [name for name, process in self.processes.items() if process.pid is not None]

    def pid(self, name: str) -> int:
        """Return the process ID of a node's latest start."""
        popen = self.processes[name].popen
        assert popen is not None
        return popen.pid

    def start(self, *names: str, flags: Sequence[str] = ()) -> None:
        """Start nodes with extra `flags`, without waiting for them. Only a member's first start has --bootstrap."""
        ensure_secret(self.secret_file)
        for name in names:
            place = self.places[name]
            place.data_dir.mkdir(exist_ok=True)
            peers = [peer for peer in self.places.values() if peer.name in (*self._members, name)]
            arguments = place.serve_arguments(peers, self.secret_file)
            if name in self._members and self.processes[name].popen is None:
                arguments.append("--bootstrap")
            self.start_process(name, [*self._program, *arguments, *self._flags, *flags])

    def start_worker(self, name: str, token_file: Path, *, join: Sequence[str] = (), flags: Sequence[str] = ()) -> None:
        """Start or restart a stateless worker, which joins the members `join` (by default, all).

        It is then controlled by name like a node, but is not in `places`.
        """
        members = [self.places[member] for member in join or self._members]
        arguments = self._process(name).place.worker_arguments(members, token_file)
        self.start_process(name, [*self._program, *arguments, *flags])

    def start_process(self, name: str, command: Sequence[str]) -> None:
        """Start any command, as a process that is controlled by name and killed with the cluster."""
        self._process(name).start(command, {**self._environment, **self.node_environments.get(name, {})})

    async def wait_ready(self, *names: str, timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait until each node's /readyz returns 200. Raises TimeoutError, or NodeDied if a node exits."""
        connector = aiohttp.TCPConnector(ssl=True if self._tls is None else self._tls)
        async with asyncio.timeout(timeout_s), aiohttp.ClientSession(connector=connector) as session:
            await asyncio.gather(*(self._wait_ready(session, name) for name in names))

    async def _wait_ready(self, session: aiohttp.ClientSession, name: str) -> None:
        client = NodeClient(session, self.processes[name].place.url)
        while await client.try_request("GET", "/readyz", timeout_s=PROBE_TIMEOUT_S) is None:
            self.check_alive(name)
            await asyncio.sleep(POLL_EVERY_S)

    def check_alive(self, *names: str) -> None:
        """Raise NodeDied if any named node (by default, any started node) has exited."""
        for name in names or self.processes:
            if status := self.processes[name].exit_status:
                raise NodeDied(f"{name} {status}:\n{self.log_tail(name)}")

    async def wait_exit(self, name: str, *, timeout_s: float = START_TIMEOUT_S) -> int:
        """Wait until a node and its Raft process have exited, and return the node's exit code. Raises TimeoutError."""
        async with asyncio.timeout(timeout_s):
            return await self.processes[name].wait(group=True)

    def log_tail(self, name: str, lines: int = 30) -> str:
        return self.processes[name].log_tail(lines)

    async def stop(self, name: str, *, timeout_s: float = STOP_TIMEOUT_S) -> float:
        """Drain a node with SIGTERM and return the seconds until it exited. Raises TimeoutError."""
        loop = asyncio.get_running_loop()
        started = loop.time()
        self.processes[name].signal(signal.SIGTERM)
        await self.wait_exit(name, timeout_s=timeout_s)
        return loop.time() - started

    async def kill(self, *names: str, parent_only: bool = False) -> None:
        """SIGKILL each node and, unless `parent_only`, its Raft process. Wait until both processes have exited."""
        for name in names:
            process = self.processes[name]
            (process.signal if parent_only else process.signal_group)(signal.SIGKILL)
        await asyncio.gather(*(self.wait_exit(name, timeout_s=STOP_TIMEOUT_S) for name in names))

    def pause(self, name: str) -> None:
        """Send SIGSTOP to the node process and its Raft process."""
        self.processes[name].signal_group(signal.SIGSTOP)

    def resume(self, name: str) -> None:
        self.processes[name].signal_group(signal.SIGCONT)

    async def close(self) -> None:
        """Kill all remaining processes, and release the ports."""
        async with asyncio.timeout(STOP_TIMEOUT_S):
            await asyncio.gather(*(process.close() for process in self.processes.values()))
        for block in self._reserved:
            block.release()

    def _process(self, name: str) -> NodeProcess:
        if name not in self.processes:
            self.processes[name] = NodeProcess(loopback_places(self._root, [name], self._reserve(2))[name])
        return self.processes[name]

    def _reserve(self, count: int) -> list[int]:
        self._reserved.append(PortBlock(count))
        return self._reserved[-1].ports


def loopback_places(
    root: Path, names: Sequence[str], ports: Sequence[int], scheme: str = "http"
) -> dict[str, NodePlace]:
    """Give each name two of the `ports` on 127.0.0.1: the first for HTTP, and the second for Raft."""
    return {
        name: NodePlace(root=root, name=name, http=f"127.0.0.1:{http}", raft=f"127.0.0.1:{raft}", scheme=scheme)
        for name, http, raft in zip(names, ports[::2], ports[1::2], strict=True)
    }
