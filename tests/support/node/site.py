"""A destination with scripted answers, which whole nodes call in virtual time."""

import asyncio
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from chaos.fuzz import invariants
from chaos.fuzz.cluster import MemoryCluster
from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from statemachine.model.groups import GroupSpec
from statemachine.model.records import Run
from statemachine.model.targets import HttpTarget
from statemachine.protocol.codec import decode_run, encode_command
from statemachine.protocol.commands import PutGroup
from tests.support.node.memory_cluster import EPOCH_MS
from tests.support.statemachine.driver import put_job

OK = Outcome(kind=OutcomeKind.SUCCEEDED, status=200)
DOWN = Outcome.failure("cannot connect to api.test:80: Connection refused", is_unsent=True)

RESET = Outcome(kind=OutcomeKind.FAILED, detail="the connection was reset", is_broken=True, is_unconfirmed=True)


def refusal(status: int, **fields: Any) -> Outcome:
    return Outcome(
        kind=OutcomeKind.FAILED, status=status, detail=f"HTTP {status}", is_unconfirmed=status == 504, **fields
    )


class Site:
    """The executor of every node. A call that succeeds takes `call_s`, and one that fails takes `failure_s`."""

    def __init__(self, root: Path, size: int) -> None:
        self.cluster = MemoryCluster(root, lambda _: {"http": self}, epoch_ms=EPOCH_MS, size=size)
        self.answer: Callable[[Assignment], Outcome] = lambda _: OK
        self.call_s = 0.2
        self.failure_s = 0.0
        self.workers = asyncio.Semaphore(10_000)
        self.calls: Counter[str] = Counter()
        self.executions: Counter[str] = Counter()
        """The calls that were sent, by run ID."""
        self.delivered: list[tuple[float, str]] = []

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        self.calls[assignment.job_id] += 1
        outcome = self.answer(assignment)
        self.executions[assignment.run_id] += not outcome.is_unsent
        if outcome is OK:
            self.delivered.append((self.cluster.now_s, assignment.job_id))
            async with self.workers:
                await asyncio.sleep(self.call_s)
        elif self.failure_s:
            await asyncio.sleep(self.failure_s)
        return outcome

    async def close(self) -> None:
        """Do nothing."""

    def create(self, count: int, path: str = "a", **fields: Any) -> None:
        """Create jobs without retries that are due in two seconds. They are one-offs unless they have `expressions`."""
        self.cluster.run(max(3 - self.cluster.now_s, 0))
        now_ms = self.cluster.now_ms
        due_ms = now_ms // 1000 * 1000 + 2000
        usual = {"target": HttpTarget(url=f"http://api.test/{path}"), "max_retries": 0, "first_due_ms": due_ms}
        usual |= {"created_ms": now_ms, "updated_ms": now_ms, "run_at_ms": None if "expressions" in fields else due_ms}
        for number in range(count):
            command = put_job(f"{path}{number}", now_ms=now_ms, **usual | fields)
            self.cluster.apply(self.cluster.serving[0], encode_command(command))

    def runs(self, path: str = "a") -> list[Run]:
        invariants.check(self.cluster)
        return [run for run in map(decode_run, self.cluster.table("runs").values()) if run.job_id.startswith(path)]

    def create_group(self, name: str, **limits: Any) -> None:
        self.cluster.run(max(3 - self.cluster.now_s, 0))
        put = PutGroup(now_ms=self.cluster.now_ms, team="t", name=name, spec=GroupSpec(**limits))
        self.cluster.apply(self.cluster.serving[0], encode_command(put))
