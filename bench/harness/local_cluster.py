"""A cluster of real `horae serve` processes on loopback, for benchmarks and cluster tests.

Each node has its own process group and data directory, and can be stopped, killed, paused and restarted.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import secrets
import signal
import ssl
import subprocess
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType

import aiohttp

from bench.harness.ports import PortBlock
from node.base.clock import Clock, SystemClock

START_TIMEOUT_S = 30.0
STOP_TIMEOUT_S = 35.0
"""Seconds to wait for a node to exit. It exceeds the longest shutdown with default settings (30 s)."""
POLL_EVERY_S = 0.05
PR_SET_PDEATHSIG = 1
ENTRY = "from horae.cli.main import main; main()"


class NodeDied(Exception):
    """A node exited unexpectedly. The message includes the end of its log."""


@dataclass(frozen=True, kw_only=True, slots=True)
class NodePlace:
    """A node's addresses and file paths."""

    name: str
    http: str
    raft: str
    data_dir: Path
    log: Path
    scheme: str = "http"

    @property
    def url(self) -> str:
        return f"{self.scheme}://{self.http}"


class LocalCluster:
    """A cluster with its data under `root`. As an async context manager, it enters with all nodes ready.

    It has `size` members and `learners` prospective members (n1, n2, …). `flags` are
    passed to every node. If the flags enable TLS, `ca` is the CA file that verifies the nodes.
    """

    def __init__(
        self,
        root: Path,
        *,
        size: int = 3,
        learners: int = 0,
        flags: Sequence[str] = (),
        environment: Mapping[str, str] | None = None,
        clock: Clock | None = None,
        ca: Path | None = None,
        start_timeout_s: float = START_TIMEOUT_S,
    ) -> None:
        self._tls = None if ca is None else ssl.create_default_context(cafile=ca)
        self._ports = PortBlock(2 * (size + learners))
        self._members = [f"n{number}" for number in range(1, size + 1)]
        self._learners = [f"n{number}" for number in range(size + 1, size + learners + 1)]
        names = [*self._members, *self._learners]
        self.places = _places(root, names, self._ports.ports, "http" if ca is None else "https")
        self.secret_file = root / "secret"
        self._start_timeout_s = start_timeout_s
        self._flags = tuple(flags)
        self._environment = dict(environment or {})
        self.node_environments: dict[str, Mapping[str, str]] = {}
        """Extra environment variables by node, used from its next start."""
        self._clock = clock or SystemClock()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._started: set[str] = set()
        self._workers: dict[str, tuple[NodePlace, PortBlock]] = {}

    async def __aenter__(self) -> LocalCluster:
        try:
            self.start(*self.places)
            await self.wait_ready(*self.places, timeout_s=self._start_timeout_s)
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    @property
    def urls(self) -> dict[str, str]:
        return {name: place.url for name, place in self.places.items()}

    @property
    def running(self) -> list[str]:
        return [name for name, process in self._processes.items() if process.poll() is None]

    def pid(self, name: str) -> int:
        return self._processes[name].pid

    def memory_bytes(self, name: str) -> int:
        """Return the resident memory of a node's processes, without mapped files such as the database."""
        entries = (entry for entry in Path("/proc").iterdir() if entry.name.isdigit())
        return sum(_anonymous_bytes(entry) for entry in entries if _group_and_state(entry) == (self.pid(name), True))

    def start(self, *names: str, flags: Sequence[str] = ()) -> None:
        """Start nodes with extra `flags`, without waiting for them. Only a node's first start has --bootstrap."""
        self._write_secret()
        for name in names:
            self.places[name].data_dir.mkdir(parents=True, exist_ok=True)
            self.start_process(name, ["-c", ENTRY, *self._arguments(self.places[name]), *flags])

    def start_worker(self, name: str, token_file: Path, *, join: Sequence[str] = (), flags: Sequence[str] = ()) -> None:
        """Start or restart a stateless worker, which joins the members `join` (by default, all) and may call loopback.

        It is then controlled by name like a node, but is not in `places`.
        """
        urls = ",".join(self.places[member].url for member in join or self._members)
        arguments = ["-c", ENTRY, "worker", "--join", urls, "--token-file", str(token_file), "--node-id", name]
        self.start_process(name, [*arguments, "--http", self.place(name).http, "--allow-egress", "127.0.0.0/8", *flags])

    def place(self, name: str) -> NodePlace:
        """Return the addresses and paths of a node or a worker."""
        if name not in self.places and name not in self._workers:
            block = PortBlock(2)
            self._workers[name] = _places(self.secret_file.parent, [name], block.ports, "http")[name], block
        return self.places.get(name) or self._workers[name][0]

    def start_process(self, name: str, arguments: Sequence[str]) -> None:
        """Start Python with these arguments, as a process that is controlled by name and killed with the cluster."""
        with self.place(name).log.open("ab") as log:
            self._processes[name] = subprocess.Popen(
                [sys.executable, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,  # signals to the group also reach the Raft process
                env=_environment({**self._environment, **self.node_environments.get(name, {})}),
                preexec_fn=death_signal(),
            )
        self._started.add(name)

    async def wait_ready(self, *names: str, timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait until each node's /readyz returns 200. Raises TimeoutError, or NodeDied if a node exits."""
        connector = aiohttp.TCPConnector(ssl=True if self._tls is None else self._tls)
        async with asyncio.timeout(timeout_s), aiohttp.ClientSession(connector=connector) as session:
            await asyncio.gather(*(self._wait_ready(session, name) for name in names))

    async def _wait_ready(self, session: aiohttp.ClientSession, name: str) -> None:
        while not await _responds(session, f"{self.place(name).url}/readyz"):
            self.check_alive(name)
            await asyncio.sleep(POLL_EVERY_S)

    def check_alive(self, *names: str) -> None:
        """Raise NodeDied if any named node (by default, any started node) has exited."""
        for name in names or tuple(self._processes):
            code = self._processes[name].poll()
            if code is not None:
                raise NodeDied(f"{name} exited with code {code}:\n{self.log_tail(name)}")

    async def wait_exit(self, name: str, *, timeout_s: float = START_TIMEOUT_S) -> int:
        """Wait until a node exits by itself, and return its exit code. Raises TimeoutError."""
        await self._wait_gone(name, timeout_s)
        return self._processes[name].returncode

    def log_tail(self, name: str, lines: int = 30) -> str:
        text = self.place(name).log.read_text(errors="replace")
        return "\n".join(text.splitlines()[-lines:])

    async def stop(self, name: str, *, timeout_s: float = STOP_TIMEOUT_S) -> float:
        """Drain a node with SIGTERM and return the seconds until it exited. Raises TimeoutError."""
        started = self._clock.monotonic()
        self._processes[name].terminate()
        await self._wait_gone(name, timeout_s)
        return self._clock.monotonic() - started

    async def kill(self, *names: str, parent_only: bool = False) -> None:
        """SIGKILL each node and, unless `parent_only`, its Raft process. Wait until both processes have exited."""
        for name in names:
            if parent_only:
                self._processes[name].kill()
            else:
                self._signal(name, signal.SIGKILL)
        await asyncio.gather(*(self._wait_gone(name, STOP_TIMEOUT_S) for name in names))

    def pause(self, name: str) -> None:
        """Send SIGSTOP to the node process and its Raft process."""
        self._signal(name, signal.SIGSTOP)

    def resume(self, name: str) -> None:
        self._signal(name, signal.SIGCONT)

    async def close(self) -> None:
        """Kill all remaining processes, including Raft processes left behind by nodes that exited."""
        await self.kill(*self._processes)
        self._processes.clear()
        for place in self.places.values():
            stop_supervisors(place.data_dir)
        self._ports.release()
        for place, block in self._workers.values():
            stop_supervisors(place.data_dir)
            block.release()

    def _arguments(self, place: NodePlace) -> Iterable[str]:
        named = [*self._members, place.name] if place.name in self._learners else self._members
        peers = ",".join(f"{name}={self.places[name].raft}" for name in named)
        yield from ("serve", "--data-dir", str(place.data_dir), "--node-id", place.name)
        yield from ("--http", place.http, "--raft", place.raft, "--peers", peers)
        yield from ("--cluster-secret-file", str(self.secret_file))
        if place.name in self._members and place.name not in self._started:
            yield "--bootstrap"
        yield from self._flags

    def _write_secret(self) -> None:
        if not self.secret_file.exists():
            self.secret_file.parent.mkdir(parents=True, exist_ok=True)
            self.secret_file.touch(mode=0o600)
            self.secret_file.write_text(secrets.token_hex(32))

    def _signal(self, name: str, number: signal.Signals) -> None:
        try:
            os.killpg(self._processes[name].pid, number)
        except ProcessLookupError:
            return

    async def _wait_gone(self, name: str, timeout_s: float) -> None:
        async with asyncio.timeout(timeout_s):
            while not self._is_gone(name):  # noqa: ASYNC110  (there is no event to wait for)
                await asyncio.sleep(POLL_EVERY_S)

    def _is_gone(self, name: str) -> bool:
        process = self._processes[name]
        return process.poll() is not None and not _group_is_alive(process.pid)


def stop_supervisors(data_dir: Path) -> None:
    """Make the supervisors of a stopped node kill their attempts and exit, by removing their sockets."""
    for socket in data_dir.glob("supervisor/*.sock"):
        socket.unlink(missing_ok=True)


def death_signal() -> Callable[[], None] | None:
    """Return a preexec_fn that makes Linux kill the child when this process dies, or None on other systems."""
    if not sys.platform.startswith("linux"):
        return None
    library = ctypes.CDLL(None)
    return lambda: library.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def _environment(more: Mapping[str, str]) -> dict[str, str]:
    """Return this process's environment without HORAE_* settings, plus `more`."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("HORAE_")}
    return {**inherited, **more}


def _group_is_alive(group: int) -> bool:
    """Return True if any process in the group is running. Zombies hold no resources and do not count."""
    return any(_group_and_state(entry) == (group, True) for entry in Path("/proc").iterdir() if entry.name.isdigit())


def _anonymous_bytes(entry: Path) -> int:
    try:
        _, resident, shared, *_ = (entry / "statm").read_text().split()
    except (OSError, ValueError):
        return 0
    return (int(resident) - int(shared)) * os.sysconf("SC_PAGE_SIZE")


def _group_and_state(entry: Path) -> tuple[int, bool] | None:
    try:
        after_name = (entry / "stat").read_text().rpartition(")")[2].split()
    except OSError:
        return None
    # A process shows as a zombie once its main thread has exited, but its other threads keep its sockets open.
    return int(after_name[2]), after_name[0] not in "ZX" or int(after_name[17]) > 1


def _places(root: Path, names: Sequence[str], free: Iterable[int], scheme: str) -> dict[str, NodePlace]:
    ports = iter(free)
    return {
        name: NodePlace(
            name=name,
            http=f"127.0.0.1:{next(ports)}",
            raft=f"127.0.0.1:{next(ports)}",
            data_dir=root / name,
            log=root / f"{name}.log",
            scheme=scheme,
        )
        for name in names
    }


async def _responds(session: aiohttp.ClientSession, url: str) -> bool:
    try:
        async with session.get(url, timeout=aiohttp.ClientTimeout(total=2.0)) as response:
            return response.status == 200
    except (aiohttp.ClientError, OSError, TimeoutError):
        return False
