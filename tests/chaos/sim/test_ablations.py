"""Ablations: disable a safeguard in the product and expect a checker to notice.

test_simulation.py covers leases and acknowledgements, and `make mutants` runs many more.
"""

from typing import Any

import pytest

from chaos.sim.campaign import Campaign, run_seed
from node.base.clock import SystemClock
from node.base.config import ClusterSettings
from node.leader import repair
from node.scheduling.tick_loop import TickLoop
from scripts.mutants.catalog import MUTANTS
from statemachine.repair import defects
from tests.support.chaos.searching import SEARCH_SEEDS_MAX, finds_violation


@pytest.mark.long
def test_reads_without_a_read_index_are_caught() -> None:
    """An isolated node serves stale reads. Both the read index checker and the job name checker must notice."""

    def both(found: list[str]) -> bool:
        return any("held by" in what for what in found) and any("returned index" in what for what in found)

    with MUTANTS["read-without-barrier"].planted():
        assert finds_violation("linearizable-reads", 6, both, steps=4, faults=("isolate", "partition"))


@pytest.mark.long
def test_attempts_that_outlive_their_lease_are_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nodes start nothing after the fence time, but running attempts continue after their lease has ended."""
    monkeypatch.setattr(ClusterSettings, "kill_s", 2e6)
    monkeypatch.setattr(ClusterSettings, "lease_kill_s", lambda self, lease_s: 2e6)

    def ran_too_long(found: list[str]) -> bool:
        return any(" ran " in what for what in found)

    assert finds_violation("lease-safety", 0, ran_too_long, steps=3, leases=True, faults=("isolate", "one-way"))


def disable_owner_proposals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stop bucket owners from proposing run releases, lease expiries and deadlines."""

    async def nothing(self: TickLoop, *arguments: Any) -> None:
        return None

    monkeypatch.setattr(TickLoop, "_release", nothing)
    monkeypatch.setattr(TickLoop, "_enforce_deadline", nothing)


def stuck_runs(seed: int) -> list[str]:
    campaign = Campaign(first_seed=seed, seeds=1, nodes=3, steps=2, faults=("kill",))
    found = run_seed(seed, campaign, SystemClock().monotonic).violations
    return [violation.message for violation in found if violation.guarantee == "at-least-once"]


@pytest.mark.long
def test_stuck_runs_are_caught_and_repair_fixes_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Repair is unchanged, except that it waits two seconds instead of ten minutes."""
    disable_owner_proposals(monkeypatch)
    seed = next(seed for seed in range(1, SEARCH_SEEDS_MAX) if stuck_runs(seed))
    for module, name, value in (
        (repair, "START_DELAY_S", 1.0),
        (repair, "REPEAT_AFTER_S", 5.0),
        (repair, "REPAIR_AFTER_MS", 2000),
        (defects, "REPAIR_AFTER_MS", 2000),
    ):
        monkeypatch.setattr(module, name, value)
    assert stuck_runs(seed) == []
