"""A tick that was fired ahead, and then fell due in an outage or a cluster pause, follows the misfire policy."""

from collections.abc import Callable
from typing import Any

import pytest

from statemachine.model.misfire_policy import NOT_LATEST, TOO_OLD
from statemachine.model.records import AttemptOutcome, Calendar, RunState
from statemachine.protocol import commands as c
from statemachine.runs.ticks.misfires import INTERRUPTED
from tests.support.statemachine.driver import NOW_MS, Driver, set_version
from tests.support.statemachine.runs import SECOND
from tests.support.statemachine.tasks import task
from tests.support.statemachine.ticking import GRACE_S, Cluster, ms, one_by_one

Interruption = Callable[[Cluster, int], None]


def pause_for(cluster: Cluster, seconds: int) -> None:
    cluster.send(c.PauseCluster)
    cluster.wait(seconds, fires=False)
    cluster.send(c.ResumeCluster)


interruptions = pytest.mark.parametrize("interrupt", [Cluster.stop_for, pause_for])
JOBS = [{}, {"max_concurrent": 9}, {"group": "g"}, {"target": task(), "run_on": {}}, {"all_nodes": True}]


@pytest.mark.each_value_once
@interruptions
@pytest.mark.parametrize("fields", JOBS, ids=",".join)
@pytest.mark.parametrize(
    ("policy", "window_s", "started", "skipped"),
    [
        ("skip", None, [], dict.fromkeys((1, 2, 3), INTERRUPTED)),
        ("run_once", None, [[3]], {1: NOT_LATEST, 2: NOT_LATEST}),
        ("run_once", 10, [], dict.fromkeys((1, 2, 3), TOO_OLD)),
        ("catch_up", None, one_by_one(1, 2, 3), {}),
        ("catch_up", 18, one_by_one(2, 3), {1: TOO_OLD}),
    ],
)
def test_the_policy_decides(
    driver: Driver,
    interrupt: Interruption,
    fields: dict[str, Any],
    policy: str,
    window_s: int | None,
    started: Any,
    skipped: Any,
) -> None:
    cluster = Cluster(driver, misfire_policy=policy, misfire_window_s=window_s, **fields)
    cluster.task_slots = 9
    cluster.fire_last(3)
    interrupt(cluster, 20)
    cluster.release()
    assert (cluster.drain(), cluster.skipped()) == (started, skipped)


@interruptions
def test_run_once_does_not_run_a_tick_before_a_missed_one_that_is_unfired(
    driver: Driver, interrupt: Interruption
) -> None:
    cluster = Cluster(driver, misfire_policy="run_once")
    cluster.fire()
    interrupt(cluster, 20)
    assert (cluster.drain(), cluster.skipped()) == ([], {1: NOT_LATEST})


@pytest.mark.each_value_once
@interruptions
@pytest.mark.parametrize("fields", JOBS, ids=",".join)
@pytest.mark.parametrize(("stopped_s", "started"), [(20 + GRACE_S, 10), (20 + GRACE_S + 1, 20)])
def test_run_once_looks_past_a_tick_that_has_used_up_max_runs(driver, interrupt, fields, stopped_s, started):
    cluster = Cluster(driver, every_s=10, misfire_policy="run_once", max_runs=1, **fields)
    cluster.task_slots = 9
    cluster.fire()
    interrupt(cluster, stopped_s)
    cluster.release()
    cluster.held()
    if cluster.skipped():
        cluster.fire()
    assert cluster.drain() == [[started]]


def test_run_once_does_not_look_past_max_runs_at_version_7(driver):
    set_version(driver.machine, 7)
    cluster = Cluster(driver, misfire_policy="run_once", max_runs=1)
    cluster.fire()
    cluster.stop_for(20)
    assert cluster.drain() == [[1]]


@pytest.mark.parametrize(("max_runs", "started"), [(1, [[40]]), (2, [])])
def test_run_once_keeps_a_tick_whose_refund_would_not_restart_the_schedule(driver, max_runs, started):
    cluster = Cluster(driver, misfire_policy="run_once", max_runs=2, every_s=20)
    cluster.fire(2)
    cluster.wait(20, fires=False)
    assert cluster.drain() == [[20]]
    cluster.expire()
    cluster.stop_for(35)
    cluster.edit(max_runs=max_runs, stopped_ms=ms(60))
    cluster.wait(10, fires=False)
    cluster.open()
    assert cluster.drain() == started


@pytest.mark.parametrize("max_runs", [None, 2])
def test_an_overdue_run_does_not_give_way_to_a_tick_that_its_refund_would_skip(driver, max_runs):
    cluster = Cluster(driver, every_s=5, misfire_policy="run_once", max_runs=max_runs)
    cluster.expire()
    cluster.fire(2)
    cluster.wait(6, fires=False)
    cluster.stop_for(20)
    cluster.release()
    cluster.open()
    assert (cluster.drain(), cluster.skipped()) == ([[5]], {10: NOT_LATEST})


@interruptions
@pytest.mark.parametrize(("stopped_s", "started"), [(16 + GRACE_S, [[16]]), (16 + GRACE_S + 1, [])])
def test_a_tick_is_missed_only_after_its_grace(
    driver: Driver, interrupt: Interruption, stopped_s: int, started: Any
) -> None:
    cluster = Cluster(driver, every_s=16)
    cluster.fire()
    interrupt(cluster, stopped_s)
    assert cluster.drain() == started


