"""A client and a receiver for scenarios in which jobs are edited while their work waits."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

from chaos.fuzz import invariants
from chaos.fuzz.api import Api
from chaos.fuzz.cluster import MemoryCluster
from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from node.base.clock import unix_ms
from tests.support.node.memory_cluster import EPOCH_MS


class Call(NamedTuple):
    """An attempt as the receiver saw it."""

    job_id: str
    due_ms: int
    path: str
    args: Any


class Site:
    """The API of an in-memory cluster, and its jobs' target.

    The last part of a URL is the call's duration in milliseconds, or `fail`, or `flaky` to fail first attempts.
    """

    base = "http://target"
    cluster: MemoryCluster
    api: Api

    def __init__(self) -> None:
        self.received: list[Call] = []
        self.outage: Outcome | None = None
        """While this is set, it is the outcome of every call, and nothing is received."""

    def now_ms(self) -> int:
        return self.cluster.now_ms

    async def send(self, method: str, path: str, body: Any = None, *, status: int = 200) -> Any:
        response = await self.api.request(method, path, body, {})
        assert response.status == status, response.body
        return response.body

    def target(self, path: str) -> dict[str, str]:
        return {"type": "http", "url": f"{self.base}/{path}"}

    async def create(self, name: str, path: str = "0", **fields: Any) -> str:
        """Create a job and return its path in the API."""
        body = await self.send("POST", "/v1/jobs", {"name": name, "target": self.target(path), **fields}, status=201)
        return f"/v1/jobs/{body['job_id']}"

    def calls(self, job: str) -> list[Call]:
        return [call for call in self.received if job.endswith(call.job_id)]

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        path = str(assignment.target["url"]).rpartition("/")[2]
        if (outage := self.outage) is not None:
            await asyncio.sleep(int(path) / 1000 if outage.status else 0)
            return outage
        self.received.append(Call(assignment.job_id, unix_ms(assignment.due_at), path, json.loads(assignment.args)))
        await asyncio.sleep(int(path) / 1000 if path.isdigit() else 0)
        if path == "fail" or (path == "flaky" and assignment.attempt == 1):
            return Outcome(kind=OutcomeKind.FAILED, status=500)
        return Outcome(kind=OutcomeKind.SUCCEEDED, status=200)

    async def close(self) -> None:
        """Do nothing."""


def play[T](root: Path, scenario: Callable[[Site], Awaitable[T]], *, size: int = 1) -> T:
    """Run a scenario on `size` members in virtual time, and check the state that it leaves."""
    site, results = Site(), list[asyncio.Future[T]]()
    root.mkdir(exist_ok=True)

    async def start() -> None:
        results.append(asyncio.ensure_future(scenario(site)))

    with closing(MemoryCluster(root, lambda _: {"http": site}, epoch_ms=EPOCH_MS, size=size)) as cluster:
        cluster.run(4.3)
        site.cluster, site.api = cluster, Api(cluster.serving[0].node.service, "n1")
        cluster.wait_for(start())
        while not results[0].done():
            cluster.run(0.5)
        invariants.check(cluster)
        with cluster.read_view() as view:
            assert not view.counters().commands_failed and not view.counters().next_ticks_corrected
        return results[0].result()
