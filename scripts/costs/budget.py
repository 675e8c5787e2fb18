"""The cost budget: compare the counts of the workloads with the budget file, or rewrite it.

python -m scripts.costs.budget [WORKLOAD]... [--functions N] [--write]
"""

import argparse
import json
import mmap
import platform
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec

from scripts.costs.meter import CALLS, PAGES, Cost
from scripts.costs.workloads import WORKLOADS, measure
from tests.support.paths import ROOT

BUDGET = ROOT / "tests/data/cost_budget.json"
RISE, FALL = 0.05, 0.03
"""The changes that must be recorded. Together they are below 10%, so an unrecorded fall cannot hide such a rise."""
FUNCTIONS_KEPT, FUNCTIONS_SHOWN = 30, 5
PLATFORM = f"Python {'.'.join(platform.python_version_tuple()[:2])}, pages of {mmap.PAGESIZE} bytes"
PLATFORM_COUNTS = (CALLS, PAGES)
"""The counts that are compared only on the budget's platform."""


class Budget(msgspec.Struct):
    """The budget file. `functions` has each workload's most called functions, which only help to explain a rise."""

    platform: str
    counts: dict[str, dict[str, float]]
    functions: dict[str, dict[str, float]]

    @classmethod
    def load(cls, path: Path = BUDGET) -> Budget:
        return msgspec.json.decode(path.read_bytes(), type=cls)

    @classmethod
    def of(cls, costs: Mapping[str, Cost]) -> Budget:
        counts = {name: _rounded(cost.counts) for name, cost in costs.items()}
        return cls(PLATFORM, counts, {name: _rounded(cost.most_called(FUNCTIONS_KEPT)) for name, cost in costs.items()})

    def violations(self, workload: str, cost: Cost) -> Iterator[str]:
        """Describe each count that has changed by more than is allowed."""
        for name, count in _rounded(cost.counts).items():
            allowed = self.counts.get(workload, {}).get(name, 0.0)
            is_comparable = self.platform == PLATFORM or name not in PLATFORM_COUNTS
            if is_comparable and count != allowed and not allowed * (1 - FALL) < count < allowed * (1 + RISE):
                verb = "rose" if count > allowed else "fell"
                text = f"{workload}: {name} {verb} from {allowed:.8g} to {count:.8g} ({_change(allowed, count)})"
                yield text + "".join(self._rises(workload, cost) if (name, verb) == (CALLS, "rose") else ())

    def _rises(self, workload: str, cost: Cost) -> list[str]:
        known = self.functions.get(workload, {})
        unknown_max = min(known.values(), default=0.0)
        rises = {name: calls - known.get(name, unknown_max) for name, calls in cost.functions.items()}
        largest = sorted(rises, key=rises.__getitem__, reverse=True)[:FUNCTIONS_SHOWN]
        return [f"\n    at least +{rises[name]:.4g} in {name}" for name in largest if rises[name] > 0]


def _rounded(values: Mapping[str, float]) -> dict[str, float]:
    return {name: float(f"{value:.4g}") for name, value in values.items()}


def _change(allowed: float, count: float) -> str:
    return f"{count / allowed - 1:+.1%}" if allowed else "new"


def _table(budget: Budget, workload: str, cost: Cost, functions: int) -> Iterator[str]:
    yield f"{workload:<20}{'now':>12}{'budget':>12}"
    for name, count in _rounded(cost.counts).items():
        allowed = budget.counts.get(workload, {}).get(name, 0.0)
        yield f"  {name:<18}{count:>12.8g}{allowed:>12.8g}{_change(allowed, count) if count != allowed else '':>9}"
    for name, calls in _rounded(cost.most_called(functions)).items():
        yield f"  {calls:>30g}  {name}"


def main() -> int:
    """Print the counts. Return 1 if they violate the budget."""
    parser = argparse.ArgumentParser(description="Count the work per create, run and idle minute on three nodes.")
    parser.add_argument("workloads", nargs="*", metavar="WORKLOAD", help=f"any of {', '.join(WORKLOADS)}")
    parser.add_argument("--functions", type=int, default=0, metavar="N", help="show the N most called functions")
    parser.add_argument("--write", action="store_true", help="record the counts of all workloads as the budget")
    options, budget = parser.parse_args(), Budget.load()
    if unknown := set(options.workloads) - set(WORKLOADS):
        parser.error(f"unknown workload {min(unknown)}; use {', '.join(WORKLOADS)}")
    if options.write and budget.platform != PLATFORM:
        parser.error(f"the budget is for {budget.platform}; use that, or set `platform` in {BUDGET} to {PLATFORM!r}")
    costs = measure(WORKLOADS if options.write else options.workloads or WORKLOADS)
    for workload, cost in costs.items():
        sys.stdout.writelines(f"{line}\n" for line in _table(budget, workload, cost, options.functions))
    if options.write:
        BUDGET.write_text(json.dumps(msgspec.to_builtins(Budget.of(costs)), indent=1) + "\n")
        return 0
    if violations := [text for workload, cost in costs.items() for text in budget.violations(workload, cost)]:
        remedy = f"If this is intended, run `make cost-budget` and commit {BUDGET.relative_to(ROOT)} with the reason."
        sys.stderr.writelines(f"{line}\n" for line in (*violations, remedy))
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
