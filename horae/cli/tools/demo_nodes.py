"""The demo's `horae serve` processes, which are restarted when killed."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

from horae.cli.commands.dev import free_port
from node.launcher.cluster import LocalCluster
from node.launcher.process import NodeProcess

PORTS = (8101, 7101, 8102, 7102, 8103, 7103)
"""The HTTP and Raft port of each node. If one is taken, all nodes get other ports."""
RESTART_AFTER_S = 10.0
"""Delay before restarting a killed node, long enough to watch the failover (about 3 s)."""


class DemoNodes:
    """Three nodes with their data in `directory`. `on_change` gets a message when one exits or restarts.

    `options` are passed to LocalCluster.
    """

    def __init__(self, directory: Path, on_change: Callable[[str], None], **options: Any) -> None:
        are_free = all(free_port(port) == port for port in PORTS)
        self._cluster = LocalCluster(directory, ports=PORTS if are_free else (), **options)
        self.nodes = list(self._cluster.processes.values())
        self.addresses = ",".join(self._cluster.urls.values())
        self._on_change = on_change
        self._monitors: list[asyncio.Task[None]] = []

    def start(self) -> None:
        self._cluster.start(*self._cluster.places)
        self._monitors = [asyncio.create_task(self._keep_alive(node)) for node in self.nodes]

    async def stop(self) -> None:
        """Kill all nodes. Their data is discarded, so there is no need to drain."""
        for monitor in self._monitors:
            monitor.cancel()
        await asyncio.gather(*self._monitors, return_exceptions=True)
        await self._cluster.close()

    def exited(self) -> NodeProcess | None:
        """Return a node whose process has exited, or None."""
        return next((node for node in self.nodes if node.exit_status), None)

    async def _keep_alive(self, node: NodeProcess) -> None:
        while True:
            await node.wait()
            pid = self._cluster.pid(node.name)
            self._on_change(f"{node.name} (pid {pid}) {node.exit_status}; restarting in {RESTART_AFTER_S:g} s")
            await self._cluster.kill(node.name)  # The Raft process should have exited with its node.
            await asyncio.sleep(RESTART_AFTER_S)
            self._cluster.start(node.name)
            self._on_change(f"{node.name} restarted with pid {node.pid}")
