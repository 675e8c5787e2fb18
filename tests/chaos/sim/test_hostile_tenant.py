"""The hostile-tenant workload passes in the simulator, and fails when the product keeps no slots free."""

import pytest

from chaos.checkers.isolation import bystander_ticks
from chaos.sim.campaign import Campaign, SeedVerdict, run_seed
from node.base.clock import SystemClock
from scripts.mutants.catalog import MUTANTS

pytestmark = pytest.mark.long
SEED = 1


def simulate() -> SeedVerdict:
    campaign = Campaign(first_seed=SEED, seeds=1, nodes=3, steps=0, brief=True, hostile=True, keep_history=True)
    return run_seed(SEED, campaign, SystemClock().monotonic)


def test_other_teams_are_unaffected() -> None:
    verdict = simulate()
    assert verdict.violations == []
    assert verdict.history is not None and len(bystander_ticks(verdict.history)) > 50


def test_attack_succeeds_without_headroom() -> None:
    with MUTANTS["no-headroom"].planted():
        assert "tenant-isolation" in {violation.guarantee for violation in simulate().violations}
