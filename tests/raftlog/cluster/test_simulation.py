"""Seeded runs of real nodes under faults; raftlog_simulator.py says what is judged."""

from __future__ import annotations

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

EARLY_ACKNOWLEDGEMENT_SEEDS = (9, 14, 42, 138, 181, 184)
EARLY_BARRIER_SEEDS = (1, 9, 14, 20, 25, 35)
DEPOSED_LEADER_SEEDS = (1, 22, 31, 34)
"""Seeds that failed without the guard when they were picked; after a change of the simulator's draws, pick others (3 in
100 fail without held-back acknowledgements, 11 without the wait for a leader's own entry, 12 without pre-votes and
stickiness)."""
SEEDS = 60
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
def test_nothing_acknowledged_is_lost(tmp_path: Path, first_seed: int) -> None:
    acknowledged = 0
    for seed in range(first_seed, first_seed + SEEDS_A_TEST):
        acknowledged += len(run(seed, tmp_path / str(seed)).judge.acknowledged)
    assert acknowledged > 20 * SEEDS_A_TEST, "a run that commits nothing proves nothing"


@pytest.mark.long
@pytest.mark.parametrize("first_seed", range(SEEDS, LONG_SEEDS, 20))
def test_nothing_acknowledged_is_lost_in_many_more_runs(tmp_path: Path, first_seed: int) -> None:
    for seed in range(first_seed, first_seed + 20):
        run(seed, tmp_path / str(seed))


def with_changing_members(seed: int, root: Path) -> Simulator:
    plan = replace(Plan.draw(seed, 20.0), size=3 + seed % 3, member_every_s=(0.05, 0.5)[seed % 2], propose_every_s=0.1)
    return run(seed, root / str(seed), plan)


@pytest.mark.slow
@pytest.mark.parametrize(
    "first_seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(12, 600, 12))]
)
def test_nothing_acknowledged_is_lost_while_members_change(tmp_path: Path, first_seed: int) -> None:
    runs = [with_changing_members(seed, tmp_path) for seed in range(first_seed, first_seed + 12)]
    assert sum(one.faults.member_changes for one in runs) > 2 * len(runs)


@pytest.mark.slow
def test_a_seed_tells_the_whole_story(tmp_path: Path) -> None:
    """The same seed gives the same trace, here and in processes whose text hashes are salted otherwise."""
    here = [_trace(seed, tmp_path / f"here {seed}") for seed in (3, 5)]
    script = "import sys, tests.raftlog.cluster.test_simulation as t; t.print_traces(sys.argv[1], 3, 5)"
    for salt in ("1", "2"):
        told = subprocess.run(
            [sys.executable, "-c", script, str(tmp_path / salt)],
            cwd=ROOT,
            env=os.environ | {"PYTHONHASHSEED": salt},
            capture_output=True,
            text=True,
            check=True,
        )
        assert told.stdout.split() == here
    assert here[0] != here[1]


def _trace(seed: int, root: Path) -> str:
    return run(seed, root).trace.hexdigest()


def print_traces(root: str, *seeds: int) -> None:
    for seed in seeds:
        print(_trace(seed, Path(root) / str(seed)))


@pytest.mark.slow
def test_the_simulator_finds_acknowledgements_that_leave_too_early(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A run that must fail: it proves that the judge can. Nothing is held back until the commit here."""
    monkeypatch.setattr(outbox, "IMMEDIATE", outbox.IMMEDIATE | outbox.HELD)
    monkeypatch.setattr(outbox, "HELD", frozenset())
    with pytest.raises((AssertionError, LogFatalError, MessageRejected)):
        for seed in EARLY_ACKNOWLEDGEMENT_SEEDS:
            run(seed, tmp_path / str(seed))


@pytest.mark.slow
def test_the_simulator_finds_barriers_that_pass_too_early(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A run that must fail: a new leader answers before its own first entry is applied."""
    monkeypatch.setattr(Core, "has_applied_own_term", lambda self: self.is_leader())
    with pytest.raises(AssertionError, match="passed a barrier"):
        for seed in EARLY_BARRIER_SEEDS:
            run(seed, tmp_path / str(seed))


@pytest.mark.slow
def test_the_simulator_finds_leaders_deposed_without_a_reason(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A run that must fail: neither pre-votes nor stickiness, on a network whose round trip is longer than a
    heartbeat."""
    monkeypatch.setattr(Elections, "_SyncObj__connectedToAnyone", _stands_without_asking)
    monkeypatch.setattr(Elections, "_serves_a_leader", lambda self: False)
    with pytest.raises(AssertionError, match="a leader was deposed"):
        for seed in DEPOSED_LEADER_SEEDS:
            run(seed, tmp_path / str(seed))


def _stands_without_asking(core: Elections) -> bool:
    core._outbox.by_transfer = core._told_to_stand
    return core._may_stand()
