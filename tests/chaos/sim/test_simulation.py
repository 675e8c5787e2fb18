"""Whole simulations: seeds pass every checker, and fail when a safeguard is disabled."""

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest

from chaos.checkers.convergence import TARGET_OPERATIONS
from chaos.checkers.timing import start_delay
from chaos.history.conditions import RECOVERED_S
from chaos.history.events import History
from chaos.recording import replica_state
from chaos.sim.campaign import FAULT_KINDS, Campaign, SeedVerdict, run_seed
from chaos.sim.cluster import SimulatedCluster
from chaos.sim.plan import CALM_S, HEAL_S, PRUNING_CALM_S, Plan
from node.base.clock import SystemClock
from node.base.config import ClusterSettings
from scripts.mutants.catalog import MUTANTS
from statemachine.model.records import FINAL_STATES
from tests.support.chaos.searching import finds_violation
from tests.support.marks import long_cases
from tests.support.paths import ROOT

LONG_SEEDS = 200
SEEDS_PER_TEST = 10
SETTLING_SEED = 137
"""A seed whose backlog drains. In some seeds, a `queue_all` job has runs that outlast its interval."""
FEW_CALLS = 20
LATE_FAULTS_FROM_S = 20.0


def run(seed: int, *, nodes: int = 3, steps: int = 12, faults: tuple[str, ...] | None = None) -> SeedVerdict:
    campaign = Campaign(first_seed=seed, seeds=1, nodes=nodes, steps=steps)
    if faults is not None:
        campaign = Campaign(first_seed=seed, seeds=1, nodes=nodes, steps=steps, faults=faults)
    return run_seed(seed, campaign, SystemClock().monotonic)


def assert_passes(verdict: SeedVerdict) -> None:
    assert verdict.violations == [], verdict.replay
    assert verdict.calls > FEW_CALLS, "too few target calls for a meaningful check"


def assert_seed_passes(seed: int, nodes: int) -> None:
    """Run a seed. If its faults came so early that few jobs were created, also run it with later ones."""
    verdict = run(seed, nodes=nodes)
    if verdict.calls <= FEW_CALLS and not verdict.violations:
        # Faults in close succession can keep the cluster down for as long as the clients create jobs.
        plan = replace(Plan.draw(seed, nodes=nodes, steps=12, faults=FAULT_KINDS), faults_from_s=LATE_FAULTS_FROM_S)
        with mock.patch.object(Plan, "draw", return_value=plan):
            verdict = run(seed, nodes=nodes)
        assert verdict.violations == [], f"seed {seed} with faults from {LATE_FAULTS_FROM_S} s"
    assert_passes(verdict)


@pytest.mark.long
def test_every_kind_of_fault_keeps_every_guarantee() -> None:
    """Each seed draws from the kinds that no earlier seed has injected."""
    remaining = FAULT_KINDS
    for seed in range(len(FAULT_KINDS)):
        campaign = Campaign(first_seed=seed, seeds=1, nodes=3, steps=6, brief=True, faults=remaining, keep_history=True)
        verdict = run_seed(seed, campaign, SystemClock().monotonic)
        assert verdict.violations == [], verdict.replay
        injected = {one.description.split()[0] for one in verdict.history.faults if "skipped" not in one.description}
        if not (remaining := tuple(kind for kind in remaining if kind not in injected)):
            return
    pytest.fail(f"no seed injected {remaining}")


@pytest.mark.long
def test_writes_by_name_keep_every_guarantee() -> None:
    verdict = run_seed(0, Campaign(first_seed=0, seeds=1, nodes=3, steps=4, names=True), SystemClock().monotonic)
    assert verdict.violations == [], verdict.replay
    assert verdict.calls and verdict.operations > 100


@pytest.mark.long
def test_concurrency_groups_keep_every_guarantee() -> None:
    verdict = run_seed(1, Campaign(first_seed=1, seeds=1, nodes=3, steps=4, groups=True), SystemClock().monotonic)
    assert verdict.violations == [], verdict.replay
    assert verdict.calls > 100


@pytest.mark.long
@pytest.mark.parametrize("first_seed", range(0, LONG_SEEDS, SEEDS_PER_TEST))
def test_three_nodes_keep_every_guarantee_over_many_seeds(first_seed: int) -> None:
    for seed in range(first_seed, first_seed + SEEDS_PER_TEST):
        assert_seed_passes(seed, nodes=3)


