"""Priority aging: a run that has waited long enough gains one priority level."""

from statemachine.model.limits import AGED_AFTER_MS
from statemachine.protocol.commands import RenewSession
from tests.support.statemachine.driver import NOW_MS, Driver, Outcome
from tests.support.statemachine.runs import claims, finish, manual, run_now

LATER_MS = NOW_MS + AGED_AFTER_MS


def set_up(driver: Driver) -> Driver:
    """Open a session with one slot, and fill it."""
    driver.open("n1", slots=1, ahead=0)
    driver.put("Z", priority=9, name="z")
    driver.apply(run_now("Z", "z"))
    return driver


def renew(driver: Driver, now_ms: int, renewal: int) -> Outcome:
    return driver.apply(RenewSession(now_ms=now_ms, node="n1", incarnation=1, renewal=renewal))


def order(driver: Driver, first: str) -> list[str]:
    """Return the run ids in the order in which a single slot serves them."""
    served, run_id = [], first
    while found := claims(driver.apply(finish(run_id))):
        [(_, run_id)] = found
        served.append(run_id)
    return served


def test_a_run_gains_one_priority_level_after_five_minutes(driver: Driver) -> None:
    set_up(driver)
    driver.put("A", priority=4)
    driver.put("B", priority=5)
    driver.put("C", priority=6)
    driver.apply(run_now("A", "old"))
    driver.apply(run_now("B", "new", LATER_MS - 1), run_now("C", "new", LATER_MS - 1))
    renew(driver, LATER_MS - 1, 1)
    renew(driver, LATER_MS, 2)
    renew(driver, LATER_MS, 3)
    expected = [("C", "new", LATER_MS - 1), ("A", "old", NOW_MS), ("B", "new", LATER_MS - 1)]
    assert order(driver, manual("Z", "z")) == [manual(*item) for item in expected]


def test_a_run_does_not_age_before_five_minutes(driver: Driver) -> None:
    set_up(driver)
    driver.put("A", priority=4)
    driver.put("B", priority=5)
    driver.put("C", priority=9)
    driver.apply(run_now("A", "old"), run_now("C", "old"))
    renew(driver, LATER_MS - 1, 1)
    driver.apply(run_now("B", "new", LATER_MS - 1))
    expected = [("C", "old", NOW_MS), ("B", "new", LATER_MS - 1), ("A", "old", NOW_MS)]
    assert order(driver, manual("Z", "z")) == [manual(*item) for item in expected]
