"""A simulated cluster in which every member takes long to apply an entry. Runs are late, but nothing is lost."""

from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from chaos.history.events import SessionEnded
from chaos.sim.cluster import SimulatedCluster
from chaos.sim.hosts.node import SimulatedNode
from chaos.sim.plan import Plan, SingleFault
from node.leader.loop import LeaderLoop
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import HttpTarget
from tests.support.marks import long_cases

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[SimulatedCluster]:
    plan = Plan.draw(0, nodes=3, steps=0, faults=("kill",)).with_single(SingleFault("kill"))
    with closing(SimulatedCluster(0, replace(plan, commit_s=0.004), tmp_path)) as cluster:
        for node in cluster.nodes.values():
            node.boot()
        run(cluster, 4)
        for number in range(6):
            job = JobRequest(name=f"j{number}", schedule="@every 3s", target=HttpTarget(url="http://sink.example/slow"))
            cluster.loop.create_task(cluster.call_node("n1", lambda api, job=job: api.jobs.create(job)))
        run(cluster, 2)
        yield cluster


def run(cluster: SimulatedCluster, seconds: float) -> None:
    cluster.loop.run_until(cluster.loop.time() + seconds)


def leader_first(cluster: SimulatedCluster) -> list[SimulatedNode]:
    return sorted(cluster.nodes.values(), key=lambda node: not node.is_leader)


def slow_down(cluster: SimulatedCluster, *applies_s: float) -> None:
    for node, apply_s in zip(leader_first(cluster), applies_s, strict=True):
        node.raft.slow_apply_s = apply_s


def ended_sessions(cluster: SimulatedCluster) -> list[SessionEnded]:
    return [entry for entry in cluster.world.truth.truth if isinstance(entry, SessionEnded)]


def assert_nothing_is_lost(cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture) -> None:
    slow_down(cluster, 0, 0, 0)
    run(cluster, 8)
    calls = Counter(call.run_id for call in cluster.world.recorder.calls)
    assert ended_sessions(cluster) == []
    assert set(calls.values()) == {1}
    assert "cannot reach a majority" not in caplog.text


@pytest.mark.parametrize(("apply_s", "slowest_s"), [(0.3, 0.5), *long_cases((0.2, 0.3), (1, 1.3), (3, 3), (6, 6))])
def test_slowest_member_keeps_its_session(cluster, caplog, apply_s, slowest_s) -> None:
    slow_down(cluster, apply_s, apply_s, slowest_s)
    run(cluster, 40)
    assert_nothing_is_lost(cluster, caplog)


@pytest.mark.parametrize(
    ("victim", "process", "stall_s"),
    [(1, "node", 7.0), *long_cases((0, "node", 2.2), (0, "log", 1.9), (1, "log", 2.0))],
)
def test_member_that_stalls_keeps_its_session(cluster, caplog, victim, process, stall_s) -> None:
    slow_down(cluster, 1, 1, 1)
    for _ in range(2):
        run(cluster, 10.2)
        leader_first(cluster)[victim].pause(process, stall_s)
    run(cluster, 20)
    assert_nothing_is_lost(cluster, caplog)


@pytest.mark.long
def test_member_whose_machine_stops_is_suspected_without_extra_time(cluster, monkeypatch) -> None:
    def confirm(loop, action):
        proposed_s.setdefault(action.key[:2], cluster.loop.time())
        return original(loop, action)

    proposed_s, original = {}, LeaderLoop._confirm
    monkeypatch.setattr(LeaderLoop, "_confirm", confirm)
    slow_down(cluster, 1, 1, 1)
    run(cluster, 10)
    victim, stopped_s = leader_first(cluster)[1], cluster.loop.time()
    victim.pause("both", 99)
    run(cluster, 3)
    assert proposed_s["suspect", victim.name] - stopped_s < 2.3


@pytest.mark.long
def test_restarted_member_opens_a_session_through_the_slow_log(cluster) -> None:
    slow_down(cluster, 2.5, 2.5, 2.5)
    run(cluster, 10)
    leader, victim, _ = leader_first(cluster)
    victim.crash(downtime_s=1)
    run(cluster, 60)
    session = leader.read(lambda view: view.session(victim.name))
    assert (session.incarnation, session.live) == (2, True)
