"""Tests for the measurements computed from run records."""

import math

import pytest

from bench.fairness import Spans, fairness_figures
from bench.harness.stats import percentile
from bench.latency import Sample, latency_figures

DUE_S = 1796000400.0


def run(
    started: float, *, due: float = 0.0, state: str = "succeeded", attempt: int = 1, **fields: object
) -> dict[str, object]:
    """Return a run record whose times are seconds after DUE_S."""
    return {
        "due_at": at(due),
        "release_at": at(due),
        "started_at": at(started),
        "finished_at": at(started + 0.001),
        "state": state,
        "attempt": attempt,
        "attempts": [],
        **fields,
    }


def at(seconds: float) -> str:
    whole, milliseconds = divmod(round(seconds * 1000), 1000)
    return f"2026-11-30T01:00:{whole:02}.{milliseconds:03}Z"


@pytest.mark.parametrize(
    ("fraction", "value"), [(0.0, 1.0), (0.01, 1.0), (0.5, 50.0), (0.99, 99.0), (0.991, 100.0), (1.0, 100.0)]
)
def test_percentile_uses_nearest_rank(fraction: float, value: float) -> None:
    assert percentile([float(number) for number in range(100, 0, -1)], fraction) == value


def test_percentile_of_no_values_is_nan() -> None:
    assert math.isnan(percentile([], 0.5))


def test_latency_is_reported_relative_to_baselines() -> None:
    usual = Sample(leader_ms=4.0, follower_ms=6.0, fdatasync_ms=1.5, round_trip_ms=0.5)
    slow = Sample(leader_ms=40.0, follower_ms=60.0, fdatasync_ms=15.0, round_trip_ms=5.0)
    figures = latency_figures([usual] * 98 + [slow] * 2)
    assert (figures["commit from the leader p50 (ms)"], figures["commit from the leader p99 (ms)"]) == (4.0, 40.0)
    assert (figures["commit from a follower p50 (ms)"], figures["commit from a follower p99 (ms)"]) == (6.0, 60.0)
    assert (figures["fdatasync p50 (ms)"], figures["loopback round trip p50 (ms)"]) == (1.5, 0.5)
    assert figures["leader's p50 / (fdatasync + round trip)"] == 2.0
    assert figures["follower's p50 / (fdatasync + round trip)"] == 3.0


def test_fairness_compares_start_delay_with_and_without_the_crowd() -> None:
    alone = [run(second + 0.01, due=second) for second in range(20)]
    between = [run(25.0, due=22)]
    beside = [run(second + 0.02, due=second) for second in range(30, 40)]
    figures = fairness_figures([*alone, *between, *beside], Spans(DUE_S, DUE_S + 20, DUE_S + 30, DUE_S + 40), 1000)
    assert figures["start delay p99 alone (s)"] == pytest.approx(0.01)
    assert figures["start delay p99 beside the crowd (s)"] == pytest.approx(0.02)
    assert figures["beside to alone"] == pytest.approx(2)
    assert (figures["runs beside the crowd"], figures["the crowd's runs per s"]) == (10, 100)


def test_fairness_ratio_is_defined_if_the_baseline_delay_is_zero() -> None:
    runs = [run(1.0, due=1), run(30.02, due=30)]
    figures = fairness_figures(runs, Spans(DUE_S, DUE_S + 20, DUE_S + 30, DUE_S + 40), 1000)
    assert figures["beside to alone"] == pytest.approx(20, rel=0.01)
