"""A finished job stops failing when its dead runs are dismissed. A job that will run again does not."""

from typing import Any

import pytest

from statemachine.model.job_spec import Notify
from statemachine.model.limits import STAMP_MAX
from statemachine.protocol import commands as c
from statemachine.store.keys import run_id_of
from tests.support.statemachine.dead_runs import Cluster
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick
from tests.support.statemachine.old_rows import clear_tables, convert_from
from tests.support.statemachine.runs import finish

RUN_ID = run_id_of("D", NOW_MS)
LATER_MS = NOW_MS + 3_600_000


def fired(driver: Driver, next_ms: int | None = None, **fields: Any) -> Cluster:
    cluster = Cluster(driver)
    driver.own_all()
    driver.put("D", first_due_ms=NOW_MS, max_retries=0, **fields)
    driver.apply(fire(tick(NOW_MS, next_ms, job_id="D")))
    return cluster


def is_failing(cluster: Cluster) -> bool:
    cluster.wait(cluster.now_ms + 10)
    with cluster.driver.read_view() as view:
        return view.job_index().health_counts("t")["failing"] == 1


@pytest.mark.parametrize("fields", [{}, {"pause_on_failure": 1}], ids=str)
def test_finished_job_fails_until_its_last_dead_run_is_dismissed(driver: Driver, fields: dict[str, Any]) -> None:
    cluster = fired(driver, **fields)
    first, second = cluster.fail(RUN_ID), cluster.die("D", "exit code 1")
    cluster.dismiss(first)
    assert is_failing(cluster)
    cluster.dismiss(second)
    assert not is_failing(cluster)


def test_job_with_a_further_tick_keeps_failing_until_an_edit_ends_it(driver: Driver) -> None:
    cluster = fired(driver, LATER_MS)
    cluster.dismiss(cluster.fail(RUN_ID))
    assert is_failing(cluster)
    driver.put("D", version=2, first_due_ms=None, max_retries=0)
    assert not is_failing(cluster)


def test_redrive_does_not_end_the_failure(driver: Driver) -> None:
    cluster = fired(driver)
    cluster.fail(RUN_ID)
    cluster.apply(c.Redrive, run_id=RUN_ID)
    assert is_failing(cluster)


def test_dismissal_is_not_reported_as_a_recovery(driver: Driver) -> None:
    cluster = fired(driver, notify=Notify(url="http://alerts.test/"))
    driver.apply(finish(RUN_ID, token=1))
    cluster.die("D")
    assert is_failing(cluster)
    cluster.apply(c.DismissRuns, team="t", as_of=STAMP_MAX)
    assert not is_failing(cluster)
    cluster.wait(cluster.now_ms + 10)
    with driver.read_view() as view:
        assert [one.event for one in view.notifications_until(LATER_MS)] == ["dead"]


def test_job_that_was_dismissed_before_the_upgrade_stops_failing(driver: Driver) -> None:
    cluster = fired(driver)
    dead = cluster.fail(RUN_ID)
    assert is_failing(cluster)
    cluster.dismiss(dead)
    clear_tables(driver, "ended")  # Version 6 has made its check, without effect.
    assert is_failing(cluster)
    convert_from(driver, 6)
    assert not is_failing(cluster)
