"""The interface of a benchmark, and the environment in which it runs."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from bench.harness.api import Api
from bench.harness.receiver import Receiver
from bench.harness.stats import Round
from node.base.clock import Clock
from node.launcher.cluster import LocalCluster


@dataclass(frozen=True, kw_only=True, slots=True)
class Environment:
    """The resources of one round of one benchmark."""

    directory: Path
    """An empty directory on the disk under test. It is deleted after the round."""
    clock: Clock
    receiver: Receiver
    progress: Callable[[str], None]

    @asynccontextmanager
    async def cluster(self, name: str = "cluster", **options: Any) -> AsyncIterator[tuple[LocalCluster, Api]]:
        """Run a ready cluster and a client for it. Without `options`, it has three nodes with default settings."""
        self.progress("starting the cluster")
        trust = {"SSL_CERT_FILE": str(self.receiver.trusted)}
        async with (
            LocalCluster(self.directory / name, environment=trust, **options) as cluster,
            Api(cluster.urls) as api,
        ):
            yield cluster, api

    async def sleep_until(self, unix_s: float) -> None:
        await asyncio.sleep(unix_s - self.clock.wall_ms() / 1000)


class Benchmark(Protocol):
    """A benchmark. Implement it as a frozen dataclass: `horae bench --set` changes its fields."""

    @property
    def description(self) -> str:
        """A short description of the load, including its size."""

    async def measure(self, env: Environment) -> Round:
        """Run one round and return its figures. Raises BenchFailed if it cannot measure them."""
