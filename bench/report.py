"""Format benchmark results for people."""

from rich.console import Group
from rich.table import Table
from rich.text import Text

from bench.results import Result

NOT_MEASURED = "not measured"


def result_table(name: str, result: Result) -> Group:
    """Return the figures of one benchmark, its error if it failed, and where it was measured."""
    table = Table("figure", "result", title=f"{name}: {result.description}", title_justify="left")
    for figure in result.figures:
        table.add_row(figure, format_value(result, figure))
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


def format_number(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"
