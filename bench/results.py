"""Benchmark results, their JSON file, and their comparison with the targets."""

from __future__ import annotations

import math
import statistics
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec

from bench.harness.errors import BenchFailed
from bench.harness.targets import Target

BARE = "bare client (requests per s)"


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of one benchmark. It is self-contained, so results of separate invocations can share a file."""

    description: str
    parameters: dict[str, Any]
    machine: dict[str, str]
    """The hardware, the commit and the software versions."""
    date: str
    figures: dict[str, list[float | None]]
    """The values of each figure, one per round. JSON has no NaN, so an undefined value is None."""
    error: str | None = None

    @property
    def commit(self) -> str:
        return self.machine.get("commit", "unknown")

    def values(self, figure: str) -> list[float]:
        return [value for value in self.figures.get(figure, ()) if value is not None and math.isfinite(value)]

    def median(self, figure: str) -> float | None:
        """Return the median over the rounds, or None if the figure was not measured."""
        return statistics.median(values) if (values := self.values(figure)) else None


Results = Mapping[str, Result]
"""Results by benchmark name."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Verdict:
    """One limit of a target, compared with a result."""

    limit: float | None
    """The limit after scaling, or None if the result that scales it is missing or from another commit."""
    is_met: bool | None
    """None if the figure was not measured or `limit` is None."""


def median_of(results: Results, benchmark: str, figure: str) -> float | None:
    """Return the median of a benchmark's figure, or None if it was not measured."""
    return results[benchmark].median(figure) if benchmark in results else None


def judge(results: Results, benchmark: str, figure: str, target: Target, stated: float) -> Verdict:
    """Compare the median of a benchmark's figure with `stated`, which is the target's `must` or `aim`.

    An upper limit of 0 counts errors, so it applies to every round.
    """
    factor: float | None = 1.0
    if target.relative_to is not None:
        commits = {results[name].commit for name in (benchmark, target.relative_to) if name in results}
        factor = median_of(results, target.relative_to, figure) if len(commits) == 1 else None
    elif target.scaled:
        factor = (bare := median_of(results, benchmark, BARE)) and target.speed_factor(bare)
    limit, value = None if factor is None else stated * factor, median_of(results, benchmark, figure)
    if value is not None and stated == 0 and not target.is_minimum:
        value = max(results[benchmark].values(figure))
    is_met = None if limit is None or value is None else target.is_met(value, limit)
    return Verdict(limit=limit, is_met=is_met)


def encode_results(results: Results) -> str:
    return msgspec.json.format(msgspec.json.encode(results), indent=1).decode() + "\n"


def load_results(path: Path) -> dict[str, Result]:
    """Read a results file. A missing file has no results. Raises BenchFailed if it is something else."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=dict[str, Result])
    except FileNotFoundError:
        return {}
    except (msgspec.DecodeError, OSError) as error:
        raise BenchFailed(f"{path} is not a results file of `horae bench`: {error}") from error


def save_result(path: Path, name: str, result: Result) -> None:
    """Add a result to a file, replacing the benchmark's earlier one. A failure never replaces measured figures."""
    results = load_results(path)
    if result.figures or name not in results or not results[name].figures:
        results.pop(name, None)  # The file is in the order of measurement.
        path.write_text(encode_results({**results, name: result}))
