"""One fault in a simulated cluster: no tick is more than 15 s late, and the findings name the cause."""

from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from chaos.checkers.verdict import find_violations
from chaos.history.events import History, SessionEnded
from chaos.sim.cluster import SimulatedCluster
from chaos.sim.faults import KINDS, FaultInjector
from chaos.sim.hosts.node import SimulatedNode
from chaos.sim.plan import Plan, SingleFault
from chaos.sim.single_faults import CALLBACK_WAIT_S, SINGLE_KINDS
from node.session.lag import LagMonitor

pytestmark = pytest.mark.slow

IN_CI = SingleFault("slow-member")
FAULTS = [SingleFault(kind, hits_leader) for kind in SINGLE_KINDS for hits_leader in (False, True)]
FAULTS += [SingleFault(kind, lasts_s=10.0) for kind in KINDS if kind not in SINGLE_KINDS]


def play(root: Path, fault: SingleFault, seed: int = 0, **changes: Any) -> History:
    plan = Plan.draw(seed, nodes=3, steps=0, faults=("kill",)).with_single(fault)
    with closing(SimulatedCluster(seed, replace(plan, **changes), root)) as cluster:
        return cluster.run()


def violated(history: History) -> set[str]:
    return {violation.guarantee for violation in find_violations(history)}


def lost_sessions(history: History) -> set[str]:
    return {entry.node for entry in history.truth if isinstance(entry, SessionEnded)}


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(one, marks=() if one == IN_CI else pytest.mark.long, id=f"{one.kind}-{one.hits_leader}")
        for one in FAULTS
    ],
)
def test_single_fault(tmp_path: Path, fault: SingleFault) -> None:
    history = play(tmp_path, fault)
    assert find_violations(history) == []
    if fault.kind in SINGLE_KINDS:
        assert lost_sessions(history) <= {"w1", *history.faults[0].description.split()[1].split("+")}


@pytest.mark.long
def test_checkers_notice_a_member_that_keeps_its_work(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LagMonitor, "_majority", lambda self, paces, is_faster: False)
    assert violated(play(tmp_path, SingleFault("hung-disk"))) == {"start-delay", "diagnosis"}


@pytest.mark.long
def test_workers_leave_a_slow_gateway(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    history = play(tmp_path, IN_CI, workers=4)
    assert f"leaving member {history.faults[0].node}" in caplog.text
    assert find_violations(history) == []
    assert lost_sessions(history) == {history.faults[0].node}


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_all_members_keep_working_when_all_are_slow(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def slow_down(faults: FaultInjector, _: SimulatedNode, seconds: float) -> None:
        for node in faults.nodes.values():
            SINGLE_KINDS["slow-member"](faults, node, seconds)

    monkeypatch.setitem(SINGLE_KINDS, "all-slow", slow_down)
    assert not lost_sessions(play(tmp_path, SingleFault("all-slow", lasts_s=60.0), seed, calm_s=5.0))
    assert "lags behind" not in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("wait_s", [CALLBACK_WAIT_S, 10 * CALLBACK_WAIT_S])
def test_starved_worker_delays_no_tick(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wait_s: float) -> None:
    def starve(faults: FaultInjector, _: SimulatedNode, seconds: float) -> None:
        faults.workers["w1"].processes[0].callback_wait_s = wait_s

    monkeypatch.setitem(SINGLE_KINDS, "starve-node", starve)
    assert "start-delay" not in violated(play(tmp_path, SingleFault("starve-node"), workers=1, calm_s=15.0))
