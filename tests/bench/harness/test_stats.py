"""Tests for percentiles."""

import math

import pytest

from bench.harness.stats import percentile


@pytest.mark.parametrize(
    ("fraction", "value"), [(0.0, 1.0), (0.01, 1.0), (0.5, 50.0), (0.99, 99.0), (0.991, 100.0), (1.0, 100.0)]
)
def test_percentile_uses_nearest_rank(fraction: float, value: float) -> None:
    assert percentile([float(number) for number in range(100, 0, -1)], fraction) == value


def test_percentile_of_no_values_is_nan() -> None:
    assert math.isnan(percentile([], 0.5))
