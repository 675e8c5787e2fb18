"""Benchmark measurements and their statistics."""

import math
from collections.abc import Mapping, Sequence
from datetime import datetime

Round = Mapping[str, float]
"""The measurements of one round, by name. Each name includes its unit."""
DELAY_P50, DELAY_P99, DELAY_MAX = "start delay p50 (s)", "start delay p99 (s)", "start delay max (s)"


def percentile(values: Sequence[float], fraction: float) -> float:
    """Return the nearest-rank percentile, or NaN if there are no values."""
    if not values:
        return math.nan
    ordered = sorted(values)
    return ordered[max(math.ceil(fraction * len(ordered)) - 1, 0)]


def delay_figures(delays_s: Sequence[float]) -> dict[str, float]:
    """Return the median, 99th percentile and maximum of the start delays."""
    return {
        DELAY_P50: percentile(delays_s, 0.50),
        DELAY_P99: percentile(delays_s, 0.99),
        DELAY_MAX: percentile(delays_s, 1.0),
    }


def unix_s(text: str) -> float:
    """Convert an RFC 3339 timestamp to Unix seconds."""
    return datetime.fromisoformat(text).timestamp()
