"""Tests for benchmark parameters and results files."""

import math
from pathlib import Path

import pytest

from bench.burst import Burst
from bench.failover import Failover
from bench.harness.errors import BenchFailed
from bench.report import NOT_MEASURED, format_value
from bench.results import Result, load_results, save_result
from bench.run import configure
from bench.sustained import Sustained


def result(*values: float, commit: str = "abc", error: str | None = None) -> Result:
    """Return a result with the figure "x"."""
    figures = {"x": [*values]} if values else {}
    return Result(description="", parameters={}, machine={"commit": commit}, date="", figures=figures, error=error)


def test_a_figure_is_shown_as_its_median_and_range() -> None:
    assert format_value(result(1, 9, 3), "x") == "3 (1 to 9)"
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
    configured = configure({"burst": Burst(), "failover": Failover()}, {"jobs": "5", "cron": "false"})
    assert configured == {"burst": Burst(jobs=5, cron=False), "failover": Failover()}


def test_settings_are_checked_together() -> None:
    benchmarks = {"sustained": Sustained()}
    assert configure(benchmarks, {"seconds": "8", "every_s": "2"}) == {"sustained": Sustained(seconds=8, every_s=2)}
    with pytest.raises(ValueError, match="multiple of every_s"):
        configure(benchmarks, {"seconds": "8"})


@pytest.mark.parametrize(("key", "text"), [("writes", "5"), ("jobs", "many"), ("jobs", "0")])
def test_bad_setting_is_rejected(key: str, text: str) -> None:
    with pytest.raises(ValueError, match=key):
        configure({"burst": Burst()}, {key: text})
