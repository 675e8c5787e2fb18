"""The next run time shown to users, including runs created ahead of time."""

import pytest

from statemachine.model.records import Job
from statemachine.protocol import commands as c
from statemachine.store.schedule_cursor import RUNS_AHEAD_MAX
from tests.support.statemachine.driver import NOW_MS, Driver, fire, put_job, tick


def job_of(driver: Driver) -> Job:
    with driver.read_view() as view:
        job = view.job("A")
    assert job is not None
    return job


def shown(driver: Driver) -> int | None:
    job = job_of(driver)
    with driver.read_view() as view:
        return view.upcoming_ms(job, view.clock_ms() or 0)


def second(number: int) -> int:
    return NOW_MS + 1000 * number


def fired(driver: Driver, seconds: range, *, version: int = 1) -> None:
    """Fire one tick at each of these seconds."""
    for number in seconds:
        driver.apply(fire(tick(second(number), second(number + 1), version=version)))


def test_the_first_tick_is_shown_before_any_is_fired(owned: Driver) -> None:
    owned.put(first_due_ms=second(1))
    assert shown(owned) == second(1)


def test_the_first_future_run_is_shown(owned: Driver) -> None:
    owned.put(first_due_ms=second(1))
    fired(owned, range(1, 9))
    assert shown(owned) == second(1)
    owned.renew(renewal=1, now_ms=second(3))
    assert shown(owned) == second(4)
    owned.renew(renewal=2, now_ms=second(8))
    assert shown(owned) == second(9)


def test_a_finished_run_is_not_shown(owned: Driver) -> None:
    owned.put(first_due_ms=second(1), run_on={"no": "node"})
    fired(owned, range(1, 4))
    owned.apply(c.CancelRun(now_ms=NOW_MS, run_id=f"{second(1):012x}-A"))
    assert shown(owned) == second(2)


def test_the_last_tick_is_shown_until_it_is_past(owned: Driver) -> None:
    owned.put(first_due_ms=second(2))
    owned.apply(fire(tick(second(2), None)))
    assert shown(owned) == second(2)
    owned.renew(renewal=1, now_ms=second(2))
    assert shown(owned) is None


def test_withdrawn_runs_are_not_shown(owned: Driver) -> None:
    owned.put(first_due_ms=second(1))
    fired(owned, range(1, 4))
    owned.apply(put_job(version=2, expressions=("@every 1m",), first_due_ms=second(60)))
    assert shown(owned) == second(60)


def test_a_paused_job_has_no_next_run(owned: Driver) -> None:
    owned.put(first_due_ms=second(1))
    fired(owned, range(1, 4))
    owned.apply(c.PauseJob(now_ms=NOW_MS, job_id="A"))
    assert shown(owned) is None


@pytest.mark.slow
def test_the_scan_for_a_future_run_is_bounded(owned: Driver) -> None:
    owned.put(first_due_ms=NOW_MS + 1)
    for number in range(1, RUNS_AHEAD_MAX + 3):
        owned.apply(fire(tick(NOW_MS + number, NOW_MS + number + 1)))
    for number in range(1, RUNS_AHEAD_MAX + 1):
        owned.apply(c.CancelRun(now_ms=NOW_MS, run_id=f"{NOW_MS + number:012x}-A"))
        owned.apply(c.Withdraw(now_ms=NOW_MS, run_id=f"{NOW_MS + number:012x}-A", token=1))
    assert shown(owned) == NOW_MS + RUNS_AHEAD_MAX + 3, "the next unfired tick"


def test_the_next_run_is_known_before_the_first_session(driver: Driver) -> None:
    driver.put(first_due_ms=second(1))
    assert shown(driver) == second(1)
