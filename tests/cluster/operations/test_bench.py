"""Smoke tests for `horae bench` on real nodes, with small parameters."""

import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from bench.burst import Burst
from bench.catalog import MAIN
from bench.harness.receiver import DUPLICATED, MISSING
from bench.large_table.benchmark import REJOIN, LargeTable
from bench.large_table.generate import generate_cluster
from bench.mission.benchmark import Mission
from bench.mission.operators import BACKUP, FAILURES, NO_FORECAST
from bench.results import load_results
from bench.run import configure, run_benchmark
from node.base.clock import SystemClock
from raftlog.process import database_path
from statemachine.reader import StateReader
from tests.support.programs import program


@pytest.mark.long
def test_bench_command_reports_plausible_results(tmp_path: Path) -> None:
    program("nginx")
    names = list(MAIN)
    small = ("jobs=60", "rate=20", "seconds=8", "cron=false", "every_s=2")
    path = tmp_path / "results.json"
    options = [*(f"--set={setting}" for setting in small), f"--directory={tmp_path}", f"--save={path}"]
    done = subprocess.run(
        [sys.executable, "-m", "horae", "bench", *names, *options], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    results = load_results(path)
    assert list(results) == names
    for name in MAIN.keys() - {"bulk-create", "single-create"}:
        assert (results[name].median(MISSING), results[name].median(DUPLICATED)) == (0, 0)
    assert results["single-create"].median("sampled jobs missing") == 0
    assert results["one-offs"].median("jobs not deleted") == 0
    assert list(tmp_path.iterdir()) == [path]


async def test_realistic_burst_is_measured_at_the_receiver(tmp_path: Path) -> None:
    program("nginx")
    result = await run_benchmark(
        Burst(jobs=60, realistic=True, teams=3, cron=False), print, directory=tmp_path, bare_requests=50
    )
    assert (result.error, result.median(MISSING), result.median(DUPLICATED)) == (None, 0, 0)
    assert "CPU per run, leader: Raft (µs)" in result.figures


@pytest.mark.long
async def test_large_table_reuses_its_directory(tmp_path: Path) -> None:
    program("nginx")
    benchmark = LargeTable(jobs=12_000, keep=str(tmp_path / "kept"), burst_jobs=50, cron=False, rate=10)
    for _ in range(2):
        result = await run_benchmark(benchmark, print, directory=tmp_path, bare_requests=50)
        assert (result.error, result.median(MISSING), result.median(DUPLICATED)) == (None, 0, 0)
        assert REJOIN in result.figures


@pytest.mark.long
async def test_mission_misses_no_tick_through_a_backup_and_a_leader_kill(tmp_path: Path) -> None:
    program("nginx")
    benchmark = Mission(jobs=3_000, per_minute=200, minutes=2, creates=100)
    result = await run_benchmark(benchmark, print, directory=tmp_path, bare_requests=50)
    assert (result.error, result.median(MISSING), result.median(DUPLICATED)) == (None, 0, 0)
    assert (result.median(NO_FORECAST), result.median(FAILURES), BACKUP in result.figures) == (0, 0, True)


@pytest.mark.parametrize("minutes", ["1", "721"])
def test_a_mission_that_cannot_finish_is_refused_at_once(minutes: str) -> None:
    with pytest.raises(ValueError, match="minutes must be from 2 to 720"):
        configure({"mission": Mission()}, {"minutes": minutes})


def test_a_table_of_one_batch_can_be_generated(tmp_path: Path) -> None:
    generate_cluster(tmp_path / "cluster", 3, SystemClock(), print)
    with closing(StateReader(str(database_path(tmp_path / "cluster/n3")))) as reader, reader.read_view() as view:
        assert view.counters().jobs == 3
