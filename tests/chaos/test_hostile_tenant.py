"""The hostile-tenant workload passes in the simulator, and its checkers catch each kind of harm."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from chaos.campaign import Campaign, run_seed
from chaos.check_isolation import bystander_ticks
from chaos.history import Fault, History, Sample, SessionOver
from chaos.verdict import violations_of
from node.clock import SystemClock
from tests.chaos.mutants import MUTANTS

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("hostile-tenant")]
SEED = 1


def simulate() -> History:
    campaign = Campaign(first_seed=SEED, seeds=1, nodes=3, steps=0, brief=True, hostile=True, keep_history=True)
    history = run_seed(SEED, campaign, SystemClock().monotonic).history
    assert history is not None
    return history


@pytest.fixture(scope="module")
def recorded() -> History:
    return simulate()


def breaks_isolation(history: History) -> bool:
    return any(violation.promise == "isolation" for violation in violations_of(history))


def test_other_teams_are_unaffected(recorded: History) -> None:
    assert violations_of(recorded) == []
    assert len(bystander_ticks(recorded)) > 50


def test_attack_succeeds_without_headroom() -> None:
    with MUTANTS["no-headroom"].planted():
        assert breaks_isolation(simulate())


def test_late_and_missing_ticks_are_caught(recorded: History) -> None:
    assert breaks_isolation(replace(recorded, effects=[replace(one, at_s=one.at_s + 2.1) for one in recorded.effects]))
    assert breaks_isolation(replace(recorded, effects=[one for one in recorded.effects if not 20 < one.at_s < 22]))


def test_lapsed_session_is_excused_only_by_a_fault(recorded: History) -> None:
    lapsed = replace(recorded, truth=[*recorded.truth, SessionOver(index=1, at_s=20.0, node="n1", incarnation=1)])
    assert breaks_isolation(lapsed)
    assert not breaks_isolation(replace(lapsed, faults=[Fault(at_s=19.0, what="kill n1")]))


def test_memory_growth_is_caught(recorded: History) -> None:
    sample = Sample(at_s=20.0, node="n1", process="node", descriptors=9, threads=1, rss_bytes=2**30, disk_bytes=0)
    assert breaks_isolation(replace(recorded, samples=[sample]))


@pytest.mark.parametrize(
    ("kind", "change"), [("quota", {"tries": 2}), ("attack", {"refusal": 500}), ("flood", {"refusal": 422})]
)
def test_wrong_response_is_caught(recorded: History, kind: str, change: dict[str, Any]) -> None:
    operations = [replace(one, **change) if one.kind == kind else one for one in recorded.operations]
    assert breaks_isolation(replace(recorded, operations=operations))
