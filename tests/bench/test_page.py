"""Tests for the generated table and charts of the performance page."""

from __future__ import annotations

from xml.etree import ElementTree

from bench.harness.receiver import DUPLICATED, MISSING
from bench.harness.stats import DELAY_MAX
from bench.report import NOT_MEASURED
from bench.results import Result, Results
from scripts.generate.performance_page import BEGIN, END, callbacks_chart, cpu_chart, fill_page, targets_chart


def failover(*, missing: float) -> Results:
    figures = {DELAY_MAX: [3.25], MISSING: [0, 0, missing], DUPLICATED: [0]}
    return {"failover": Result(description="d", parameters={}, machine={"commit": "abc"}, date="", figures=figures)}


def test_page_shows_results_with_their_commit_and_marks_the_rest() -> None:
    page = fill_page(f"before\n{BEGIN}old\n{END}after\n", failover(missing=0))
    assert page.startswith("before\n")
    assert page.endswith("after\n")
    assert f"| `failover`: d | {DELAY_MAX} | 3.25 | ≤ 4 met | ≤ 2 **missed** |" in page
    assert "commit: abc" in page
    assert NOT_MEASURED in next(line for line in page.splitlines() if line.startswith("| `burst`"))


def test_result_of_an_earlier_commit_is_labelled() -> None:
    newer = Result(description="new", parameters={}, machine={"commit": "def"}, date="", figures={DELAY_MAX: [1]})
    results = {**failover(missing=0), "burst": newer}
    [older] = [line for line in fill_page(BEGIN + END, results).splitlines() if "older" in line]
    assert older.startswith("| `failover`")
    assert "commit abc" in older
    assert "failover (older)" in targets_chart(results)


def test_a_missing_tick_in_any_round_misses_the_target() -> None:
    assert f"| {MISSING} | 0 (0 to 7) | ≤ 0 **missed** |" in fill_page(BEGIN + END, failover(missing=7))


def test_charts_are_valid_with_partial_results() -> None:
    for chart in (targets_chart, callbacks_chart, cpu_chart):
        assert NOT_MEASURED in ElementTree.fromstring(chart(failover(missing=0))).itertext()
