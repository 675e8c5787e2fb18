"""Tests with real nodes share one pytest-xdist worker, because two clusters on two cores delay each other."""

import pytest

TESTS = 8
_ran_here: list[int] = []


@pytest.mark.cluster
@pytest.mark.parametrize("number", range(TESTS))
def test_cluster_tests_of_one_file_run_on_one_worker(request: pytest.FixtureRequest, number: int) -> None:
    if not getattr(request.config.option, "loadgroup", False):  # `make test` sets it
        pytest.skip("requires --dist loadgroup")
    _ran_here.append(number)
    assert _ran_here == list(range(number + 1))
