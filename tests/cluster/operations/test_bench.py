"""Smoke tests for `horae bench` on real nodes, with small parameters."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from bench.fairness import Fairness
from bench.run import BenchSettings, run_bench


@pytest.mark.long
def test_bench_command_reports_plausible_results(tmp_path: Path) -> None:
    small = [
        *("burst", "callbacks", "sustained", "failover", "latency"),
        *("--runs", "1", "--jobs", "50", "--callbacks", "50", "--rate", "20", "--seconds", "5"),
        *("--failover-seconds", "24", "--writes", "20"),
    ]
    done = subprocess.run(
        [sys.executable, "-m", "horae", "bench", *small, "--directory", str(tmp_path), "-o", "json"],
        capture_output=True,
        text=True,
        timeout=180,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    figures = {(figure["work"], figure["figure"]): figure["median"] for figure in report["figures"]}
    assert {benchmark for benchmark, _ in figures} == {"burst", "callbacks", "sustained", "failover", "latency"}
    assert 0 <= figures["burst", "start delay p50 (s)"] <= figures["burst", "start delay max (s)"] < 5
    assert figures["burst", "not succeeded"] == 0
    assert (figures["callbacks", "not succeeded"], figures["callbacks", "requests beyond one a run"]) == (0, 0)
    assert figures["callbacks", "callbacks per s"] > 0
    assert figures["sustained", "runs per s"] == 20
    for benchmark in ("sustained", "failover"):
        assert (figures[benchmark, "ticks missed"], figures[benchmark, "ticks doubled"]) == (0, 0)
    assert figures["failover", "longest gap without a start (s)"] < 10
    for name in ("commit from the leader p50 (ms)", "commit from a follower p50 (ms)"):
        assert figures["latency", "fdatasync p50 (ms)"] < figures["latency", name] < 1000
    assert 0 < figures["latency", "loopback round trip p50 (ms)"] < 100
    assert set(report["machine"]) >= {"machine", "cores", "commit", "disk"}
    assert list(tmp_path.iterdir()) == []


async def test_fairness_benchmark_reports_plausible_results(tmp_path: Path) -> None:
    fairness = Fairness(jobs=60, hold_s=0.5, alone_s=3.0, lead_s=2.0)
    settings = BenchSettings(benchmarks=("fairness",), rounds=1, fairness=fairness, directory=tmp_path)
    report = await run_bench(settings, lambda text: None)
    figures = {figure.name: figure.median for figure in report.figures}
    assert 0 <= figures["start delay p99 alone (s)"] < 5
    assert figures["the crowd's runs per s"] > 0
