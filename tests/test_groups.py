"""Tests with real nodes really share one worker: two clusters at once on two cores are late for no fault of ours."""

from __future__ import annotations

import pytest

TESTS = 8
_ran_here: list[int] = []


@pytest.mark.cluster
@pytest.mark.parametrize("number", range(TESTS))
def test_those_with_real_nodes_are_kept_together(request: pytest.FixtureRequest, number: int) -> None:
    if not getattr(request.config.option, "loadgroup", False):  # as `make test` has it
        pytest.skip("tests are not shared out among workers")
    _ran_here.append(number)
    assert _ran_here == list(range(number + 1))
