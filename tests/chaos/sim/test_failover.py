"""Failover time and the member lease, in an otherwise healthy simulated cluster."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from chaos.checkers.verdict import find_violations
from chaos.history import events
from chaos.history.events import History, SessionEnded
from chaos.history.queries import leased_claims
from chaos.sim.cluster import SimulatedCluster
from chaos.sim.environment import network
from chaos.sim.environment.network import NO_PROCESS
from chaos.sim.faults import FaultInjector
from chaos.sim.hosts.node import SimulatedNode
from chaos.sim.plan import Plan
from node.leader.loop import LeaderLoop
from node.session.lease import SessionKeeper
from statemachine.queries.read_view import ReadView

FAULT_AT_S = 10.0
Fault = Callable[[SimulatedCluster, SimulatedNode], None]
Play = Callable[..., History]


@pytest.fixture
def play(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Play:
    """Return a function that runs the lease workload and applies one fault to the leader."""

    def run(fault: Fault, *, seed: int = 0, at_s: float = FAULT_AT_S) -> History:
        plan = replace(Plan.draw(seed, nodes=3, steps=0, faults=("kill",)), faults_from_s=3.0)
        plan = replace(plan, workload="leases", delay_s=0.002, delay_tail_s=0.0, commit_s=0.004, has_learner=False)
        cluster = SimulatedCluster(seed, replace(plan, slots=64, ahead=64, clock_offset_s=0.0), tmp_path)

        def inject() -> None:
            cluster.faults.injected.append(events.Fault(at_s=at_s, description=fault.__name__))
            fault(cluster, next(node for node in cluster.nodes.values() if node.is_leader))

        def start(faults: FaultInjector, done: Callable[[], None]) -> None:
            cluster.loop.call_at(at_s, inject, context=NO_PROCESS)
            cluster.loop.call_at(at_s + 7, done, context=NO_PROCESS)

        monkeypatch.setattr(FaultInjector, "start", start)
        monkeypatch.setattr(network, "DETECTION_DELAYS_S", (0.01,))  # as when a process dies, not a machine
        try:
            return cluster.run()
        finally:
            cluster.close()

    return run


def crash(cluster: SimulatedCluster, node: SimulatedNode) -> None:
    node.crash(downtime_s=6.5)


def stall(cluster: SimulatedCluster, node: SimulatedNode) -> None:
    node.pause("both", 3.5)


def disconnect(cluster: SimulatedCluster, node: SimulatedNode) -> None:
    """Reset the node's connections and block new ones. To the others, this looks like a crash."""
    cluster.world.network.cut_links(cluster.faults.links(lambda one, other: node.name in (one, other)), 6.5)
    for pair in cluster.world.network.connections:
        if node.name in pair:
            cluster.world.network.reset_nth((sorted(cluster.world.network.connections).index(pair) + 0.5) / 3)


def session_ends_s(history: History) -> list[float]:
    return [entry.at_s for entry in history.truth if isinstance(entry, SessionEnded)]


def assert_lease_safety(history: History, *, holds: bool) -> None:
    """Check the verdict, and that the member which lost its session had a long attempt that it had to kill."""
    node = next(entry.node for entry in history.truth if isinstance(entry, SessionEnded))
    started = {(call.run_id, call.token) for call in history.calls if call.node == node and call.at_s < FAULT_AT_S}
    lasted = {(end.run_id, end.token) for end in history.call_ends if end.at_s > FAULT_AT_S + 1}
    assert (started & lasted).difference(leased_claims(history)), f"{node} had no long attempt; choose another seed"
    violated = {violation.guarantee for violation in find_violations(history)}
    assert not violated if holds else "lease-safety" in violated


@pytest.mark.long
@pytest.mark.parametrize("seed", range(10))
def test_claims_of_a_killed_leader_move_within_four_seconds(play: Play, seed: int) -> None:
    at_s = FAULT_AT_S + seed * 0.05
    history = play(crash, seed=seed, at_s=at_s)
    [ended_s] = session_ends_s(history)
    old, new = (one for one in history.leaders if one.node is not None and one.at_s < ended_s)
    split_votes = new.term - old.term - 1
    assert split_votes <= {2: 1, 4: 2}.get(seed, 0), "check that split votes are still rare, and update the seeds"
    assert ended_s - at_s < 3.6 + split_votes  # Each costs an election timeout of about a second.
    assert list(find_violations(history)) == []


@pytest.mark.long
def test_stalled_leader_keeps_its_session(play: Play) -> None:
    assert session_ends_s(play(stall)) == []


@pytest.mark.long
@pytest.mark.parametrize("kills", [True, False])
def test_member_that_appears_dead_stops_before_its_claims_move(
    play: Play, monkeypatch: pytest.MonkeyPatch, kills: bool
) -> None:
    if not kills:
        monkeypatch.setattr(SessionKeeper, "may_run", lambda self, now_s: True)
        monkeypatch.setattr(SessionKeeper, "next_step_s", lambda self, now_s: now_s + 0.1)
    history = play(disconnect)
    assert session_ends_s(history)[0] - FAULT_AT_S < 3.6
    assert_lease_safety(history, holds=kills)


def cut_from_leader(cluster: SimulatedCluster, leader: SimulatedNode) -> None:
    """Disconnect a follower from the leader only. The third member still acknowledges its heartbeats."""
    pair = {leader.name, max(cluster.nodes.keys() - {leader.name})}
    network = cluster.world.network
    network.cut_links(cluster.faults.links(lambda one, other: {one, other} == pair), 6.9)
    network.reset_nth((sorted(network.connections).index((min(pair), max(pair))) + 0.5) / 3)


@pytest.mark.long
@pytest.mark.parametrize("confirms", [True, False])
def test_heartbeats_that_the_leader_misses_delay_the_expiry(
    play: Play, monkeypatch: pytest.MonkeyPatch, confirms: bool
) -> None:
    if not confirms:
        monkeypatch.setattr(LeaderLoop, "_confirm", LeaderLoop._propose)
    history = play(cut_from_leader)
    assert session_ends_s(history)[0] - FAULT_AT_S < 6
    assert_lease_safety(history, holds=confirms)


@pytest.mark.slow
@pytest.mark.parametrize("is_recorded", [True, pytest.param(False, marks=pytest.mark.long)])
def test_leader_waits_for_the_longer_lease_of_a_member_with_another_timeout_scale(
    play: Play, monkeypatch: pytest.MonkeyPatch, is_recorded: bool
) -> None:
    config = SimulatedNode._config
    monkeypatch.setattr(
        SimulatedNode, "_config", lambda node: replace(config(node), timeout_scale=2 if node.name == "n2" else 1)
    )
    if not is_recorded:
        monkeypatch.setattr(ReadView, "timeout_scale", lambda self, node: 1)
    history = play(lambda cluster, _: disconnect(cluster, cluster.nodes["n2"]))
    assert (session_ends_s(history)[0] - FAULT_AT_S > 5) == is_recorded
    assert_lease_safety(history, holds=is_recorded)


def slow_disks(cluster: SimulatedCluster, _: SimulatedNode) -> None:
    for node in cluster.nodes.values():
        assert node.raft is not None
        node.raft.slow_s = 1.4


@pytest.mark.long
def test_no_session_ends_when_every_sync_takes_700_ms(play: Play) -> None:
    history = play(slow_disks)
    assert session_ends_s(history) == []
    assert list(find_violations(history)) == []
