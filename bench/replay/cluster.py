"""A healthy three-node cluster of the simulator that has default settings and serves the HTTP API."""

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec

from bench.harness.api import Json
from bench.replay.log import AppliedEntry
from chaos.fuzz.api import Api, Response
from chaos.sim.environment.virtual_loop import Process
from chaos.sim.environment.world import World
from chaos.sim.hosts.node import SimulatedNode
from chaos.sim.plan import Plan
from executor.base.interface import Assignment, Executor, Outcome, OutcomeKind, OutputSink
from node.base.config import ArchiveSettings, NodeConfig
from raftlog.base.config import RaftConfig
from statemachine.machine import Machine

EPOCH_MS = 1_796_003_984_000
"""16 s before 2026-11-30 02:00 UTC."""
FIRST_TICK_S = EPOCH_MS // 1000 + 16
READY_S = 10
"""Virtual time by which the cluster has a leader, sessions and buckets."""
NETWORK_S, COMMIT_S, RESPONSE_S = 0.0002, 0.002, 0.2


class Cluster:
    """The cluster. Time passes only in `run_until` and `wait_for`."""

    def __init__(self, root: Path, archive: ArchiveSettings) -> None:
        self.world = world = _QuietWorld(0, _plan())
        self.loop = world.loop
        self.nodes = [
            _Node(name, world, root, tags={}, call_peer=lambda peer, call: by_name[peer].call(call))
            for name in world.members
        ]
        by_name = {node.name: node for node in self.nodes}
        world.network.endpoints.update(by_name)
        self._apis: dict[str, Api] = {}
        self._clients = Process("clients")
        for node in self.nodes:
            node.archive = archive
            node.boot()

    @property
    def totals(self) -> Counter[str]:
        """The numbers of `entries` and `bytes` applied on all nodes, and of `attempts`."""
        return self.world.totals

    @property
    def log(self) -> Sequence[AppliedEntry]:
        """The entries that the first node has applied."""
        return self.world.logs[self.nodes[0].name]

    def run_until(self, at_s: float) -> None:
        assert at_s >= self.loop.time(), f"the workload needed {self.loop.time():.1f} s instead of {at_s} s"
        self.loop.run_until(at_s)

    def wait_for(self, *clients: Coroutine[Any, Any, Any]) -> None:
        """Run the clients concurrently until all have finished."""
        tasks = [self.loop.create_task(client, context=self._clients.context) for client in clients]
        for task in tasks:
            while not task.done():
                self.loop.run_until(self.loop.time() + 0.001)
            task.result()

    async def request(self, turn: int, method: str, path: str, body: Any = None, **headers: str) -> Response:
        """Send a request to the node whose turn it is, and assert that it succeeds."""
        node = self.nodes[turn % len(self.nodes)]
        assert node.node is not None
        if node.name not in self._apis:
            self._apis[node.name] = Api(node.node.service, node.name)
        request = self._apis[node.name].request(method, path, body, headers)
        response: Response = await self.loop.create_task(request, context=node.process.context)
        assert response.ok, response
        return response

    async def create_in_batch(self, turn: int, jobs: Sequence[Json]) -> None:
        """Create jobs with one request, and assert that all are accepted."""
        body, headers = msgspec.json.Encoder().encode_lines(jobs), {"Content-Type": "application/x-ndjson"}
        response = await self.request(turn, "POST", "/v1/jobs:batch", body, **headers)
        assert response.body.count(b'"job_id"') == len(jobs), response.body[:500]


def _plan() -> Plan:
    raft = RaftConfig()
    return replace(
        Plan.draw(0, nodes=3, steps=0, faults=("kill",)),
        epoch_ms=EPOCH_MS,
        delay_s=NETWORK_S,
        delay_tail_s=0.0,
        commit_s=COMMIT_S,
        clock_offset_s=0.0,
        drift=0.0,
        log_keep_entries=raft.log_keep_entries,
        snapshot_chunk_bytes=raft.snapshot_chunk_bytes,
    )


class _Steady(random.Random):
    """A generator that repeats one fraction, and whose latencies equal their mean. Only its bytes vary.

    Otherwise one more draw would move all later timers and batches, and change some counts by a fifth.
    """

    def __init__(self, fraction: float) -> None:
        super().__init__(fraction)
        self._fraction = fraction

    def random(self) -> float:
        return self._fraction

    def expovariate(self, lambd: float = 1.0) -> float:
        return 1 / lambd


class _QuietWorld(World):
    def __init__(self, seed: int, plan: Plan) -> None:
        super().__init__(seed, plan)
        self.totals: Counter[str] = Counter()
        self.logs: dict[str, list[AppliedEntry]] = {node: [] for node in self.members}

    def rng(self, purpose: str, *labels: object) -> random.Random:
        return _Steady(super().rng(purpose, *labels).random())

    def state_machine(self, node: str, environment: Any, charge: Callable[[], None]) -> Machine:
        return _CountingMachine(environment, self.totals, self.logs[node], charge)


class _CountingMachine(Machine):
    def __init__(
        self, environment: Any, totals: Counter[str], log: list[AppliedEntry], charge: Callable[[], None]
    ) -> None:
        super().__init__(environment, lambda failure: totals.update(["failures"]))
        self._totals = totals
        self._log = log
        self._charge = charge

    def apply(self, transaction: Any, *, index: int, proposal: Any, **hinting: Any) -> Any:
        self._charge()
        self._totals.update(entries=1, bytes=sum(map(len, proposal.commands)) if proposal else 0)
        self._log.append(AppliedEntry(transaction.id(), index, proposal))
        return super().apply(transaction, index=index, proposal=proposal, **hinting)


class _Node(SimulatedNode):
    _world: _QuietWorld
    archive: ArchiveSettings

    def _config(self) -> NodeConfig:
        config = super()._config()
        return NodeConfig(node=self.name, http=config.http, raft=config.raft, keys=config.keys, archive=self.archive)

    def _executors(self, rng: random.Random) -> dict[str, Executor]:
        return {"http": _Target(self._world.totals)}


class _Target:
    """A substitute for the HTTP executor, whose sockets cannot run on virtual time."""

    def __init__(self, totals: Counter[str]) -> None:
        self._totals = totals

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        self._totals["attempts"] += 1
        await asyncio.sleep(RESPONSE_S)
        output.write(b"ok\n")
        return Outcome(kind=OutcomeKind.SUCCEEDED, status=200)

    async def close(self) -> None:
        """Do nothing."""
