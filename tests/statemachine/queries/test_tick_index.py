"""Reads of the runs that have made up for missed ticks."""

import pytest

from statemachine.model.records import AttemptOutcome, RunState
from statemachine.protocol import commands as c
from tests.support.statemachine.driver import Driver
from tests.support.statemachine.ticking import Cluster, ms, second_of


@pytest.mark.parametrize(("first", "last", "expected"), [(1, 9, [1, None, 3, None]), (2, 3, [None, 3])])
def test_only_backfill_runs_that_succeeded_count(driver: Driver, first: int, last: int, expected: list[int]) -> None:
    cluster = Cluster(driver, max_retries=0)
    cluster.wait(4, fires=False)
    cluster.submit("A")
    cluster.send(c.StartBackfill, backfill_id="p", job_id="A", from_ms=ms(1), to_ms=ms(4))
    step = {"node": "n1", "epoch": 1, "job_version": 1, "expected_ms": ms(1), "next_ms": None}
    cluster.send(c.StepBackfill, backfill_id="p", due_ms=(ms(1), ms(2), ms(3)), **step)
    for run in cluster.runs(RunState.CLAIMED):
        cluster.finish(run, AttemptOutcome.FAILED if second_of(run) == 2 else AttemptOutcome.SUCCEEDED)
    with driver.read_view() as view:
        runs = view.tick_index().backfill_successes("A", ms(first), ms(last))
        assert [run and second_of(run) for run in runs] == expected
