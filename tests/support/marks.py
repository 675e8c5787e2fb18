"""Helpers that leave further cases and examples to `make test-all` or `make test-long`."""

from collections import defaultdict
from collections.abc import Iterable
from typing import Any

import pytest
from hypothesis import settings


def slow_cases(*cases: Any) -> list[Any]:
    """Return cases that `make test` leaves to `make test-all`. A tuple holds the values of several parameters."""
    return _marked(cases, pytest.mark.slow)


def long_cases(*cases: Any) -> list[Any]:
    """Return cases that only `make test-long` runs. A tuple holds the values of several parameters."""
    return _marked(cases, pytest.mark.long)


def _marked(cases: Iterable[Any], mark: pytest.MarkDecorator) -> list[Any]:
    return [pytest.param(*(case if isinstance(case, tuple) else (case,)), marks=mark) for case in cases]


def example_count(full: int) -> int:
    """Scale a test's number of Hypothesis examples by the active profile. Hypothesis's own profiles run them all."""
    return max(1, full * settings().max_examples // settings.get_profile("default").max_examples)


def defer_combinations(items: list[pytest.Item]) -> None:
    """Apply the mark `each_value_once`: keep the fewest cases of a product that use every value of its parameters.

    The other cases become slow, or long if the test is slow.
    """
    products = defaultdict(list)
    for item in items:
        if item.get_closest_marker("each_value_once") and not item.get_closest_marker("long"):
            products[item.function].append(item)
    for cases in products.values():
        rows = [_values(case) for case in cases]
        axes = [list(dict.fromkeys(column)) for column in zip(*rows, strict=True)]
        kept = {tuple(axis[step % len(axis)] for axis in axes) for step in range(max(map(len, axes)))}
        for case, row in zip(cases, rows, strict=True):
            if row not in kept:
                case.add_marker(pytest.mark.long if case.get_closest_marker("slow") else pytest.mark.slow)


def _values(case: pytest.Function) -> tuple[tuple[int, ...], ...]:
    """Identify the case's value in each `parametrize`. The values themselves may not be hashable."""
    axes = [mark.args[0] for mark in case.iter_markers("parametrize")]
    names = [[axis] if isinstance(axis, str) else axis for axis in axes]
    return tuple(tuple(id(case.callspec.params[name]) for name in axis) for axis in names)
