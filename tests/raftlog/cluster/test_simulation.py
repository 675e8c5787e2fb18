"""Seeded simulations of real nodes under faults. See tests/support/raftlog/simulator.py for the checks."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from raftlog.base.errors import LogFatalError, MessageRejected
from raftlog.consensus import outbox
from raftlog.consensus.core import Core
from raftlog.consensus.elections import Elections
from tests.support.paths import ROOT
from tests.support.raftlog.machine import Plan
from tests.support.raftlog.simulator import Simulator

EARLY_ACKNOWLEDGEMENT_SEEDS = (92, 131)
STALE_READ_SEEDS = (1, 9, 14, 20, 25, 35)
DEPOSED_LEADER_SEEDS = (1, 22, 31, 34)
"""Seeds that fail without the respective guard. Pick new ones if the simulator's random draws change. About 2%, 11% and
12% of seeds fail, respectively.
"""
SEEDS = 6
LONG_SEEDS = 3000
SEEDS_A_TEST = 6


@contextmanager
def simulated(seed: int, root: Path, plan: Plan | None = None) -> Iterator[Simulator]:
    simulator = Simulator(seed, root, plan=plan)
    try:
        yield simulator
    finally:
        simulator.close()


def run(seed: int, root: Path, plan: Plan | None = None) -> Simulator:
    with simulated(seed, root, plan) as simulator:
        try:
            simulator.run()
        except (AssertionError, LogFatalError, MessageRejected) as error:
            error.add_note(f"seed {seed} at {simulator.now:.6f} s of {simulator.plan}")
            raise
        return simulator


@pytest.mark.slow
@pytest.mark.parametrize("first_seed", range(0, SEEDS, SEEDS_A_TEST))
def test_no_acknowledged_write_is_lost(tmp_path: Path, first_seed: int) -> None:
    acknowledged = 0
    for seed in range(first_seed, first_seed + SEEDS_A_TEST):
        acknowledged += len(run(seed, tmp_path / str(seed)).checker.acknowledged)
    assert acknowledged > 20 * SEEDS_A_TEST, "a run that commits nothing proves nothing"


@pytest.mark.long
@pytest.mark.parametrize("first_seed", range(SEEDS, LONG_SEEDS, 20))
def test_no_acknowledged_write_is_lost_with_many_seeds(tmp_path: Path, first_seed: int) -> None:
    for seed in range(first_seed, first_seed + 20):
        run(seed, tmp_path / str(seed))


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(2), pytest.param(range(2, 100), marks=pytest.mark.long)], ids=["few", "many"])
def test_no_acknowledged_write_is_lost_while_applies_are_slow(tmp_path: Path, seeds: range) -> None:
    slow_applies = 0
    for seed in seeds:
        plan = replace(Plan.draw(seed, 12.0), slow_apply_share=0.1)
        plan = replace(plan, member_every_s=0.5) if seed % 2 else plan
        slow_applies += run(seed, tmp_path / str(seed), plan).slow_applies
    assert slow_applies > len(seeds)


def with_changing_members(seed: int, root: Path) -> Simulator:
    plan = replace(Plan.draw(seed, 20.0), size=3 + seed % 3, member_every_s=(0.05, 0.5)[seed % 2], propose_every_s=0.1)
    return run(seed, root / str(seed), plan)


@pytest.mark.slow
@pytest.mark.parametrize(
    "first_seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(12, 600, 12))]
)
def test_no_acknowledged_write_is_lost_during_membership_changes(tmp_path: Path, first_seed: int) -> None:
    runs = [with_changing_members(seed, tmp_path) for seed in range(first_seed, first_seed + 12)]
    assert sum(run.faults.member_changes for run in runs) > 2 * len(runs)


@pytest.mark.slow
@pytest.mark.parametrize("first_seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 300, 2))])
def test_no_acknowledged_write_is_lost_when_disks_are_rolled_back(tmp_path: Path, first_seed: int) -> None:
    rebuilds = 0
    for seed in range(first_seed, first_seed + 2):
        plan = replace(Plan.draw(seed, 30.0), size=(3, 5)[seed % 2], propose_every_s=0.2, stale_disks=True)
        machines = run(seed, tmp_path / str(seed), replace(plan, fault_every_s=2.0)).machines.values()
        assert not any(machine.is_suspect for machine in machines), f"seed {seed}: a rollback went unnoticed"
        rebuilds += sum(machine.rebuilds for machine in machines)
    assert rebuilds or first_seed, "the short run must cover a rebuild"


@pytest.mark.slow
def test_simulation_is_deterministic(tmp_path: Path) -> None:
    """A seed produces the same trace in processes with different hash seeds."""
    here = [_trace(seed, tmp_path / f"here {seed}") for seed in (3, 5)]
    script = "import sys, tests.raftlog.cluster.test_simulation as t; t.print_traces(sys.argv[1], 3, 5)"
    for salt in ("1", "2"):
        printed = subprocess.run(
            [sys.executable, "-c", script, str(tmp_path / salt)],
            cwd=ROOT,
            env=os.environ | {"PYTHONHASHSEED": salt},
            capture_output=True,
            text=True,
            check=True,
        )
        assert printed.stdout.split() == here
    assert here[0] != here[1]


def _trace(seed: int, root: Path) -> str:
    return run(seed, root).trace.hexdigest()


def print_traces(root: str, *seeds: int) -> None:
    for seed in seeds:
        print(_trace(seed, Path(root) / str(seed)))


@pytest.mark.slow
def test_simulator_detects_early_acknowledgements(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Send all messages before the commit, to show that the checker can fail."""
    monkeypatch.setattr(outbox, "IMMEDIATE", outbox.IMMEDIATE | outbox.HELD)
    monkeypatch.setattr(outbox, "HELD", frozenset())
    with pytest.raises((AssertionError, LogFatalError, MessageRejected)):
        for seed in EARLY_ACKNOWLEDGEMENT_SEEDS:
            run(seed, tmp_path / str(seed))


@pytest.mark.slow
def test_simulator_detects_stale_read_indexes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a new leader serve read index requests before it has applied its no-op."""
    monkeypatch.setattr(Core, "has_applied_own_term", lambda self: self.is_leader())
    with pytest.raises(AssertionError, match="stale read index"):
        for seed in STALE_READ_SEEDS:
            run(seed, tmp_path / str(seed))


@pytest.mark.slow
def test_simulator_detects_needless_leader_changes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable pre-vote and stickiness on a network whose round trip exceeds the heartbeat interval."""
    monkeypatch.setattr(Elections, "_pre_vote", _campaign_without_pre_vote)
    monkeypatch.setattr(Elections, "_has_active_leader", lambda self: False)
    with pytest.raises(AssertionError, match="a leader was deposed"):
        for seed in DEPOSED_LEADER_SEEDS:
            run(seed, tmp_path / str(seed))


def _campaign_without_pre_vote(core: Elections) -> bool:
    return core._may_campaign()
