"""The replay benchmark."""

from contextlib import closing

import pytest

from bench.replay import workloads
from bench.replay.benchmark import LOADS
from chaos.sim.parallel import worker_pool
from raftlog.process import database_path
from statemachine.reader import StateReader
from tests.support.marks import long_cases


@pytest.mark.slow
@pytest.mark.parametrize("load", [LOADS[0], *long_cases(*LOADS[1:])])
def test_load_is_measured_until_its_runs_are_archived(tmp_path, load):
    with worker_pool(1) as process:
        size = {"runs": 40, "jobs": 120, "quota": 10, "first_ticks": False}
        figures = process.submit(workloads.measure, load, tmp_path, **size).result()
    assert 0 < figures["apply (µs)"] < figures["simulated cluster (µs)"]
    assert figures["writes of a member (KB)"] > 0
    with closing(StateReader(str(database_path(tmp_path / "cluster" / "n1")))) as reader, reader.read_view() as view:
        assert sum(file.runs for file in view.history_files()) == view.counters().runs_succeeded > 20
