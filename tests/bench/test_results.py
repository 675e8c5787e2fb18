"""Tests for benchmark parameters, results files and verdicts."""

from __future__ import annotations

import math
from pathlib import Path

import pytest

from bench.burst import Burst
from bench.harness.errors import BenchFailed
from bench.harness.targets import REFERENCE_BARE_PER_S, Target, at_least, at_most
from bench.latency import Latency
from bench.report import NOT_MEASURED, format_limits, format_value
from bench.results import BARE, Result, load_results, save_result
from bench.run import configure


def result(*values: float, commit: str = "abc", error: str | None = None) -> Result:
    """Return a result with the figure "x", from a machine that is twice as fast as the reference."""
    figures = {"x": [*values], BARE: [2 * REFERENCE_BARE_PER_S]} if values else {}
    return Result(description="", parameters={}, machine={"commit": commit}, date="", figures=figures, error=error)


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        (at_most(3, 2), ("≤ 3 met", "≤ 2 MISSED")),
        (at_least(None, 3), ("", "≥ 3 met")),
        (at_least(2, scaled=True), ("≥ 4 MISSED (unscaled 2 met)", "")),
        (at_most(4, scaled=True), ("≤ 2 MISSED (unscaled 4 met)", "")),
        (at_most(1.5, 1, relative_to="other"), ("≤ 3 met (1.5 x other)", "≤ 2 MISSED (1 x other)")),
        (at_most(1.5, relative_to="absent"), ("≤ 1.5 x absent", "")),
    ],
)
def test_median_is_compared_with_the_limits(target: Target, expected: tuple[str, str]) -> None:
    assert format_limits({"this": result(1, 9, 3), "other": result(2)}, "this", "x", target) == expected


def test_results_of_different_commits_are_not_compared() -> None:
    results = {"this": result(1), "other": result(2, commit="def")}
    assert format_limits(results, "this", "x", at_most(1.5, relative_to="other")) == ("≤ 1.5 x other", "")


def test_unmeasured_figure_has_no_verdict() -> None:
    assert format_limits({}, "this", "x", at_most(4, scaled=True)) == ("≤ 4", "")
    assert format_value(None, "x") == format_value(result(math.nan), "x") == NOT_MEASURED


def test_results_of_separate_invocations_are_merged(tmp_path: Path) -> None:
    path = tmp_path / "results.json"
    save_result(path, "a", result(1, commit="first"))
    save_result(path, "b", result(1, commit="first"))
    save_result(path, "b", result(2, math.nan, commit="second"))
    save_result(path, "a", result(commit="third", error="failed"))
    found = {name: (item.machine["commit"], item.median("x")) for name, item in load_results(path).items()}
    assert found == {"a": ("first", 1), "b": ("second", 2)}
    save_result(path, "a", result(3))
    assert list(load_results(path)) == ["b", "a"]


def test_another_file_is_not_overwritten(tmp_path: Path) -> None:
    (path := tmp_path / "notes.txt").write_text("notes")
    with pytest.raises(BenchFailed):
        save_result(path, "a", result(1))
    assert path.read_text() == "notes"


def test_setting_applies_to_the_benchmarks_that_have_it() -> None:
    configured = configure({"burst": Burst(), "latency": Latency()}, {"jobs": "5", "cron": "false"})
    assert configured == {"burst": Burst(jobs=5, cron=False), "latency": Latency()}


@pytest.mark.parametrize(("key", "text"), [("writes", "5"), ("jobs", "many"), ("jobs", "0"), ("speed_targets", "")])
def test_bad_setting_is_rejected(key: str, text: str) -> None:
    with pytest.raises(ValueError, match=key):
        configure({"burst": Burst()}, {key: text})
