"""Every kind of fault that the simulator offers really happens, and what it is for comes of it."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from itertools import combinations
from pathlib import Path
from random import Random

import pytest

from chaos.checkers.verdict import find_violations
from chaos.history.events import History
from chaos.sim.campaign import Campaign, run_seed
from chaos.sim.cluster import SimulatedCluster
from chaos.sim.disk import ERRORS
from chaos.sim.faults import NEAR_S
from chaos.sim.plan import Plan
from node.base.clock import SystemClock
from node.session.clock_skew import NEAR_MS
from raftlog.consensus.joining import Joining

SEED = 5


def plan_of(*kinds: str, steps: int, nodes: int = 3) -> Plan:
    drawn = Plan.draw(SEED, nodes=nodes, steps=steps, faults=kinds)
    return replace(drawn, faults=kinds, fault_every_s=2.0, away_s=0.3, delay_s=0.002, commit_s=0.004, jobs=16)


def run(plan: Plan, root: Path) -> tuple[History, Counter[str]]:
    cluster = SimulatedCluster(SEED, plan, root)
    try:
        history = cluster.run()
    finally:
        cluster.close()
    assert find_violations(history) == []
    return history, cluster.happened


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kinds", "traces"),
    [
        (("wipe", "wipe-chain"), ("wiped",)),
        (("damage",), ("damaged", "refused", "wiped")),
        (("disk",), ("disk error", "crash")),
        (("echo", "transfer"), ("echo", "transfer")),
        (("target", "slow-targets"), ("crash",)),
        (("old-socket",), ("old socket",)),
        (("reset-storm",), ("swallowed",)),
        (("lag", "narrow"), ("lag", "narrow")),
        (("ring", "bridge", "flap", "swizzle"), ("cut",)),
        (("rolling",), ("leave", "crash")),
    ],
)
def test_what_a_fault_is_for_comes_of_it(kinds: tuple[str, ...], traces: tuple[str, ...], tmp_path: Path) -> None:
    steps = 30 if kinds == ("reset-storm",) else 10  # it loses only what is under way at that moment
    history, happened = run(plan_of(*kinds, steps=steps), tmp_path)
    assert {fault.kind for fault in history.faults} == set(kinds)
    for trace in traces:
        assert happened[trace] > 0, happened


@pytest.mark.slow
def test_what_a_pause_held_back_finds_nobody_when_the_disk_has_ended_the_process(tmp_path: Path) -> None:
    """(seed 61275) A commit is due in a pause, and fails after it; what the node process has asked meanwhile is due at
    the same instant. A process that has ended is called no more."""
    cluster = SimulatedCluster(SEED, plan_of(steps=0), tmp_path)
    broken: list[str] = []
    cluster.loop.on_unhandled = lambda process, error: broken.append(f"{process.name}: {error!r}")
    try:
        for name in cluster.members:
            cluster.nodes[name].boot()
        cluster.loop.run_until(5.0)
        node = cluster.nodes["n1"]
        assert node.log is not None
        node.log.slow_s = 1.0
        cluster.loop.run_until(6.5)  # whatever it steps now it is about to commit
        node.machine.trouble = ERRORS
        node.pause("log", 5.0)
        cluster.loop.run_until(12.0)
        assert cluster.happened["disk error"] > 0
        assert cluster.happened["crash"] > 0
        assert broken == []
    finally:
        cluster.close()


def test_no_two_clocks_are_ever_wrong_in_the_same_way(tmp_path: Path) -> None:
    """(seed 62012) One is set right in the moment in which the next goes wrong, but counts as it was last heard for a
    second yet: by the very same year, two of three clocks agreed on the wrong time."""
    cluster = SimulatedCluster(SEED, plan_of(steps=0, nodes=5), tmp_path)
    wrong: set[tuple[str, float]] = set()
    try:
        for number in range(500):
            cluster.faults.dice = Random(number)
            cluster.faults.clock()
            offsets = {name: node.clock.offset_s for name, node in cluster.nodes.items()}
            wrong |= {(name, offset_s) for name, offset_s in offsets.items() if abs(offset_s) > NEAR_S}
    finally:
        cluster.close()
    for (one, one_s), (other, other_s) in combinations(wrong, 2):
        assert one == other or abs(one_s - other_s) * 1000 > NEAR_MS


WIPE_SEEDS = (0, 3)
"""Seeds that failed without the guard when they were picked (2 in 4)."""


@pytest.mark.slow
def test_without_the_gate_a_wiped_node_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    """A run that must fail: an empty disk votes under its old id, and elects a leader without what it acknowledged."""
    monkeypatch.setattr(Joining, "has_joined", lambda self: True)
    for seed in WIPE_SEEDS:
        campaign = Campaign(first_seed=seed, seeds=1, nodes=3, steps=6, faults=("wipe-chain",))
        if run_seed(seed, campaign, SystemClock().monotonic).violations:
            return
    raise AssertionError("nobody saw it")
