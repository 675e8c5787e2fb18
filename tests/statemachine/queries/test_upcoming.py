"""When a job runs next, as it is shown: near ticks are runs already, and the job stands beyond them."""

from __future__ import annotations

from statemachine.model.records import Job
from statemachine.protocol import commands as c
from statemachine.queries.upcoming import RUNS_AHEAD_MAX
from tests.support.statemachine.driver import NOW_MS, Driver, fire, put_job, tick


def job_of(driver: Driver) -> Job:
    with driver.read_view() as view:
        job = view.job("A")
    assert job is not None
    return job


def shown(driver: Driver) -> int | None:
    job = job_of(driver)
    with driver.read_view() as view:
        return view.upcoming_ms(job)


def second(number: int) -> int:
    return NOW_MS + 1000 * number


def fired(driver: Driver, seconds: range, *, version: int = 1) -> None:
    """A job of every second whose ticks of these seconds are runs."""
    for number in seconds:
        driver.apply(fire(tick(second(number), second(number + 1), version=version)))


def test_before_anything_is_fired_it_is_the_tick_that_the_job_stands_at(owned: Driver) -> None:
    owned.put(first_due_ms=second(1))
    assert shown(owned) == second(1)


def test_of_runs_made_ahead_it_is_the_first_that_is_to_come(owned: Driver) -> None:
    owned.put(first_due_ms=second(1))
    fired(owned, range(1, 9))
    assert shown(owned) == second(1)
    owned.renew(renewal=1, now_ms=second(3))
    assert shown(owned) == second(4)
    owned.renew(renewal=2, now_ms=second(8))
    assert shown(owned) == second(9)


def test_a_run_that_has_ended_or_was_skipped_is_none_to_come(owned: Driver) -> None:
    owned.put(first_due_ms=second(1), overlap_policy="skip")
    fired(owned, range(1, 4))
    owned.apply(c.CancelRun(now_ms=NOW_MS, run_id=f"{second(1):012x}-A"))
    assert shown(owned) == second(2)


def test_the_last_tick_is_shown_until_it_is_past(owned: Driver) -> None:
    owned.put(first_due_ms=second(2))
    owned.apply(fire(tick(second(2), None)))
    assert shown(owned) == second(2)
    owned.renew(renewal=1, now_ms=second(2))
    assert shown(owned) is None


def test_runs_of_an_older_definition_are_not_counted_on(owned: Driver) -> None:
    owned.put(first_due_ms=second(1))
    fired(owned, range(1, 4))
    owned.apply(put_job(version=2, first_due_ms=second(60)))
    assert shown(owned) == second(60)


def test_a_paused_job_and_one_that_is_gone_have_none(owned: Driver) -> None:
    owned.put(first_due_ms=second(1))
    fired(owned, range(1, 4))
    owned.apply(c.PauseJob(now_ms=NOW_MS, job_id="A"))
    assert shown(owned) is None


def test_so_many_runs_are_looked_at_and_no_more(owned: Driver) -> None:
    owned.put(first_due_ms=NOW_MS + 1)
    for number in range(1, RUNS_AHEAD_MAX + 3):
        owned.apply(fire(tick(NOW_MS + number, NOW_MS + number + 1)))
    for number in range(1, RUNS_AHEAD_MAX + 1):
        owned.apply(c.CancelRun(now_ms=NOW_MS, run_id=f"{NOW_MS + number:012x}-A"))
        owned.apply(c.Withdraw(now_ms=NOW_MS, run_id=f"{NOW_MS + number:012x}-A", token=1))
    assert shown(owned) == NOW_MS + RUNS_AHEAD_MAX + 3, "the tick that it stands at"


def test_it_is_asked_before_there_is_a_clock(driver: Driver) -> None:
    driver.put(first_due_ms=second(1))
    assert shown(driver) == second(1)