@interruptions
def test_a_run_that_was_already_waiting_is_not_missed(driver: Driver, interrupt: Interruption) -> None:
    cluster = Cluster(driver)
    cluster.expire()
    cluster.wait(1)
    interrupt(cluster, 20)
    cluster.open()
    assert cluster.drain() == [[1]]


@pytest.mark.parametrize(("policy", "started"), [("skip", []), ("run_once", [[3]]), ("catch_up", one_by_one(1, 2, 3))])
def test_ticks_that_were_claimed_ahead_are_missed(driver: Driver, policy: str, started: Any) -> None:
    cluster = Cluster(driver, misfire_policy=policy, delivery="at_most_once")
    cluster.open(ahead=9)
    cluster.fire_last(3)
    assert cluster.held()
    cluster.stop_for(20)
    cluster.open()
    cluster.send(c.ExpireSession, node="n2", incarnation=2, renewal=10**6)
    cluster.release()
    assert cluster.drain() == started


@pytest.mark.each_value_once
@pytest.mark.parametrize("overlap", ["allow", "skip", "replace"])
@pytest.mark.parametrize("ahead", [0, 9])
def test_a_missed_tick_catches_up_before_a_punctual_one(driver: Driver, ahead: int, overlap: str) -> None:
    cluster = Cluster(driver, every_s=10, misfire_policy="catch_up", overlap_policy=overlap)
    cluster.open(ahead=ahead)
    cluster.fire(2)
    assert bool(cluster.held()) == bool(ahead)
    cluster.stop_for(20)
    cluster.release()
    assert cluster.drain() == one_by_one(10, 20)


@pytest.mark.parametrize("overlap", ["skip", "queue_one"])
def test_a_missed_tick_that_is_skipped_blocks_no_punctual_one(driver: Driver, overlap: str) -> None:
    cluster = Cluster(driver, every_s=5, overlap_policy=overlap)
    cluster.expire()
    cluster.fire(2)
    driver.put("B")  # A short stop is an outage only if it leaves a tick unfired.
    cluster.second = 10  # The Release is the first command after the outage.
    cluster.release()
    cluster.open()
    assert (cluster.drain(), cluster.skipped()) == ([[10]], {5: INTERRUPTED})


def test_run_once_prefers_a_tick_that_was_fired_late(driver: Driver) -> None:
    cluster = Cluster(driver, misfire_policy="run_once")
    cluster.expire()
    cluster.fire()
    cluster.second = 10
    cluster.fire()
    cluster.open()
    assert (cluster.drain(), cluster.skipped()) == ([[2]], {1: NOT_LATEST})


def test_run_once_keeps_a_tick_if_a_calendar_may_exclude_the_unfired_ones(driver: Driver) -> None:
    driver.apply(c.PutCalendar(now_ms=NOW_MS, calendar=Calendar(name="holidays")))
    cluster = Cluster(driver, misfire_policy="run_once", exclude_calendars=("holidays",))
    cluster.fire()
    cluster.stop_for(20)
    assert cluster.drain() == [[1]]


def test_run_once_passes_over_a_cancelled_tick(driver: Driver) -> None:
    cluster = Cluster(driver, misfire_policy="run_once")
    cluster.fire_last(2)
    cluster.send(c.CancelRun, run_id=cluster.run(2).run_id)
    cluster.stop_for(20)
    assert cluster.drain() == [[1]]


@interruptions
def test_retries_and_manual_runs_are_not_missed(driver: Driver, interrupt: Interruption) -> None:
    cluster = Cluster(driver, max_retries=1)
    cluster.wait(1)
    cluster.finish(cluster.run(1), AttemptOutcome.FAILED)
    cluster.expire()
    cluster.submit("A")
    interrupt(cluster, 20)
    cluster.send(c.Release, run_id=cluster.run(1).run_id, token=1)
    cluster.open()
    assert cluster.drain() == [[1, 1]]


@pytest.mark.parametrize("policy", ["skip", "catch_up"])
def test_a_release_cannot_overtake_the_lost_release_of_an_earlier_tick(driver: Driver, policy: str) -> None:
    cluster = Cluster(driver, misfire_policy=policy, overlap_policy="queue_all")
    cluster.fire(3)
    cluster.second = 3
    assert cluster.apply(c.Release(now_ms=ms(3), run_id=cluster.run(3).run_id, token=0)).code == "out_of_order"
    cluster.release()
    assert cluster.drain() == one_by_one(1, 2, 3)


@pytest.mark.parametrize("step_s", [20, 3600])
def test_a_clock_step_that_was_undone_is_not_an_outage(driver: Driver, step_s: int) -> None:
    cluster = Cluster(driver)
    cluster.expire()
    for epoch, (now_ms, step_ms) in enumerate(((ms(step_s), step_s * SECOND), (NOW_MS, -step_s * SECOND))):
        assert cluster.apply(c.SetClock(now_ms=now_ms, epoch=epoch, step_ms=step_ms)).code == "ok"
    cluster.wait(2)
    cluster.wait(20, fires=False)
    cluster.open()
    assert (cluster.drain(), cluster.runs(RunState.SKIPPED)) == ([[1, 2]], [])
