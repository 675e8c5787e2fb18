"""`overlap_policy: skip` goes by when a run ended, not by when its result was committed."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from chaos.fuzz.invariants import check
from statemachine.protocol import commands as c
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick
from tests.support.statemachine.runs import finish

FIRST, SECOND, THIRD = (run_id_of("A", NOW_MS + after_ms) for after_ms in (0, 2000, 4000))
START = c.Start(now_ms=NOW_MS, run_id=FIRST, token=1, started_ms=NOW_MS)


@pytest.fixture
def driver_with_ticks(owned: Driver) -> Driver:
    owned.put("A", first_due_ms=NOW_MS, overlap_policy="skip", misfire_grace_s=5)
    owned.apply(*(fire(tick(due_ms, due_ms + 2000)) for due_ms in range(NOW_MS, NOW_MS + 6000, 2000)))
    return owned


@pytest.mark.parametrize(("took_ms", "state"), [(50, "claimed"), (2000, "claimed"), (2001, "skipped")])
@pytest.mark.parametrize(("reports", "released_ms"), [([], 2000), ([START], 3001)])
def test_the_result_decides(
    driver_with_ticks: Driver, reports: list[c.Command], released_ms: int, took_ms: int, state: str
) -> None:
    driver = driver_with_ticks
    driver.apply(*reports, c.Release(now_ms=NOW_MS + released_ms, run_id=SECOND, token=0))
    check(driver)
    with driver.read_view() as view:
        assert list(view.blocked_run_ids()) == [SECOND]
    driver.apply(replace(finish(FIRST), now_ms=NOW_MS + 3500, finished_ms=NOW_MS + took_ms))
    run = driver.run(SECOND)
    assert (run.state, run.reason) == (state, f"overlap: {FIRST}" if state == "skipped" else None)


def test_a_punctual_tick_behind_a_running_attempt_is_skipped_at_once(driver_with_ticks: Driver) -> None:
    driver_with_ticks.apply(START, c.Release(now_ms=NOW_MS + 2000, run_id=SECOND, token=0))
    assert driver_with_ticks.run(SECOND).state == "skipped"


def test_ticks_do_not_pile_up_beyond_the_grace(driver_with_ticks: Driver) -> None:
    for run_id, after_ms in (SECOND, 2000), (THIRD, 7001):
        driver_with_ticks.apply(c.Release(now_ms=NOW_MS + after_ms, run_id=run_id, token=0))
    assert [driver_with_ticks.run(run_id).state for run_id in (SECOND, THIRD)] == ["skipped", "queued"]
