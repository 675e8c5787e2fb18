"""The mutants of `make mutants` apply to the current code, and ordinary seeds catch a removed fencing check."""

import builtins
import dis
import subprocess
from dataclasses import replace

import pytest

from scripts.mutants.catalog import FUZZ, MUTANTS, ORDINARY, Mutant, StaleMutant
from scripts.mutants.run import hunt
from statemachine.model.fair_share import admits, headroom
from tests.support.paths import ROOT


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_mutant_applies(name: str) -> None:
    function, code = MUTANTS[name].compile()
    assert code != function.__code__
    assert code.co_freevars == function.__code__.co_freevars
    loaded = {one.argval for one in dis.get_instructions(code) if one.opname == "LOAD_GLOBAL"}
    assert not loaded - function.__globals__.keys() - vars(builtins).keys(), "the edit uses names that no longer exist"


@pytest.mark.parametrize(
    "change", [{"old": "no such code"}, {"old": "free"}, {"function": "node.service.core.reads:missing"}]
)
def test_stale_mutant_is_an_error(change: dict[str, str]) -> None:
    with pytest.raises(StaleMutant):
        replace(MUTANTS["no-headroom"], **change).compile()  # type: ignore[arg-type]


def test_make_chaos_runs_the_campaign_of_every_mutant() -> None:
    recipe = subprocess.check_output(["make", "--dry-run", "chaos-sim", "SEED=0", "SAMPLE=1"], cwd=ROOT, text=True)
    commands = [line.partition("horae ")[2].strip() for line in recipe.splitlines()]
    for campaign in {mutant.campaign for mutant in MUTANTS.values()} - {FUZZ}:
        assert f"chaos sim --seed 0{campaign.options} --seeds {campaign.seeds}" in commands


def test_mutant_affects_existing_imports_and_is_removed_afterwards() -> None:
    with MUTANTS["no-headroom"].planted():
        assert admits(100, 99, 99, 1)
    assert not admits(100, 99, 99, 1)


def test_cached_results_neither_hide_a_mutant_nor_outlive_it() -> None:
    assert headroom(100) > 0
    with Mutant("statemachine.model.fair_share:headroom.__wrapped__", "return ", "return 0 and ").planted():
        assert headroom(100) == 0
    assert headroom(100) > 0


@pytest.mark.long
def test_removed_fencing_check_is_caught_within_ten_seeds() -> None:
    assert "tokens_increase" in hunt(MUTANTS["fencing-check-removed"], seeds=10).checkers


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "checker"),
    [
        ("lease-never-lapses", "ended_sessions_kill_attempts"),
        ("change-effective-too-early", "old_definitions_start_nothing"),
    ],
)
def test_lease_workload_catches_mutant(name: str, checker: str) -> None:
    assert checker in hunt(MUTANTS[name], seeds=8).checkers


@pytest.mark.long
def test_absent_tagged_node_catches_displaced_runs_that_start() -> None:
    mutant = MUTANTS["overdue-run-never-gives-way"]
    mutant = replace(mutant, campaign=replace(ORDINARY, steps=4, faults=("absent-tagged",)))
    assert "ticks_follow_the_policies" in hunt(mutant, seeds=3).checkers


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "checker"),
    [
        ("waiting-job-stays-healthy", "stopped_jobs_are_reported"),
        ("failing-job-stays-healthy", "stopped_jobs_are_reported"),
        ("stop-not-notified", "alerts_follow_health"),
    ],
)
def test_silent_stop_is_caught(name: str, checker: str) -> None:
    assert checker in hunt(MUTANTS[name], seeds=20).checkers
