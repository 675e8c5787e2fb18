"""Benchmark measurements and their statistics."""

from __future__ import annotations

import math
import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

Round = Mapping[str, float]
"""The measurements of one round, by name. Each name includes its unit."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Figure:
    """One measured quantity across all rounds of a benchmark."""

    benchmark: str
    name: str
    values: tuple[float, ...]
    limit: float | None = None
    """Upper limit for the median, if any."""

    @property
    def median(self) -> float:
        return statistics.median(self.values)

    @property
    def is_within_limit(self) -> bool | None:
        """Return True if the median is within the limit, or None if there is no limit."""
        return None if self.limit is None else self.median <= self.limit


def percentile(values: Sequence[float], fraction: float) -> float:
    """Return the nearest-rank percentile, or NaN if there are no values."""
    if not values:
        return math.nan
    ordered = sorted(values)
    return ordered[max(math.ceil(fraction * len(ordered)) - 1, 0)]


def delay_figures(delays_s: Sequence[float]) -> dict[str, float]:
    """Return the median, 99th percentile and maximum of the start delays."""
    return {
        "start delay p50 (s)": percentile(delays_s, 0.50),
        "start delay p99 (s)": percentile(delays_s, 0.99),
        "start delay max (s)": percentile(delays_s, 1.0),
    }


def unix_s(text: str) -> float:
    """Convert an RFC 3339 timestamp to Unix seconds."""
    return datetime.fromisoformat(text).timestamp()


def start_delay_s(run: Mapping[str, Any]) -> float:
    """Return the time from a run's release to its start."""
    return unix_s(run["started_at"]) - unix_s(run["release_at"])


def collect_figures(benchmark: str, rounds: Sequence[Round], limits: Mapping[str, float]) -> list[Figure]:
    """Group the rounds' values by measurement, in the order of the first round."""
    return [
        Figure(benchmark=benchmark, name=name, values=tuple(item[name] for item in rounds), limit=limits.get(name))
        for name in rounds[0]
    ]
