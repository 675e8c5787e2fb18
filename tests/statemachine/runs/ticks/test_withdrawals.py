"""A tick counts as unfired until it is due, and then has one record. See "Job changes" in DESIGN.md."""

from typing import Any

import pytest

from chaos.fuzz import invariants
from statemachine.model.records import OVERDUE, EarlierSchedule, Run, RunState
from statemachine.protocol import commands as c
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, put_job, skipped, tick
from tests.support.statemachine.runs import finish
from tests.support.statemachine.timeline import Timeline

TICK_MS = NOW_MS + 2000
LATER_MS = NOW_MS + 4000
RUN = run_id_of("A", TICK_MS)
NOWHERE = {"run_on": {"zone": "none"}}


def fire_ahead(driver: Driver, **fields: Any) -> None:
    driver.put(first_due_ms=TICK_MS, **fields)
    assert driver.apply(fire(tick(TICK_MS))).reply.codes == ("ok",)


def edit_timeline(driver: Driver, **fields: Any) -> None:
    assert driver.put(version=2, first_due_ms=TICK_MS, jitter_s=1, **fields).code == "ok"


def skip_as_missed(driver: Driver) -> Run:
    """Let version 2 find the tick, which has a record already, missed."""
    Timeline(driver).wait(4)
    missed = skipped(TICK_MS, TICK_MS, 1, recorded=1, recorded_ms=(TICK_MS,))
    reply = driver.apply(fire(tick(TICK_MS, version=2, runs=(), skips=(missed,)), now_ms=LATER_MS)).reply
    assert reply.codes == ("ok",)
    invariants.check(driver)
    return driver.run(RUN)


def test_withdrawn_tick_that_is_then_missed_is_recorded_as_a_misfire(owned: Driver) -> None:
    fire_ahead(owned, **NOWHERE)
    edit_timeline(owned, **NOWHERE)
    assert owned.run(RUN).reason == "superseded"
    run = skip_as_missed(owned)
    assert (run.state, run.reason) == (RunState.SKIPPED, "misfire")
    assert len(owned.table("runs")) == 1


def test_withdrawn_claim_that_is_then_missed_is_a_misfire_once_it_is_handed_back(owned: Driver) -> None:
    fire_ahead(owned)
    edit_timeline(owned)
    assert skip_as_missed(owned).state is RunState.CLAIMED
    owned.apply(c.Withdraw(now_ms=LATER_MS, run_id=RUN, token=1))
    assert owned.run(RUN).reason == "misfire"


def test_withdrawn_claim_that_ran_after_all_keeps_its_result(owned: Driver) -> None:
    fire_ahead(owned)
    edit_timeline(owned)
    owned.apply(finish(RUN))
    assert skip_as_missed(owned).state is RunState.SUCCEEDED


def test_skip_of_a_tick_whose_run_was_archived_creates_no_second_record(owned: Driver) -> None:
    fire_ahead(owned)
    edit_timeline(owned)
    owned.apply(finish(RUN))
    with owned.machine.begin(write=True) as state:  # as the archiver does
        state.delete(RUN.encode(), db=state.tables.runs)
    Timeline(owned).wait(4)
    missed = skipped(TICK_MS, TICK_MS, 1, recorded=1, recorded_ms=(TICK_MS,))
    reply = owned.apply(fire(tick(TICK_MS, version=2, runs=(), skips=(missed,)), now_ms=LATER_MS)).reply
    assert (reply.codes, owned.table("runs")) == (("ok",), {})


def test_edit_withdraws_only_the_ticks_that_are_not_due(owned: Driver) -> None:
    owned.put(first_due_ms=NOW_MS, **NOWHERE)
    owned.apply(fire(tick(NOW_MS, TICK_MS)), fire(tick(TICK_MS)))
    assert owned.put(version=2, first_due_ms=NOW_MS, jitter_s=1, **NOWHERE).code == "ok"
    assert [owned.run(run_id_of("A", at_ms)).state for at_ms in (NOW_MS, TICK_MS)] == ["queued", "skipped"]


