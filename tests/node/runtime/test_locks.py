"""Locks on whole nodes in virtual time, judged by a receiver that the real HTTP executor calls."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from itertools import pairwise
from math import inf
from pathlib import Path
from typing import Any

import pytest

from chaos.fuzz.cluster import NAMES, MemoryCluster
from chaos.fuzz.invariants import check
from chaos.fuzz.target import Request, _MemoryConnector
from executor.http.executor import HttpExecutor
from node.interface.errors import Fenced, HoraeError
from node.interface.runs import Completion
from node.service.scheduler import Scheduler
from statemachine.model.groups import GroupSpec
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode_command
from tests.support.node.memory_cluster import EPOCH_MS
from tests.support.statemachine.driver import put_job
from tests.support.statemachine.runs import run_now

pytestmark = pytest.mark.slow

LEASE_S, HEARTBEAT_S = 10, 6
CALL_ENDINGS = ("cancel", "replace", "timeout", "run_timeout", "504", "delete", "kill", "restart", "sigterm", "drain")
CASES = [("call", ending) for ending in CALL_ENDINGS] + [("async", ending) for ending in CALL_ENDINGS[:4]]


@dataclass
class Work:
    run_id: str
    token: int
    node: str
    from_s: float
    until_s: float = inf


class Receiver:
    """A target that obeys its lease, and its cluster.

    It works on a call for less than `lease_s`, even if the caller hangs up. Asynchronous work takes `async_s`, but
    stops a second after a heartbeat is fenced.
    """

    def __init__(self, root: Path) -> None:
        self.work: list[Work] = []
        self.async_s, self.confirms = 20.0, True
        self.cluster = MemoryCluster(root, self._executors, epoch_ms=EPOCH_MS, shutdown_timeout_s=1)

    def _executors(self, node: str) -> dict[str, HttpExecutor]:
        executor = HttpExecutor()
        executor.client._connector = _MemoryConnector(lambda request: self._respond(node, request))
        return {"http": executor}

    def _respond(self, node: str, request: Request) -> tuple[float, str, str]:
        cluster, headers = self.cluster, request.headers
        self.work.append(work := Work(headers["horae-run-id"], int(headers["horae-fence-token"]), node, cluster.now_s))
        if request.path == "/async":
            cluster.loop.create_task(self._work_on(work), context=cluster._client_process.context)
            return 0, "202\r\nHorae-Completion: async", ""
        work.until_s = work.from_s + LEASE_S - 1
        return (2, "504", "") if request.path == "/504" else (LEASE_S - 1, "200", "")

    async def _work_on(self, work: Work) -> None:
        is_wanted = True
        while is_wanted and self.cluster.now_s < work.from_s + self.async_s:
            is_wanted = await self._report(lambda api: api.runs.heartbeat(work.run_id, token=work.token))
            await asyncio.sleep(1)
        work.until_s, result = self.cluster.now_s, Completion(outcome="succeeded" if is_wanted else "failed")
        if is_wanted or self.confirms:
            await self._report(lambda api: api.runs.complete(work.run_id, token=work.token, completion=result))

    async def _report(self, send: Callable[[Scheduler], Awaitable[object]]) -> bool:
        """Send a report every 4 s until the cluster answers. Return False if it is fenced."""
        while True:
            if self.cluster.leader is not None and self.cluster.serving:
                with suppress(HoraeError):
                    try:
                        await send(self.cluster.serving[0].node.service)
                    except Fenced:
                        return False
                    return True
            await asyncio.sleep(4)

    def apply(self, command: c.Command) -> None:
        self.cluster.apply(self.cluster.serving[0], encode_command(command))

    def create(self, job_id: str, path: str, **fields: Any) -> None:
        target = HttpTarget(url=f"http://target/{path}", heartbeat_s=HEARTBEAT_S)
        fields |= {"target": target, "lease_s": LEASE_S, "backoff_base_s": 0, "first_due_ms": None}
        self.apply(put_job(job_id, now_ms=self.cluster.now_ms, **fields))

    def start(self, job_id: str) -> None:
        self.apply(run_now(job_id, str(self.cluster.index), self.cluster.now_ms))


@contextmanager
def started(root: Path) -> Iterator[Receiver]:
    receiver = Receiver(root)
    with closing(receiver.cluster) as cluster:
        cluster.run(5)
        yield receiver
        check(cluster)


def overlap_s(receiver: Receiver, kind: str, ending: str, rng: random.Random, delay_s: float) -> float:
    """End an attempt under a random lock after `delay_s`, and return the longest overlap with a next holder."""
    cluster, receiver.confirms = receiver.cluster, rng.random() < 0.5
    locks: list[dict[str, Any]] = [{"group": "g"}, {"overlap_policy": "queue_all"}, {"max_concurrent": 1}]
    lock = {"replace": {"overlap_policy": "replace"}, "delete": locks[0]}.get(ending, rng.choice(locks))
    limit = {"timeout": {"timeout_s": 3}, "delete": {"timeout_s": 3}, "run_timeout": {"run_timeout_s": 3}}
    fields = (
        {"timeout_s": LEASE_S + 2} | lock | limit.get(ending, {}) | {"max_retries": rng.randrange(2), "kill_grace_s": 1}
    )
    fields["delivery"] = rng.choice(["at_least_once", "at_most_once"])
    receiver.apply(c.PutGroup(now_ms=cluster.now_ms, team="t", name="g", spec=GroupSpec(max_concurrent=1)))
    for job_id in "AB":
        receiver.create(job_id, "504" if ending == "504" else kind, **fields)
    receiver.start("A")
    cluster.run(delay_s)
    receiver.start("B" if "group" in lock else "A")
    first = receiver.work[0]
    match ending:
        case "cancel":
            receiver.apply(c.CancelRun(now_ms=cluster.now_ms, run_id=first.run_id))
        case "delete":
            receiver.apply(c.DeleteJob(now_ms=cluster.now_ms, job_id="A"))
        case "kill" | "restart":
            cluster.crash(first.node, downtime_s=1 if ending == "restart" else 600)
        case "sigterm":
            cluster.stop(first.node, downtime_s=600)
        case "drain":
            cluster.wait_for(cluster.nodes[first.node].node.service.cluster.drain(deadline_s=0.1))
    cluster.run(LEASE_S * (2 if ending == "kill" else 1) + 8)  # A silent node has a lease of its own.
    assert len(receiver.work) > 1, "the lock must be free after the lease"
    return max(before.until_s - after.from_s for before, after in pairwise(receiver.work))


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 12))])
@pytest.mark.parametrize(("kind", "ending"), CASES)
def test_a_holder_that_obeys_its_lease_never_overlaps_the_next(
    tmp_path: Path, kind: str, ending: str, seed: int
) -> None:
    rng = random.Random(f"{kind} {ending} {seed}")
    with started(tmp_path) as receiver:
        assert overlap_s(receiver, kind, ending, rng, rng.uniform(0.05, 2.5) if seed else 0.5) <= 0


@pytest.mark.parametrize(
    ("outage_s", "limit"), [(8, {}), (40, {}), (40, {"timeout_s": 15}), (10, {"run_timeout_s": 11})], ids=str
)
def test_an_outage_does_not_count_against_a_holder(tmp_path: Path, outage_s: float, limit: dict[str, int]) -> None:
    with started(tmp_path) as receiver:
        cluster, receiver.async_s = receiver.cluster, 10
        for job_id in "ABCDEF":
            receiver.create(job_id, "async", **{"timeout_s": 600} | limit)
            receiver.start(job_id)
        cluster.run(1.5)
        for name in NAMES[:2]:
            cluster.crash(name, outage_s)
        cluster.run(outage_s + 10)
        with cluster.read_view() as view:
            results = [[one.outcome for one in view.run(work.run_id).attempts] for work in receiver.work]
        assert results == 6 * [["succeeded"]]


def test_a_replaced_call_that_answers_within_its_grace_frees_the_lock(tmp_path: Path) -> None:
    with started(tmp_path) as receiver:
        receiver.create("A", "call", overlap_policy="replace")
        for _ in range(2):
            receiver.start("A")
            receiver.cluster.run(5)
        first, second = receiver.work
        assert 0 <= second.from_s - first.until_s < 0.1


def test_explain_says_why_the_lock_is_kept_and_how_to_free_it(tmp_path: Path) -> None:
    with started(tmp_path) as receiver:
        cluster, api = receiver.cluster, receiver.cluster.serving[0].node.service
        receiver.create("A", "504", overlap_policy="skip")
        receiver.start("A")
        cluster.run(3)
        [work] = receiver.work
        [finding] = [
            one for one in cluster.wait_for(api.explanations.explain("A"))[0].findings if one.code == "unconfirmed"
        ]
        assert "504" in finding.message and "lease_s" in finding.remedy
        assert finding.commands == [f"horae run complete {work.run_id} --fence-token 1 --outcome failed"]
        cluster.wait_for(api.runs.complete(work.run_id, token=1, completion=Completion(outcome="failed")))
        cluster.run(0.5)
        assert len(receiver.work) == 2
