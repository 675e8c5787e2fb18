"""Every allowance of a checker is tested on both sides of its limit."""

import ast
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from types import ModuleType

import pytest

from chaos.history.allowances import Allowance
from tests.support.chaos.edges import Edge

ROOT = Path(__file__).resolve().parents[2]
SOURCES = (
    "chaos/checkers/*.py",
    "chaos/history/*.py",
    "chaos/model/*.py",
    "chaos/fuzz/checks/*.py",
    "chaos/fuzz/model.py",
)
TOLERATE_NOTHING = {
    *("DAY_MS", "MINUTE_MS", "STEPS_PER_S", "ZONE_STEP_MS"),  # units
    *("NAME_TAKEN", "NOT_FOUND", "_LEASED", "KEEP_DAYS_DEFAULT"),  # codes and defaults
    *("CONFIGURATIONS_MAX", "CHANGE_MINUTES_MAX", "TICK_GAP_MAX_MS"),  # bounds of a search
    *("REFUSED", "LOST", "KEYS", "POLLS_MAX", "PREVIEW_TICKS", "WARM_UP_S"),  # parameters of a workload
}


def module_of(path: Path) -> ModuleType:
    return import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))


def constants() -> Iterator[tuple[str, float]]:
    """Yield the name and value of each numeric constant of the checkers that is not derived from another."""
    for path in sorted(path for pattern in SOURCES for path in ROOT.glob(pattern)):
        for line in ast.parse(path.read_text()).body:
            if isinstance(line, ast.Assign):
                is_derived = any(isinstance(node, ast.Name) for node in ast.walk(line.value))
                for name in (node.id for node in ast.walk(line.targets[0]) if isinstance(node, ast.Name)):
                    value = getattr(module_of(path), name)
                    if isinstance(value, Allowance) or (isinstance(value, int | float) and not is_derived):
                        yield name, value


CONSTANTS = list(constants())
ALLOWANCES = [(name, value) for name, value in CONSTANTS if isinstance(value, Allowance)]
EDGES: list[Edge] = [
    edge
    for path in sorted(ROOT.glob("tests/chaos/*/test_*.py"))
    if "\nEDGES" in path.read_text()
    for edge in module_of(path).EDGES
]


def test_every_tolerance_is_an_allowance() -> None:
    assert {name for name, value in CONSTANTS if not isinstance(value, Allowance)} - TOLERATE_NOTHING == set()


def test_every_allowance_has_its_own_name_and_an_edge() -> None:
    assert sorted(name for name, _ in ALLOWANCES) == sorted({name for one in EDGES for name in one.allowances.split()})


@pytest.mark.slow
@pytest.mark.parametrize("edge", EDGES, ids=lambda edge: edge.name)
def test_allowance_ends_at_its_limit(edge: Edge) -> None:
    assert list(edge.checker(edge.build(edge.limit - edge.step))) == []
    assert list(edge.checker(edge.build(edge.limit + edge.step))) != []
