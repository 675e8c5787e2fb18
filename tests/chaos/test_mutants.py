"""The mutants of `make mutants` apply to the current code, and ordinary seeds catch a removed fencing check."""

from __future__ import annotations

from dataclasses import replace

import pytest

from statemachine.headroom import admits
from tests.chaos.mutants import MUTANTS, StaleMutant
from tests.chaos.run_mutants import hunt


@pytest.mark.parametrize("name", MUTANTS)
def test_mutant_applies(name: str) -> None:
    function, code = MUTANTS[name].compile()
    assert code != function.__code__


@pytest.mark.parametrize("change", [{"old": "no such code"}, {"old": "free"}, {"function": "node.reads:missing"}])
def test_stale_mutant_is_an_error(change: dict[str, str]) -> None:
    with pytest.raises(StaleMutant):
        replace(MUTANTS["no-headroom"], **change).compile()  # type: ignore[arg-type]


def test_mutant_affects_existing_imports_and_is_removed_afterwards() -> None:
    with MUTANTS["no-headroom"].planted():
        assert admits(100, 99, 99, 1)
    assert not admits(100, 99, 99, 1)


@pytest.mark.slow
def test_removed_fencing_check_is_caught_within_ten_seeds() -> None:
    assert "tokens_rise" in hunt(MUTANTS["fencing-check-removed"], seeds=10).checkers
