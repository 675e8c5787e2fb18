"""Format benchmark results for people."""

from __future__ import annotations

from rich.console import Group
from rich.table import Table
from rich.text import Text

from bench.harness.benchmark import Benchmark
from bench.harness.targets import Target
from bench.results import Result, Results, judge

NOT_MEASURED = "not measured"


def result_table(results: Results, name: str, benchmark: Benchmark) -> Group:
    """Return the table of one benchmark. Its targets may refer to other benchmarks in `results`."""
    result = results[name]
    table = Table("figure", "result", "must", "aim", title=f"{name}: {result.description}", title_justify="left")
    for figure in result.figures:
        target = benchmark.targets.get(figure)
        limits = () if target is None else format_limits(results, name, figure, target)
        table.add_row(figure, format_value(result, figure), *limits)
    parts: list[Table | Text] = [table] if result.figures else []
    if result.error is not None:
        parts.append(Text(f"{name} failed: {result.error}", style="red"))
    return Group(
        *parts, Text("; ".join(f"{key}: {value}" for key, value in result.machine.items()) + "\n", style="dim")
    )


def format_value(result: Result | None, figure: str) -> str:
    """Format a figure's median, followed by its range if the rounds differ."""
    if result is None or (median := result.median(figure)) is None:
        return NOT_MEASURED
    low, high = min(result.values(figure)), max(result.values(figure))
    return format_number(median) + ("" if low == high else f" ({format_number(low)} to {format_number(high)})")


def format_limits(results: Results, name: str, figure: str, target: Target) -> tuple[str, str]:
    """Format a target's `must` and `aim`, each with its verdict and, if it is scaled, its unscaled limit."""

    def describe(stated: float | None) -> str:
        if stated is None:
            return ""
        verdict, sign = judge(results, name, figure, target, stated), "≥" if target.is_minimum else "≤"
        basis = format_number(stated) + (f" x {target.relative_to}" if target.relative_to else "")
        if verdict.limit is None or verdict.is_met is None:
            return f"{sign} {basis}"
        text = f"{sign} {format_number(verdict.limit)} {_word(verdict.is_met)}"
        if target.scaled and (value := results[name].median(figure)) is not None:
            return f"{text} (unscaled {basis} {_word(target.is_met(value, stated))})"
        return f"{text} ({basis})" if target.relative_to else text

    return describe(target.must), describe(target.aim)


def format_number(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def _word(is_met: bool) -> str:
    return "met" if is_met else "MISSED"
