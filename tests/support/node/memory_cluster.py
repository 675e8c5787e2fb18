"""The fuzzer's in-memory cluster, with direct calls to the service and a target that records its attempts."""

import asyncio
import zlib
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from chaos.fuzz import cluster as in_memory
from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from node.interface.errors import HoraeError
from node.service.scheduler import Scheduler
from statemachine.queries.read_view import ReadView

NAMES = in_memory.NAMES
EPOCH_MS = 1_796_004_000_000
three_nodes = pytest.mark.parametrize("size", [3])
"""Overrides the fixture `size`."""


@pytest.fixture
def size() -> int:
    """The number of members of a test's cluster. Each costs as much CPU time as the first, even while it is idle."""
    return 1


@dataclass(kw_only=True)
class Attempt:
    """An attempt as the target saw it."""

    job_id: str
    run_id: str
    due_at: str
    number: int
    token: int
    node: str
    begun_s: float
    ended_s: float = float("inf")


class MemoryCluster(in_memory.MemoryCluster):
    def __init__(self, root: Path, **settings: Any) -> None:
        self.attempts: list[Attempt] = []
        super().__init__(root, lambda node: {"http": Target(node, self)}, epoch_ms=EPOCH_MS, **settings)

    def crash(self, name: str, downtime_s: float) -> None:
        super().crash(name, downtime_s)
        for attempt in self.attempts:
            if attempt.node == name:
                attempt.ended_s = min(attempt.ended_s, self.now_s)

    def call[T](self, act: Callable[[Scheduler], Awaitable[T]]) -> T | None:
        """Call a serving node, advancing virtual time. Return None if the call fails or no node is serving."""
        with suppress(HoraeError):
            return self.wait_for(act(self.serving[0].node.service)) if self.serving else None
        return None

    def read[T](self, query: Callable[[ReadView], T]) -> T:
        with self.read_view() as view:
            return query(view)


class Target:
    """An executor that takes as many milliseconds as its URL path says, and fails the first attempt of some runs."""

    def __init__(self, node: str, cluster: MemoryCluster) -> None:
        self._node = node
        self._cluster = cluster

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        attempt = Attempt(
            job_id=assignment.job_id,
            run_id=assignment.run_id,
            due_at=assignment.due_at,
            number=assignment.attempt,
            token=assignment.fence_token,
            node=self._node,
            begun_s=self._cluster.now_s,
        )
        self._cluster.attempts.append(attempt)
        output.write(b"here")
        try:
            await asyncio.sleep(self._takes_ms(assignment.target) / 1000)
        finally:
            attempt.ended_s = min(attempt.ended_s, self._cluster.now_s)
        if assignment.attempt == 1 and zlib.crc32(assignment.run_id.encode()) % 4 == 0:
            return Outcome(kind=OutcomeKind.FAILED, status=500)
        return Outcome(kind=OutcomeKind.SUCCEEDED, status=200)

    def _takes_ms(self, target: Mapping[str, Any]) -> int:
        return int(str(target["url"]).rpartition("/")[2])

    async def close(self) -> None:
        """Do nothing."""
