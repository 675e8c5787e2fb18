"""Slow and stuck disks, in virtual time."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from raftlog.base.interface import LogStatus, Role
from raftlog.replica.disk_latency import MEMORY_S
from tests.support.marks import long_cases
from tests.support.raftlog.machine import Plan
from tests.support.raftlog.simulator import Simulator

CALM = replace(
    Plan.draw(0, duration_s=1000.0),
    size=3,
    delay_s=0.001,
    delay_tail_s=0.0,
    commit_s=0.002,
    apply_s=0.0,
    propose_every_s=0.3,
    read_every_s=0.5,
    command_bytes=10,
    keep_entries=1_000_000,
)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Simulator]:
    simulator = Simulator(1, tmp_path, plan=CALM)
    for name in simulator.members:
        simulator.boot(name)
    yield simulator
    simulator.close()


def slow_down(cluster: Simulator, commit_s: float, *names: str) -> None:
    for name in names or cluster.members:
        cluster.machines[name].slow_s = commit_s


def wait(cluster: Simulator, seconds: float) -> int:
    """Let time pass, and return the number of proposals that were acknowledged."""
    before = len(cluster.checker.acknowledged)
    cluster.run_until(cluster.now + seconds)
    return len(cluster.checker.acknowledged) - before


def statuses(cluster: Simulator) -> dict[str, LogStatus]:
    return {name: machine.node.status for name, machine in cluster.machines.items() if machine.node is not None}


def leader_of(cluster: Simulator) -> str:
    (leader,) = (name for name, status in statuses(cluster).items() if status.role is Role.LEADER)
    return leader


def start_load(cluster: Simulator) -> str:
    """Wait for a leader, start proposals and reads, and return the leader."""
    wait(cluster, 3.0)
    cluster.propose()
    cluster.request_read()
    wait(cluster, 1.0)
    return leader_of(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("commit_s", [0.4, 1.4, 6.0, *long_cases(0.7, 3.0)])
def test_leader_stays_and_commits_when_all_disks_become_slow(cluster: Simulator, commit_s: float) -> None:
    start_load(cluster)
    leaders = dict(cluster.checker.leaders)
    slow_down(cluster, commit_s)
    acknowledged = 0
    for _ in range(round(40 * commit_s)):
        acknowledged += wait(cluster, 0.25)
        assert all(status.quorum for status in statuses(cluster).values())
    assert cluster.checker.leaders == leaders
    assert acknowledged >= 8
    for status in statuses(cluster).values():
        assert status.slow_disks == pytest.approx(dict.fromkeys(cluster.members, commit_s), rel=0.25)


@pytest.mark.slow
@pytest.mark.parametrize("commit_s", [0.4, 1.4, 3.0, 6.0])
def test_members_with_slow_disks_elect_a_leader_and_replace_it(cluster: Simulator, commit_s: float) -> None:
    slow_down(cluster, commit_s)
    wait(cluster, 3 + 6 * commit_s)
    cluster.crash(leader_of(cluster), away_s=1000.0)
    wait(cluster, 2 + 5 * commit_s)
    leader_of(cluster)
    assert len(cluster.checker.leaders) == 2


@pytest.mark.slow
def test_fast_candidate_waits_for_the_vote_of_a_slow_member(cluster: Simulator) -> None:
    leader = start_load(cluster)
    slow_down(cluster, 3.0, next(name for name in cluster.members if name != leader))
    cluster.crash(leader, away_s=1000.0)
    assert wait(cluster, 25.0) > 0
    assert len(cluster.checker.leaders) == 2


def test_read_index_is_confirmed_while_every_disk_is_busy(cluster: Simulator) -> None:
    wait(cluster, 5.0)
    slow_down(cluster, 6.0)
    cluster.propose()
    wait(cluster, 0.5)
    assert all(machine.stepping for machine in cluster.machines.values())
    for machine in cluster.machines.values():
        assert machine.node is not None
        machine.read_floors[1] = cluster.checker.acknowledged_index
        machine.node.request_read_index(1)
        cluster.wake(machine)
    wait(cluster, 0.1)
    assert not any(machine.read_floors for machine in cluster.machines.values())


@pytest.mark.slow
@pytest.mark.parametrize(("commit_s", "within_s"), [(0.7, 5.0), (1.4, 6.0), (900.0, 3.0)])
def test_leader_with_the_only_slow_disk_hands_over(cluster: Simulator, commit_s: float, within_s: float) -> None:
    slow = start_load(cluster)
    slow_down(cluster, commit_s, slow)
    wait(cluster, within_s)
    assert leader_of(cluster) != slow
    assert wait(cluster, 10.0) > 15
    assert len(cluster.checker.leaders) == 2
    assert all(status.slow_disks.keys() == {slow} for status in statuses(cluster).values())


@pytest.mark.slow
@pytest.mark.parametrize(("earlier_s", "calm_s"), [(0.3, 3.0), (1.4, 3.0), (1.4, 20.0), (3.0, MEMORY_S + 5)])
def test_slow_leader_hands_over_to_a_disk_that_has_recovered(
    cluster: Simulator, earlier_s: float, calm_s: float
) -> None:
    slow = start_load(cluster)
    slow_down(cluster, earlier_s)
    wait(cluster, 10.0)
    slow_down(cluster, 0.0)
    wait(cluster, calm_s)
    assert not any(status.slow_disks for status in statuses(cluster).values())
    slow_down(cluster, 6.0, slow)
    wait(cluster, 5.0)
    assert leader_of(cluster) != slow


@pytest.mark.slow
def test_disks_that_take_turns_to_be_slow_cause_few_handovers(cluster: Simulator) -> None:
    start_load(cluster)
    for _ in range(5):
        slow_down(cluster, 1.9, leader_of(cluster))
        assert wait(cluster, 5.0) > 0
        slow_down(cluster, 0.0)
    assert len(cluster.checker.leaders) <= 1 + len(cluster.members)


@pytest.mark.slow
def test_stuck_leader_steps_down_when_the_other_disks_are_slow(cluster: Simulator) -> None:
    stuck = start_load(cluster)
    slow_down(cluster, 0.7)
    wait(cluster, 5.0)
    slow_down(cluster, 900.0, stuck)
    wait(cluster, 15.0)
    assert statuses(cluster)[leader_of(cluster)].slow_disks[stuck] > 10
    assert wait(cluster, 5.0) > 0


@pytest.mark.slow
def test_slow_disk_is_logged_once_and_forgotten(cluster: Simulator, caplog: pytest.LogCaptureFixture) -> None:
    leader = start_load(cluster)
    slow = next(name for name in cluster.members if name != leader)
    slow_down(cluster, 3.0, slow)
    wait(cluster, 10.0)
    slow_down(cluster, 0.0)
    wait(cluster, MEMORY_S + 4)
    assert not any(status.slow_disks for status in statuses(cluster).values())
    assert {record.args[0] for record in caplog.records if "is slow" in record.msg} == {slow}  # type: ignore[index]
    assert leader_of(cluster) == leader


@pytest.mark.slow
@pytest.mark.parametrize("first_seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(6, 600, 6))])
def test_no_acknowledged_write_is_lost_with_slow_disks_and_other_faults(tmp_path: Path, first_seed: int) -> None:
    for seed in range(first_seed, first_seed + 6):
        plan = replace(Plan.draw(seed, 20.0), slow_disks=True, fault_every_s=2.0, propose_every_s=0.2)
        simulator = Simulator(seed, tmp_path / str(seed), plan=replace(plan, member_every_s=(None, 0.5)[seed % 2]))
        try:
            simulator.run()
        finally:
            simulator.close()


def test_only_a_slow_follower_reports_apply_lag(cluster: Simulator) -> None:
    leader = start_load(cluster)
    slow = next(name for name in cluster.members if name != leader)
    slow_down(cluster, 3.0, slow)
    wait(cluster, 2.8)
    assert {name for name, status in statuses(cluster).items() if status.apply_lag_s > 1} == {slow}
    slow_down(cluster, 0.0, slow)
    wait(cluster, 2.0)
    assert statuses(cluster)[slow].apply_lag_s < 0.1
