"""The benchmark report, as a table or as JSON."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from rich.console import Group
from rich.table import Table
from rich.text import Text

from bench.harness.stats import Figure


@dataclass(frozen=True, kw_only=True, slots=True)
class Report:
    """The results of one `horae bench` invocation."""

    machine: Mapping[str, str]
    settings: Mapping[str, Any]
    figures: Sequence[Figure]

    def as_json(self) -> dict[str, Any]:
        return {
            "machine": dict(self.machine),
            "settings": dict(self.settings),
            "figures": [
                {
                    "work": figure.benchmark,
                    "figure": figure.name,
                    "median": figure.median,
                    "min": min(figure.values),
                    "max": max(figure.values),
                    "values": list(figure.values),
                    "must": figure.limit,
                    "holds": figure.is_within_limit,
                }
                for figure in self.figures
            ],
        }

    def as_table(self) -> Group:
        table = Table(title="horae bench")
        for column in ("benchmark", "measurement", "median", "min", "max", "limit"):
            table.add_column(column, justify="left" if column in ("benchmark", "measurement") else "right")
        for figure in self.figures:
            values = (figure.median, min(figure.values), max(figure.values))
            table.add_row(figure.benchmark, figure.name, *(_number(value) for value in values), _limit(figure))
        where = [Text(f"{name}: {value}", style="dim") for name, value in {**self.machine, **self.settings}.items()]
        return Group(table, *where)


def _number(value: float) -> str:
    return f"{value:,.0f}" if value == round(value) or abs(value) >= 100 else f"{value:.3f}"


def _limit(figure: Figure) -> str:
    if figure.limit is None:
        return ""
    return f"≤ {figure.limit:g} {'ok' if figure.is_within_limit else 'FAIL'}"
