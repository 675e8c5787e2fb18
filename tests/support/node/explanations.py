"""A cluster in virtual time, with shortcuts for tests of explanations."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from chaos.fuzz.cluster import MemoryCluster
from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from executor.noop import NoopExecutor
from node.interface.access import CALLER, Caller
from node.interface.explanations import Explanation, Finding
from node.service.scheduler import Scheduler
from statemachine.model.records import Run
from statemachine.model.targets import HttpTarget
from tests.support.node.jobs import job_request
from tests.support.node.memory_cluster import EPOCH_MS

ALICE = Caller(caller_id="T1", name="alice", role="admin")


class SlowTarget:
    """An executor whose attempts take as many seconds as their URL's path says, or else time out."""

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        takes_s = int(str(assignment.target["url"]).rpartition("/")[2])
        await asyncio.sleep(min(takes_s, assignment.timeout_s))
        return Outcome(kind=OutcomeKind.SUCCEEDED if takes_s < assignment.timeout_s else OutcomeKind.TIMED_OUT)

    async def close(self) -> None:
        """Do nothing."""


class ExplainedCluster(MemoryCluster):
    def __init__(self, root: Path, size: int, **settings: Any) -> None:
        super().__init__(
            root, lambda _: {"http": SlowTarget(), "noop": NoopExecutor()}, epoch_ms=EPOCH_MS, size=size, **settings
        )

    def ask[T](self, act: Callable[[Scheduler], Awaitable[T]], caller: Caller = ALICE) -> T:
        """Call a node's service on behalf of `caller`. Errors are raised."""

        async def request() -> T:
            CALLER.set(caller)
            return await act(self.serving[0].node.service)

        return self.wait_for(request())

    def create(self, name: str = "a", *, takes_s: int | None = None, **fields: Any) -> str:
        """Create a job with a tick every 5 s. Its attempts take `takes_s`, and without that they do nothing."""
        target = {} if takes_s is None else {"target": HttpTarget(url=f"http://target/{takes_s}")}
        request = job_request(name, **{"schedule": "@every 5s", "timeout_s": 600} | target | fields)
        return self.ask(lambda api: api.jobs.create(request)).job_id

    def explain(self, job_id: str, caller: Caller = ALICE, **question: Any) -> Explanation:
        return self.ask(lambda api: api.explanations.explain(job_id, **question), caller)[0]

    def runs(self, job_id: str) -> list[Run]:
        """Return the job's runs, oldest first."""
        with self.read_view() as view:
            return view.runs_of_job(job_id, limit=500).items[::-1]


def codes(explanation: Explanation) -> list[str]:
    return [finding.code for finding in explanation.findings]


def finding(explanation: Explanation, code: str) -> Finding:
    assert code in codes(explanation), explanation
    return explanation.findings[codes(explanation).index(code)]
