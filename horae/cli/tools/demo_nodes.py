"""The demo's `horae serve` processes, which are restarted when killed."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from bench.harness.local_cluster import death_signal
from bench.harness.ports import PORT_FIRST, PORT_LAST
from horae.cli.commands.dev import ensure_secret

HTTP_PORTS = (8101, 8102, 8103)
RAFT_PORTS = (7101, 7102, 7103)
RESTART_AFTER_S = 10.0
"""Delay before restarting a killed node, long enough to watch the failover (about 3 s)."""
PORT_TRIES = 50
"""Number of random port ranges to try if the preferred ports are taken."""
LOG_TAIL_BYTES = 2_000


@dataclass
class DemoNode:
    """One demo node. `exit_status` describes how its process exited and is empty while it runs."""

    node: str
    http: str
    raft: str
    log: Path
    process: asyncio.subprocess.Process | None = None
    exit_status: str = ""

    @property
    def pid(self) -> int | None:
        return None if self.process is None else self.process.pid

    @property
    def condition(self) -> str:
        return self.exit_status or "up"


@dataclass
class DemoNodes:
    """Three nodes with their data in `directory`. `on_change` gets a message when one exits or restarts."""

    directory: Path
    on_change: Callable[[str], None]
    nodes: list[DemoNode] = field(default_factory=list)
    restart_after_s: float = RESTART_AFTER_S
    _monitors: list[asyncio.Task[None]] = field(default_factory=list)

    def __post_init__(self) -> None:
        ports = _free_ports(HTTP_PORTS + RAFT_PORTS)
        for index in range(3):
            name = f"n{index + 1}"
            http, raft = f"127.0.0.1:{ports[index]}", f"127.0.0.1:{ports[index + 3]}"
            self.nodes.append(DemoNode(node=name, http=http, raft=raft, log=self.directory / f"{name}.log"))

    @property
    def addresses(self) -> str:
        return ",".join(f"http://{node.http}" for node in self.nodes)

    async def start(self) -> None:
        ensure_secret(self.directory / "secret")
        for node in self.nodes:
            await self._spawn(node, bootstrap=True)
            self._monitors.append(asyncio.create_task(self._keep_alive(node)))

    async def stop(self) -> None:
        """Kill all nodes. Their data is discarded, so there is no need to drain."""
        for monitor in self._monitors:
            monitor.cancel()
        await asyncio.gather(*self._monitors, return_exceptions=True)
        for node in self.nodes:
            if node.process is not None:
                _kill_group(node.process.pid)
                await node.process.wait()

    def exited(self) -> DemoNode | None:
        """Return a node whose process has exited, or None."""
        return next((node for node in self.nodes if node.exit_status), None)

    async def _spawn(self, node: DemoNode, *, bootstrap: bool) -> None:
        command = self._command(node) + (["--bootstrap"] if bootstrap else [])
        # The child keeps its own copy of the descriptor. A new session shields it from the terminal's Ctrl-C.
        with node.log.open("ab") as log:
            node.process = await asyncio.create_subprocess_exec(
                *command,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                preexec_fn=death_signal(),
            )
        node.exit_status = ""

    def _command(self, node: DemoNode) -> list[str]:
        peers = ",".join(f"{other.node}={other.raft}" for other in self.nodes)
        return [
            *(sys.executable, "-m", "horae", "serve", "--data-dir", str(self.directory / node.node)),
            *("--node-id", node.node, "--http", node.http, "--raft", node.raft, "--peers", peers),
            *("--cluster-secret-file", str(self.directory / "secret")),
        ]

    async def _keep_alive(self, node: DemoNode) -> None:
        while node.process is not None:
            process = node.process
            code = await process.wait()
            node.exit_status = f"killed by {signal.Signals(-code).name}" if code < 0 else f"exited with code {code}"
            self.on_change(
                f"{node.node} (pid {process.pid}) {node.exit_status}; restarting in {self.restart_after_s:g} s"
            )
            _kill_group(process.pid)
            await asyncio.sleep(self.restart_after_s)
            await self._spawn(node, bootstrap=False)
            self.on_change(f"{node.node} restarted with pid {node.pid}")


def tail(log: Path) -> str:
    """Return the end of a node's log for a start-up error message."""
    text = log.read_bytes()[-LOG_TAIL_BYTES:] if log.exists() else b""
    return text.decode("utf-8", "replace")


def _kill_group(group: int) -> None:
    # The Raft process should exit with its node, but the demo must leave nothing behind if it does not.
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(group, signal.SIGKILL)


def _free_ports(preferred: Sequence[int]) -> list[int]:
    """Return the preferred ports if all are free, otherwise as many consecutive free ports."""
    for first in (None, *random.sample(range(PORT_FIRST, PORT_LAST), k=PORT_TRIES)):
        ports = preferred if first is None else range(first, first + len(preferred))
        with contextlib.ExitStack() as held:
            try:
                for port in ports:
                    held.enter_context(_bound(port))
                return list(ports)
            except OSError:
                continue
    raise OSError("no free ports on 127.0.0.1")


def _bound(port: int) -> socket.socket:
    found = socket.socket()
    try:
        found.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        found.bind(("127.0.0.1", port))
    except OSError:
        found.close()
        raise
    return found
