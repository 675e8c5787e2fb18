"""Benchmark results and their JSON file."""

import math
import statistics
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from bench.harness.errors import BenchFailed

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

    def values(self, figure: str) -> list[float]:
        return [value for value in self.figures.get(figure, ()) if value is not None and math.isfinite(value)]

    def median(self, figure: str) -> float | None:
        """Return the median over the rounds, or None if the figure was not measured."""
        return statistics.median(values) if (values := self.values(figure)) else None


Results = Mapping[str, Result]
"""Results by benchmark name."""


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
