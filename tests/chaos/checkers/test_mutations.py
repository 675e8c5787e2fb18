"""Mutation tests: a real simulated history passes, and each corruption of it violates the expected guarantee."""

import random
from contextlib import suppress
from functools import cache
from pathlib import Path

import pytest

from chaos.checkers.verdict import CHECKS, check_history, has_passed
from chaos.history.events import (
    History,
)
from chaos.history.file import read_history, write_history
from chaos.history.lifetimes import lifetimes_of
from chaos.history.queries import latest_state
from chaos.sim.campaign import Campaign, run_seed
from node.base.clock import SystemClock
from statemachine.model.records import FINAL_STATES, RunState, WaitsFor
from tests.support.chaos.mutations import MUTATIONS, Mutation, NothingToMutate, runs_of
from tests.support.marks import long_cases

pytestmark = pytest.mark.xdist_group("mutations")  # so that only one process simulates the history

SEED, STEPS = 26, 8
"""A seed whose faults last long enough for a stopped job to be reported."""


@pytest.fixture(scope="module")
def recorded() -> History:
    return record(SEED)


def mutate(mutation: Mutation, number: int) -> History:
    """Apply a mutation to the first history that it fits. A seed's contents change with the product."""
    for seed in range(SEED, SEED + 20):
        with suppress(NothingToMutate):
            return mutation(record(seed), random.Random(f"{mutation.__name__} {number}"))
    raise NothingToMutate


@cache
def record(seed: int) -> History:
    campaign = Campaign(first_seed=seed, seeds=1, nodes=3, steps=STEPS, keep_history=True)
    verdict = run_seed(seed, campaign, SystemClock().monotonic)
    assert verdict.history is not None and verdict.violations == [], verdict.replay
    return verdict.history


@pytest.mark.slow
def test_simulated_history_passes_and_exercises_the_guarantees(recorded: History) -> None:
    verdicts = check_history(recorded)
    assert has_passed(verdicts), [str(violation) for verdict in verdicts for violation in verdict.violations]
    assert {verdict.guarantee for verdict in verdicts if verdict.status == "not exercised"} == {
        "diagnosis",
        "tenant-isolation",
        "retention",
        "no-leaks",
    }
    assert {life.run.run_id for life in lifetimes_of(recorded)} == latest_state(recorded).runs.keys()
    assert all(run.state in FINAL_STATES or run.waits_for is WaitsFor.RESUME for run in runs_of(recorded, *RunState))


@pytest.mark.slow
@pytest.mark.parametrize(("mutation", "guarantee"), MUTATIONS, ids=[mutation.__name__ for mutation, _ in MUTATIONS])
@pytest.mark.parametrize("pick", [0, *long_cases(1, 2)])
def test_mutation_violates_its_guarantee(mutation: Mutation, guarantee: str, pick: int) -> None:
    history = mutate(mutation, pick)
    checks = sorted(CHECKS, key=lambda check: check.guarantee != guarantee)  # The likely ones first, to save time.
    assert any(violation.guarantee == guarantee for check in checks for violation in check.checker(history))


@pytest.mark.slow
def test_simulated_fault_records_its_node_and_duration(recorded: History) -> None:
    """The report draws them as bands."""
    nodes = {state.node for state in recorded.states}
    assert len(recorded.faults) == STEPS
    for fault in recorded.faults:
        words = fault.description.split()
        assert fault.node is None or (fault.node in nodes and words[1] == fault.node)
        if fault.kind == "pause":
            assert fault.until_s == pytest.approx(fault.at_s + float(words[-1].removesuffix("s")))
    assert any(fault.node for fault in recorded.faults)


@pytest.mark.slow
def test_simulated_history_can_be_read_from_its_file(recorded: History, tmp_path: Path) -> None:
    write_history(tmp_path / "history", recorded)
    assert [state.runs for state in read_history(tmp_path / "history").states] == [one.runs for one in recorded.states]
