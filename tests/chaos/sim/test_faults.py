"""Each simulated fault is injected and has its intended effect."""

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
from chaos.sim.environment.disk import ERRORS
from chaos.sim.faults import SMALL_OFFSET_S_MAX, clock
from chaos.sim.plan import Plan
from node.base.clock import SystemClock
from node.session.clock_skew import NEAR_MS
from raftlog.consensus.joining import Joining

SEED = 5


def plan_of(*kinds: str, steps: int, nodes: int = 3) -> Plan:
    drawn = Plan.draw(SEED, nodes=nodes, steps=steps, faults=kinds)
    return replace(drawn, faults=kinds, fault_every_s=2.0, downtime_s=0.3, delay_s=0.002, commit_s=0.004, jobs=16)


def run(plan: Plan, root: Path) -> tuple[History, Counter[str]]:
    cluster = SimulatedCluster(SEED, plan, root)
    try:
        history = cluster.run()
    finally:
        cluster.close()
    assert find_violations(history) == []
    return history, cluster.world.event_counts


@pytest.mark.long
@pytest.mark.parametrize(
    ("kinds", "traces"),
    [
        (("wipe", "wipe-chain"), ("wiped",)),
        (("damage",), ("damaged", "start failed", "wiped")),
        (("disk",), ("disk error", "crash")),
        (("slow-disk", "slow-disks"), ("slow disks",)),
        (("echo", "transfer"), ("echo", "transfer")),
        (("target", "slow-targets"), ("crash",)),
        (("no-egress",), ("no egress",)),
        (("destination-down",), ("destination down",)),
        (("old-socket",), ("old socket",)),
        (("reset-storm",), ("dropped",)),
        (("lag", "narrow"), ("lag", "narrow")),
        (("ring", "bridge", "flap", "swizzle"), ("cut",)),
        (("rolling",), ("leave", "crash")),
        (("absent-tagged",), ("crash",)),
    ],
)
def test_fault_has_its_intended_effect(kinds: tuple[str, ...], traces: tuple[str, ...], tmp_path: Path) -> None:
    steps = 30 if kinds == ("reset-storm",) else 10  # A reset only drops in-flight messages.
    history, event_counts = run(plan_of(*kinds, steps=steps), tmp_path)
    assert {fault.kind for fault in history.faults} == set(kinds)
    for trace in traces:
        assert event_counts[trace] > 0, event_counts


@pytest.mark.long
def test_callbacks_queued_in_a_pause_do_not_run_after_a_disk_error_exit(tmp_path: Path) -> None:
    """Seed 61275: a commit and a request both become due in a pause. The commit fails, so the request must not run."""
    cluster = SimulatedCluster(SEED, plan_of(steps=0), tmp_path)
    broken: list[str] = []
    cluster.loop.on_unhandled = lambda process, error: broken.append(f"{process.name}: {error!r}")
    try:
        for name in cluster.world.members:
            cluster.nodes[name].boot()
        cluster.loop.run_until(5.0)
        node = cluster.nodes["n1"]
        assert node.raft is not None
        node.raft.slow_s = 1.0
        while not node.raft.disk.has_writes():  # An idle cluster writes only every few seconds.
            cluster.loop.run_until(cluster.loop.now_s + 0.1)
        node.machine.disk_fault = ERRORS
        node.pause("log", 5.0)
        cluster.loop.run_until(cluster.loop.now_s + 5.5)
        assert cluster.world.event_counts["disk error"] > 0
        assert cluster.world.event_counts["crash"] > 0
        assert broken == []
    finally:
        cluster.close()


def test_large_clock_offsets_never_agree(tmp_path: Path) -> None:
    """Seed 62012: peers remember a corrected clock for a second, so two equal offsets in a row formed a majority."""
    cluster = SimulatedCluster(SEED, plan_of(steps=0, nodes=5), tmp_path)
    wrong: set[tuple[str, float]] = set()
    try:
        for number in range(500):
            cluster.faults.rng = Random(number)
            clock(cluster.faults)
            offsets = {name: node.clock.offset_s for name, node in cluster.nodes.items()}
            wrong |= {(name, offset_s) for name, offset_s in offsets.items() if abs(offset_s) > SMALL_OFFSET_S_MAX}
    finally:
        cluster.close()
    for (one, one_s), (other, other_s) in combinations(wrong, 2):
        assert one == other or abs(one_s - other_s) * 1000 > NEAR_MS


WIPE_SEEDS = (0, 3)
"""Seeds that failed without the guard when they were picked (2 in 4)."""


@pytest.mark.long
def test_wiped_node_that_votes_before_catching_up_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without the join check, a wiped node votes under its old ID and elects a leader lacking acknowledged writes."""
    monkeypatch.setattr(Joining, "has_joined", lambda self: True)
    for seed in WIPE_SEEDS:
        campaign = Campaign(first_seed=seed, seeds=1, nodes=3, steps=6, faults=("wipe-chain",))
        if run_seed(seed, campaign, SystemClock().monotonic).violations:
            return
    raise AssertionError("no checker reported a violation")