@pytest.mark.long
@pytest.mark.parametrize("first_seed", range(0, LONG_SEEDS, SEEDS_PER_TEST))
def test_five_nodes_keep_every_guarantee_over_many_seeds(first_seed: int) -> None:
    for seed in range(first_seed, first_seed + SEEDS_PER_TEST):
        assert_seed_passes(seed, nodes=5)


@pytest.mark.long
def test_brief_seed_ends_early_and_replays_as_brief() -> None:
    seed = next(seed for seed in range(100) if Plan.draw(seed, nodes=3, steps=3, faults=FAULT_KINDS).calm_s > HEAL_S)
    verdict = run_seed(seed, Campaign(first_seed=seed, seeds=1, nodes=3, steps=3, brief=True), SystemClock().monotonic)
    assert_passes(verdict)
    assert len(verdict.faults) == 3
    assert verdict.virtual_s < PRUNING_CALM_S
    assert verdict.replay.endswith(" --brief")


@pytest.mark.long
def test_simulation_ends_once_the_cluster_settles(tmp_path: Path) -> None:
    history = simulated(SETTLING_SEED, tmp_path, steps=2)
    assert CALM_S <= history.end_s - history.healed_s < HEAL_S
    assert len({(state.applied_index, state.digest) for state in history.states}) == 1
    assert all(one.ended_s <= history.end_s for one in history.operations if one.kind not in TARGET_OPERATIONS)
    recovered_ms = history.wall_ms(history.healed_s + RECOVERED_S)
    runs = history.states[0].runs.values()
    assert runs and all(run.state in FINAL_STATES for run in runs if run.release_ms < recovered_ms)
    assert start_delay(history, history.healed_s + RECOVERED_S).count > 5


@pytest.mark.long
def test_simulation_that_never_settles_ends_at_the_time_limit(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """No state counts as final here, so the backlog never drains."""
    monkeypatch.setattr(replica_state, "FINAL_STATES", frozenset())
    history = simulated(SETTLING_SEED, tmp_path, steps=2)
    assert history.end_s - history.healed_s == pytest.approx(HEAL_S, abs=0.2)


def simulated(seed: int, root: Path, *, steps: int) -> History:
    cluster = SimulatedCluster(seed, Plan.draw(seed, nodes=3, steps=steps, faults=FAULT_KINDS), root)
    try:
        return cluster.run()
    finally:
        cluster.close()


@pytest.mark.slow
@pytest.mark.parametrize("brief", [True, *long_cases(False)])
def test_seed_gives_the_same_trace_in_every_process(brief: bool) -> None:
    """The trace does not depend on PYTHONHASHSEED, and the CLI reproduces it."""
    campaign = Campaign(first_seed=2, seeds=1, nodes=3, steps=4, brief=brief)
    same, other = (run_seed(2, replace(campaign, steps=steps), SystemClock().monotonic) for steps in (4, 0))
    assert _trace(same.replay) == same.trace[:16] != other.trace[:16]


def _trace(replay: str) -> str:
    command = [sys.executable, "-m", *replay.split()]
    environment = os.environ | {"PYTHONHASHSEED": "random"}
    result = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=True)
    [line] = [line for line in result.stdout.splitlines() if line.startswith("seed ")]
    return line.rpartition(" ")[2]


@pytest.mark.long
def test_acknowledgements_sent_before_the_commit_are_caught() -> None:
    """Nodes are killed while entries that they acknowledged are not yet on disk."""
    with MUTANTS["ack-before-fsync"].planted():
        assert finds_violation("no-errors", 29, steps=10, faults=("kill-chain",))


@pytest.mark.long
def test_starts_after_lease_expiry_are_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    """With the lease guard disabled, a node resumes from a pause and starts runs from its expired session."""
    monkeypatch.setattr(ClusterSettings, "fence_s", 1e6)
    monkeypatch.setattr(ClusterSettings, "member_fence_s", 1e6)
    monkeypatch.setattr(ClusterSettings, "kill_s", 2e6)
    assert finds_violation("lease-safety", 288, steps=2, faults=("pause",))
