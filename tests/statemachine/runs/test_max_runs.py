"""The `max_runs` budget: refunds, and changes of the limit while runs are reserved."""

from typing import Any

from chaos.fuzz import invariants
from statemachine.protocol import commands as c
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick

FIRST, SECOND, THIRD = NOW_MS + 1000, NOW_MS + 2000, NOW_MS + 3000


def reserve_two(driver: Driver, **fields: Any) -> None:
    driver.put(max_runs=2, **fields)
    driver.apply(fire(tick(FIRST, SECOND), tick(SECOND, THIRD)))
    assert position(driver) is None


def position(driver: Driver) -> int | None:
    invariants.check(driver)
    with driver.read_view() as view:
        return view.first_unrecorded_ms("A")


def cancel(driver: Driver, due_ms: int) -> None:
    run_id = run_id_of("A", due_ms)
    driver.apply(c.CancelRun(now_ms=NOW_MS, run_id=run_id), c.Withdraw(now_ms=NOW_MS, run_id=run_id, token=1))


def test_a_refund_restarts_the_schedule(owned: Driver) -> None:
    reserve_two(owned)
    cancel(owned, FIRST)
    assert position(owned) == THIRD


def test_an_overdue_tick_is_skipped_and_refunded_by_its_fire(owned: Driver) -> None:
    owned.put(max_runs=2, overlap_policy="skip")
    owned.apply(fire(tick(FIRST, SECOND)))
    owned.apply(fire(tick(SECOND, THIRD), now_ms=SECOND + 1))
    assert (owned.run(run_id_of("A", SECOND)).state, position(owned)) == ("skipped", THIRD)


def test_a_pause_returns_the_reserved_ticks_that_are_not_due(owned: Driver) -> None:
    reserve_two(owned)
    owned.apply(c.PauseJob(now_ms=NOW_MS, job_id="A"))
    cancel(owned, FIRST)
    assert (position(owned), owned.table("due")) == (FIRST, {})


def test_a_refund_during_a_pause_only_restores_the_position(owned: Driver) -> None:
    reserve_two(owned)
    owned.apply(c.PauseJob(now_ms=SECOND, job_id="A"))
    cancel(owned, FIRST)
    assert (position(owned), owned.table("due")) == (THIRD, {})
    stale = c.ResumeJob(now_ms=THIRD + 1, job_id="A", expected_version=2, first_due_ms=THIRD + 1000)
    assert owned.apply(stale).reply.code == "not_due"


def test_a_lowered_limit_applies_to_runs_that_were_fired_ahead(owned: Driver) -> None:
    reserve_two(owned, misfire_policy="catch_up")
    owned.put(version=2, max_runs=1, misfire_policy="catch_up")
    owned.apply(fire(tick(FIRST, SECOND, version=2)))
    assert [owned.run(run_id_of("A", due_ms)).state for due_ms in (FIRST, SECOND)] == ["claimed", "skipped"]
    assert position(owned) is None


def test_a_run_of_a_removed_limit_does_not_refund_a_new_limit(owned: Driver) -> None:
    reserve_two(owned)
    owned.put(version=2)
    owned.put(version=3, max_runs=1, first_due_ms=THIRD)
    owned.apply(fire(tick(THIRD, THIRD + 1000, version=3)))
    cancel(owned, FIRST)
    assert position(owned) is None


def test_a_tick_fired_again_after_an_update_is_counted_once(owned: Driver) -> None:
    owned.put(max_runs=2)
    owned.apply(fire(tick(FIRST, SECOND)))
    owned.put(version=2, max_runs=2)
    owned.apply(fire(tick(FIRST, SECOND, version=2)))
    assert position(owned) == SECOND
    owned.apply(fire(tick(SECOND, THIRD, version=2)))
    assert position(owned) is None
