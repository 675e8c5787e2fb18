"""An in-process node with the real state machine, runtime and service, on a log without a network."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from executor.base.interface import Executor
from executor.http.webhook import WebhookSender
from executor.registry import build_executors
from node.alerts.sender import AlertSender
from node.archive.folder import ArchiveFolder
from node.base.clock import SystemClock
from node.base.config import NodeConfig
from node.base.s3 import S3Store
from node.composition import Node, NodeDependencies, compose
from node.runlogs.local import LogFolder
from node.runlogs.store import RunLogs
from node.runner.tracing import AttemptTracer
from node.service.core.base import Identity
from node.service.scheduler import Scheduler
from statemachine.model.records import Run, RunState
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader
from statemachine.store.tables import MAP_SIZE_BYTES
from tests.support.node.direct_log import DirectLog
from tests.support.statemachine.driver import scratch_environment

WAIT_S = 10.0
CONFIG = NodeConfig(node="n1", http="127.0.0.1:8101", raft="127.0.0.1:7101", reconcile_every_s=0.5)
START_MS = 1_796_001_000_100
"""2026-11-30T01:10:00.100Z. Intervals are aligned to the epoch, so every schedule has just had its tick, and a job that
runs every minute or hour has none during a test.
"""


class ShiftedClock(SystemClock):
    """A clock that starts at START_MS and runs in real time, plus `ahead_s`, which simulates a process pause."""

    def __init__(self) -> None:
        self.ahead_s = 0.0
        self._started_s = super().boottime()
        self._stopped_s: float | None = None

    def stop(self) -> None:
        """Freeze the clock, so that only `ahead_s` advances it."""
        self._stopped_s = super().boottime()

    def wall_ms(self) -> int:
        return START_MS + int((self._unshifted_s() - self._started_s) * 1000) + round(self.ahead_s * 1000)

    def boottime(self) -> float:
        return self._unshifted_s() + self.ahead_s

    def _unshifted_s(self) -> float:
        return super().boottime() if self._stopped_s is None else self._stopped_s


@dataclass
class LiveNode:
    """A node with its log, state reader and clock."""

    node: Node
    log: DirectLog
    reader: StateReader
    clock: ShiftedClock
    logs: RunLogs

    @property
    def service(self) -> Scheduler:
        return self.node.service

    def read_view(self) -> AbstractContextManager[ReadView]:
        return self.reader.read_view()

    async def wait_until[T](self, query: Callable[[], T | None]) -> T:
        """Call `query` after each apply until it returns a value other than None."""
        async with asyncio.timeout(WAIT_S):
            while (response := query()) is None:
                await self.log.wait_applied()
        return response

    async def wait_for_runs(self, job_id: str, states: tuple[RunState, ...], count: int) -> list[Run]:
        """Wait until the job has `count` runs in these states, and return them newest first."""

        def enough() -> list[Run] | None:
            with self.read_view() as view:
                items = view.runs_of_job(job_id, states, limit=500).items
            return items if len(items) >= count else None

        return await self.wait_until(enough)

    async def wait_for_run(self, run: Run, *states: RunState) -> Run:
        """Wait until the run is in one of these states, and return it."""

        def there() -> Run | None:
            with self.read_view() as view:
                found = view.run(run.run_id)
            return found if found is not None and found.state in states else None

        return await self.wait_until(there)

    async def wait_for_session(self) -> int:
        return await self.wait_until(lambda: self.node.runtime.runner.session)


@pytest.fixture
async def idle(tmp_path: Path) -> AsyncIterator[LiveNode]:
    """A node whose runtime is not started."""
    async with open_node(tmp_path) as node:
        yield node


@pytest.fixture
async def live(idle: LiveNode) -> AsyncIterator[LiveNode]:
    """A node that runs in real time, with noop and HTTP executors."""
    task = asyncio.create_task(idle.node.runtime.run())
    yield idle
    idle.node.runtime.stop()
    await task


@asynccontextmanager
async def open_node(
    directory: Path,
    config: NodeConfig = CONFIG,
    executors: dict[str, Executor] | None = None,
    *,
    log_store: S3Store | None = None,
    tracer: AttemptTracer | None = None,
    alerts: AlertSender | None = None,
) -> AsyncIterator[LiveNode]:
    config.validate()
    environment = scratch_environment(directory / "db")  # an fsync on a busy disk would stall the event loop
    environment.set_mapsize(MAP_SIZE_BYTES)
    clock = ShiftedClock()
    log = DirectLog(environment, node=config.node)
    reader = StateReader(environment)
    executors = build_executors() if executors is None else executors
    sender = WebhookSender()
    around = NodeDependencies(
        archive_folder=ArchiveFolder(directory / "history"),
        log=log,
        reader=reader,
        executors=executors,
        logs=RunLogs(LogFolder(directory / "logs", bytes_max=10**9), node=config.node, store=log_store),
        sender=sender,
        alerts=alerts or AlertSender(),
        clock=clock,
        random=random.Random(1),
        tracer=tracer,
    )
    identity = Identity(
        node=config.node,
        raft_addresses={config.node: config.raft},
        tzdata="t",
    )
    node = compose(config, around, identity, version="0")
    yield LiveNode(node=node, log=log, reader=reader, clock=clock, logs=around.logs)
    for executor in (*executors.values(), sender):
        await executor.close()
    environment.close()
