"""Jobs with `all_nodes` in a simulated cluster under faults.

The generated workloads have no such jobs, so that their seeds keep their traces. This test has its own checks.
"""

from collections import Counter, defaultdict
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path

import pytest

from chaos.fuzz import invariants
from chaos.sim.cluster import SimulatedCluster
from chaos.sim.hosts.node import SimulatedNode
from chaos.sim.plan import Plan
from chaos.workload.requests import Call
from node.base.clock import rfc3339
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import FINAL_STATES, Run, RunKind, RunState
from statemachine.model.targets import HttpTarget
from statemachine.protocol.codec import decode_run
from statemachine.queries.read_view import ReadView
from statemachine.store.keys import parent_id_of

pytestmark = pytest.mark.slow

FAULTS = ("kill", "leave", "pause", "partition", "isolate", "rolling")
JOBS = {
    "quick": {"delivery": "at_most_once"},
    "failing": {"max_retries": 2},
    "slow": {"overlap_policy": "skip", "lease_s": 10.0, "timeout_s": 10.0, "max_retries": 1},
}
COMMON = {"schedule": "@every 2s", "all_nodes": True, "misfire_grace_s": 4.0, "backoff_base_s": 0.2}


@dataclass
class Replica:
    """A node's state, for `invariants.check`."""

    node: SimulatedNode

    def read_view(self) -> AbstractContextManager[ReadView]:
        return self.node.raft.reader.read_view()

    def table(self, name: str) -> dict[bytes, bytes]:
        with self.read_view() as view:
            return dict(view._transaction.rows(b"", db=getattr(view._tables, name)))


def run(cluster: SimulatedCluster, seconds: float) -> None:
    cluster.loop.run_until(cluster.loop.time() + seconds)


def call(cluster: SimulatedCluster, request: Call) -> object:
    task = cluster.loop.create_task(cluster.call_node("n1", request))
    while not task.done():
        run(cluster, 0.1)
    return task.result()


def request(name: str, **changes: str) -> JobRequest:
    target = HttpTarget(url=f"http://sink.example/{name}")
    return JobRequest(name=name, target=target, **COMMON, **JOBS[name], **changes)


def simulate(cluster: SimulatedCluster) -> dict[str, Run]:
    """Run the jobs during the faults, heal, end their schedules, and return all runs."""
    runs: dict[str, Run] = {}

    def observe(seconds: int) -> None:
        """Run the cluster, and note its runs before they are archived."""
        for _ in range(seconds):
            run(cluster, 1.0)
            for leader in (node for node in cluster.nodes.values() if node.is_leader):
                for found in map(decode_run, Replica(leader).table("runs").values()):
                    if found.run_id not in runs or runs[found.run_id].state not in FINAL_STATES:
                        runs[found.run_id] = found

    machines = (*cluster.nodes.values(), *cluster.workers.values())
    for machine in machines:
        machine.boot()
    run(cluster, 6.0)
    for job in map(request, JOBS):
        call(cluster, lambda api, job=job: api.jobs.create(job))
    observe(3)
    cluster.workers["w1"].crash(downtime_s=15.0)
    observe(12)
    cluster.faults.start(cluster._heal)
    while not cluster.world.is_healed:
        observe(1)
    observe(10)
    for job in cluster.nodes["n1"].read(ReadView.jobs):
        ended = request(job.name, ends_at=rfc3339(cluster.nodes["n1"].clock.wall_ms() + 2_000))
        call(cluster, lambda api, job=job, ended=ended: api.jobs.update(job.job_id, ended))
    observe(30)  # A run can have four attempts of 3 s each, and wait behind another one for its node's only slot.
    invariants.check(Replica(cluster.nodes["n1"]))
    return runs


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 8))
def test_every_tick_has_one_result_per_node(seed: int, tmp_path: Path) -> None:
    plan = replace(Plan.draw(seed, nodes=3, steps=6, faults=FAULTS), workers=2, has_learner=False, slots=32, ahead=32)
    with closing(SimulatedCluster(seed, plan, tmp_path)) as cluster:
        cluster.loop.on_unhandled = None
        runs = simulate(cluster)
        nodes, calls = sorted([*cluster.nodes, *cluster.workers]), list(cluster.world.recorder.calls)
        ends = {(one.run_id, one.token): one.at_s for one in cluster.world.recorder.ends}

    assert [one for one in runs.values() if one.state not in FINAL_STATES] == []
    node_runs = defaultdict(list)
    for one in runs.values():
        if one.kind is RunKind.NODE:
            node_runs[parent_id_of(one.run_id)].append(one)
    for parent in (one for one in runs.values() if one.kind is RunKind.SCHEDULED and one.started_ms is not None):
        own = node_runs[parent.run_id]
        assert sorted(one.node for one in own) == nodes
        assert (parent.state is RunState.DEAD) == any(one.state is RunState.DEAD for one in own)

    assert all(runs[one.run_id].node == one.node for one in calls)
    called = Counter(one.run_id for one in calls)
    assert all(called[one.run_id] for own in node_runs.values() for one in own if one.state is RunState.SUCCEEDED)
    assert all(count == 1 for run_id, count in called.items() if runs[run_id].delivery == "at_most_once")
    for node in nodes:
        slow = [one for one in calls if one.node == node and runs[one.run_id].exclusive]
        assert all(ends.get((one.run_id, one.token), 0) <= after.at_s for one, after in pairwise(slow))
    assert {"misfire", "overlap", "failed"} <= {str(one.reason).partition(":")[0] for one in runs.values()}
