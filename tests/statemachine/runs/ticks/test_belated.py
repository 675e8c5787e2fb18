"""A tick that only its long default grace saves runs behind the punctual ones."""

import pytest

from statemachine.model.timing import timing_digest
from statemachine.protocol import commands as c
from tests.support.statemachine.tasks import task
from tests.support.statemachine.ticking import Cluster, ms

LONG_DEFAULT = {"misfire_grace_s": 7200, "has_long_default_grace": True}


@pytest.mark.each_value_once
@pytest.mark.parametrize("is_fired_ahead", [False, True])
@pytest.mark.parametrize(
    "fields", [{}, {"max_concurrent": 1}, {"group": "g"}, {"target": task(), "run_on": {}}], ids=",".join
)
@pytest.mark.parametrize(("outage_s", "priority"), [(60, 5), (62, 0)])
def test_priority_after_an_outage(driver, is_fired_ahead, fields, outage_s, priority):
    cluster = Cluster(driver, **LONG_DEFAULT, **fields)
    cluster.task_slots = 9
    if is_fired_ahead:
        cluster.fire_last(1)
    cluster.stop_for(outage_s)
    if not is_fired_ahead:
        cluster.fire_last(1)
    cluster.release()
    cluster.held()
    assert (cluster.drain(), cluster.run(1).priority) == ([[1]], priority)


def test_a_grace_that_was_set_keeps_the_priority(driver):
    cluster = Cluster(driver, misfire_grace_s=7200)
    cluster.stop_for(100)
    cluster.fire_last(1)
    assert (cluster.drain(), cluster.run(1).priority) == ([[1]], 5)


@pytest.mark.parametrize("has_ticks", [True, False])
def test_the_leader_adds_the_default_to_a_job_of_version_7(driver, has_ticks):
    cluster = Cluster(driver, misfire_grace_s=60)
    if not has_ticks:
        cluster.send(c.PauseJob, job_id="A")
    item = c.RescheduleItem(job_id="A", version=1 if has_ticks else 2, action="keep", default_grace_s=900.0)
    cluster.send(c.Reschedule, items=(item,))
    with driver.read_view() as view:
        job, due = view.job("A"), list(view.due_until(ms(1)))
    assert (job.version, job.misfire_grace_s, job.own_grace_s) == (item.version, 900, None)
    assert [tick.timing for tick in due] == [timing_digest(job)] * has_ticks


@pytest.mark.parametrize(("end_s", "started"), [(99, []), (100, [[1]])])
def test_the_long_default_starts_nothing_after_the_end(driver, end_s, started):
    cluster = Cluster(driver, **LONG_DEFAULT, ends_at_ms=ms(end_s))
    cluster.fire_last(1)
    cluster.stop_for(100)
    cluster.held()
    assert cluster.drain() == started
