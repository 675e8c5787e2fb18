"""The table of promises in chaos/DESIGN.md names only checks, tests and planted bugs that exist."""

import re
from collections.abc import Iterable
from pathlib import Path

from chaos.checkers.verdict import CHECKS
from chaos.model.judge import RETENTION_RULES, RULES
from scripts.mutants.catalog import MUTANTS
from tests.support.paths import ROOT


def table(path: str, heading: str) -> list[list[str]]:
    """Return the cells of each row under a heading, without the header and the bold titles of groups."""
    section = (ROOT / path).read_text().split(f"\n## {heading}\n")[1].partition("\n## ")[0]
    rows = [line for line in section.splitlines() if line.startswith("|") and not line.startswith("| **")]
    return [[cell.strip() for cell in row.split("|")[1:-1]] for row in rows[2:]]


PROMISES = table("chaos/DESIGN.md", "What holds each promise")


def names_in(column: int) -> set[str]:
    return {name for row in PROMISES for name in re.findall(r"`([^`]+)`", row[column])}


def functions_in(paths: Iterable[Path], prefix: str) -> set[str]:
    return {name for path in paths for name in re.findall(rf"def ({prefix}\w+)", path.read_text())}


def test_every_promise_is_held_by_something_that_exists() -> None:
    known = {one.__name__ for one in (*RULES, *RETENTION_RULES, *(check.checker for check in CHECKS))}
    known |= functions_in(ROOT.glob("chaos/fuzz/checks/*.py"), "check_")
    known |= functions_in(ROOT.glob("tests/**/test_*.py"), "test_")
    assert names_in(1) - known == set()
    assert [promise for promise, held_by, _ in PROMISES if "`" not in held_by] == []


def test_every_planted_bug_is_in_the_catalogue() -> None:
    assert names_in(2) - MUTANTS.keys() == set()
