"""Runs that must fail: a guard of the product is switched off, and a checker that looks for what it guards sees it.
(tests/chaos/sim/test_simulation.py has those of leases and acknowledgements; `make mutants` runs many more.)"""

from __future__ import annotations

from typing import Any

import pytest

from chaos.sim.campaign import Campaign, run_seed
from chaos.workload import jobs
from node.base.clock import SystemClock
from node.base.config import ClusterSettings
from node.leader import repair
from node.scheduling.tick_loop import TickLoop
from statemachine.cluster import stuck
from tests.support.chaos.mutants import MUTANTS
from tests.support.chaos.searching import SEARCHED_MAX, seen_by


@pytest.mark.slow
def test_reads_that_wait_for_no_barrier_are_caught() -> None:
    """A node that is cut off answers from what it has, and says that it is fresh: the indexes show it, and without
    them what it says of the names of jobs does."""

    def both(found: list[str]) -> bool:
        return any("held by" in what for what in found) and any("stood at" in what for what in found)

    with MUTANTS["read-without-barrier"].planted():
        assert seen_by("linearizable-reads", 6, both, steps=4, faults=("isolate", "partition"))


@pytest.mark.slow
def test_attempts_that_nobody_kills_at_the_lapse_are_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nodes start nothing after the fence, but what they run goes on under a session that has ended."""
    monkeypatch.setattr(ClusterSettings, "kill_s", 2e6)
    monkeypatch.setattr(jobs, "SCRIPTS", ("hang",))
    monkeypatch.setattr(jobs, "ATTEMPT_S", 20.0)
    assert seen_by(
        "lease-safety", 10, lambda found: any(" ran " in what for what in found), steps=6, faults=("isolate", "pause")
    )


def drop_the_owners_duties(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody proposes the releases of runs, the ends of leases, and the deadlines that they have."""

    async def nothing(self: TickLoop, *arguments: Any) -> None:
        return None

    monkeypatch.setattr(TickLoop, "_release", nothing)
    monkeypatch.setattr(TickLoop, "_enforce_deadline", nothing)


def what_rests(seed: int) -> list[str]:
    campaign = Campaign(first_seed=seed, seeds=1, nodes=3, steps=2, faults=("kill",))
    found = run_seed(seed, campaign, SystemClock().monotonic).violations
    return [violation.message for violation in found if violation.guarantee == "at-least-once"]


@pytest.mark.slow
def test_owners_that_release_nothing_are_caught_and_an_impatient_healer_makes_up_for_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The healer is as it always is, but for its patience: it waits for two seconds in the place of ten minutes."""
    drop_the_owners_duties(monkeypatch)
    seed = next(seed for seed in range(1, SEARCHED_MAX) if what_rests(seed))
    for module, name, value in (
        (repair, "START_DELAY_S", 1.0),
        (repair, "REPEAT_AFTER_S", 5.0),
        (repair, "REPAIR_AFTER_MS", 2000),
        (stuck, "REPAIR_AFTER_MS", 2000),
    ):
        monkeypatch.setattr(module, name, value)
    assert what_rests(seed) == []