@pytest.mark.parametrize("is_fired_again", [False, True])
def test_pause_after_an_edit_goes_back_to_the_tick_that_a_node_still_holds(owned: Driver, is_fired_again: bool) -> None:
    fire_ahead(owned)
    edit_timeline(owned)
    if is_fired_again:
        owned.apply(fire(tick(TICK_MS, version=2)))
    owned.apply(c.PauseJob(now_ms=NOW_MS, job_id="A"))
    with owned.read_view() as view:
        assert view.first_unrecorded_ms("A") == TICK_MS
    assert owned.run(RUN).is_withdrawn


def test_pause_looks_past_a_tick_that_an_edit_has_dropped(owned: Driver) -> None:
    fire_ahead(owned, **NOWHERE)
    earlier_ms = TICK_MS - 1000
    owned.put(version=2, first_due_ms=earlier_ms, jitter_s=1, **NOWHERE)
    owned.apply(fire(tick(earlier_ms, version=2)))
    owned.apply(c.PauseJob(now_ms=NOW_MS, job_id="A"))
    assert [owned.run(run_id_of("A", at_ms)).reason for at_ms in (earlier_ms, TICK_MS)] == ["paused", "superseded"]


def test_moving_a_one_off_job_keeps_the_record_that_its_old_time_has(owned: Driver) -> None:
    fire_ahead(owned, run_at_ms=TICK_MS, **NOWHERE)
    owned.apply(c.PauseJob(now_ms=NOW_MS, job_id="A"))
    Timeline(owned).wait(4)
    moved = {"run_at_ms": LATER_MS + 1000, "first_due_ms": LATER_MS + 1000, "updated_ms": LATER_MS}
    assert owned.apply(put_job(now_ms=LATER_MS, version=3, **moved)).reply.code == "ok"
    assert list(owned.table("runs")) == [RUN.encode()]
    assert owned.run(RUN).reason == "paused"


def test_resume_of_the_cluster_with_skip_missed_skips_a_tick_that_was_fired_ahead(owned: Driver) -> None:
    fire_ahead(owned, all_nodes=True)
    owned.apply(c.PauseCluster(now_ms=NOW_MS))
    Timeline(owned).wait(4)
    owned.apply(c.ResumeCluster(now_ms=LATER_MS, skip_missed=True))
    owned.apply(c.Release(now_ms=LATER_MS, run_id=RUN, token=0))
    assert (owned.run(RUN).state, owned.run(RUN).reason) == (RunState.SKIPPED, "paused")


def test_overdue_run_gives_way_only_to_a_tick_that_has_followed_the_edit(owned: Driver) -> None:
    fields = {"misfire_grace_s": 1, "max_concurrent": 2, **NOWHERE}
    first = run_id_of("A", NOW_MS)
    owned.put(first_due_ms=NOW_MS, **fields)
    owned.apply(fire(tick(NOW_MS, TICK_MS)), fire(tick(TICK_MS)))
    owned.put(version=2, first_due_ms=None, timeout_s=5, **fields)
    timeline = Timeline(owned)
    timeline.wait(20)
    assert (owned.run(first).state, owned.run(first).job_version) == (RunState.QUEUED, 2)
    owned.apply(c.Release(now_ms=NOW_MS + 20_000, run_id=RUN, token=0))
    timeline.wait(20)
    assert owned.run(first).reason == OVERDUE


def test_edit_replaces_the_calendar_record_of_a_future_time(owned: Driver) -> None:
    owned.put(first_due_ms=TICK_MS)
    owned.apply(fire(tick(TICK_MS, runs=(), skips=(skipped(TICK_MS, TICK_MS, 1, "calendar"),))))
    assert owned.put(version=2, first_due_ms=LATER_MS, expressions=("@every 4s",)).code == "ok"
    assert (owned.run(RUN).state, owned.run(RUN).reason) == (RunState.SKIPPED, "superseded")
    invariants.check(owned)


def test_edit_keeps_the_run_of_an_earlier_schedule_that_is_due(owned: Driver) -> None:
    """The proposer had not seen the Fire, so its timeline still has the tick."""
    fire_ahead(owned, **NOWHERE)
    Timeline(owned).wait(4)
    earlier = (EarlierSchedule(TICK_MS - 1, LATER_MS, b"{}"),)
    edit_timeline(owned, now_ms=LATER_MS, updated_ms=LATER_MS, earlier_schedules=earlier, **NOWHERE)
    assert owned.run(RUN).state is RunState.QUEUED
