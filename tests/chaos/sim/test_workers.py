"""Stateless workers in an otherwise healthy simulated cluster."""

from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from chaos.history.events import SessionEnded, SessionOpened
from chaos.sim.cluster import SimulatedCluster
from chaos.sim.hosts.node import SimulatedNode
from chaos.sim.plan import Plan
from node.leader import loop as leader_loop
from statemachine.model import cluster_version
from statemachine.queries.read_view import ReadView
from tests.support.marks import long_cases

pytestmark = pytest.mark.slow

WORKERS = 6
SETTLED_S = 12.0
FAULTS: dict[str, Callable[[SimulatedCluster, SimulatedNode], None]] = {
    "killed": lambda cluster, node: node.crash(downtime_s=SETTLED_S),
    "paused": lambda cluster, node: node.pause("both", SETTLED_S),
    "isolated": lambda cluster, node: cluster.world.network.cut_links(
        cluster.faults.links(lambda one, other: node.name in (one, other)), SETTLED_S
    ),
}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[SimulatedCluster]:
    plan = Plan.draw(1, nodes=3, steps=0, faults=("kill",))
    plan = replace(plan, workers=WORKERS, has_learner=False, delay_s=0.002, delay_tail_s=0.0, commit_s=0.004)
    with closing(SimulatedCluster(1, plan, tmp_path)) as cluster:
        cluster.loop.on_unhandled = None
        for machine in (*cluster.nodes.values(), *cluster.workers.values()):
            machine.boot()
        run(cluster, 6.0)
        assert cluster.nodes["n1"].read(ReadView.worker_totals).available == WORKERS
        yield cluster


def run(cluster: SimulatedCluster, seconds: float) -> None:
    cluster.loop.run_until(cluster.loop.time() + seconds)


def session_events(cluster: SimulatedCluster, node: str) -> list[type]:
    entries = (one for one in cluster.world.truth.truth if isinstance(one, SessionOpened | SessionEnded))
    return [type(entry) for entry in entries if entry.node == node]


@pytest.mark.parametrize(
    ("fault", "is_leader"),
    [
        ("killed", False),
        ("isolated", True),
        *long_cases(("killed", True), ("isolated", False), ("paused", True), ("paused", False)),
    ],
)
def test_workers_keep_their_sessions_when_their_member_fails(
    cluster: SimulatedCluster, fault: str, is_leader: bool
) -> None:
    member = next(one.member for one in cluster.workers.values() if one.member and one.member.is_leader == is_leader)
    FAULTS[fault](cluster, member)
    run(cluster, SETTLED_S - 1)
    for name, worker in cluster.workers.items():
        assert session_events(cluster, name) == [SessionOpened]
        assert worker.member not in (None, member)


def test_worker_with_a_revoked_token_exits_and_returns_with_a_new_one(cluster: SimulatedCluster) -> None:
    cluster.workers["w1"].revoke_token()
    run(cluster, 30.0)
    assert session_events(cluster, "w1") == [SessionOpened, SessionEnded, SessionOpened]
    assert cluster.nodes["n1"].read(lambda view: view.session("w1")).token_id == "w1-2"


def test_outdated_workers_delay_a_new_cluster_version_for_a_limited_time(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    current = cluster_version.VERSION_MAX
    monkeypatch.setattr(leader_loop, "UPGRADE_WAIT_S", 10)
    for module in ("statemachine.model.cluster_version", "node.session.lease_client"):
        monkeypatch.setattr(f"{module}.VERSION_MAX", current + 1)
    for node in sorted(cluster.nodes.values(), key=lambda node: not node.is_leader):
        node.crash(downtime_s=0.1)
        run(cluster, 2.0)
    assert cluster.nodes["n1"].read(ReadView.cluster_version) == current
    run(cluster, 20.0)
    assert cluster.nodes["n1"].read(ReadView.cluster_version) == current + 1
    assert cluster.nodes["n1"].read(ReadView.worker_totals).available == 0
