"""What watchers of runs are told: each run that an apply made or moved on, once, as it is behind it."""

from __future__ import annotations

import msgspec

from statemachine.model.records import RunState
from statemachine.protocol.commands import RunNow
from statemachine.protocol.events import EVENT_REASON_LENGTH_MAX, change_of
from tests.support.statemachine.driver import NOW_MS, Driver, put_job


def test_a_run_is_told_as_it_is_behind_the_apply(driver: Driver) -> None:
    driver.open("n1", 1, slots=8, ahead=8)
    driver.put("A")
    outcome = driver.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="N"))
    [change] = outcome.changes
    run = driver.run(change.run_id)
    assert (change.job_id, change.team, change.kind) == ("A", "t", "manual")
    assert (change.state, change.attempt, change.node, change.token) == (run.state, 1, run.node, run.token)
    assert change.state is RunState.CLAIMED, "it was made and handed out in one apply, and told once"


def test_nothing_is_told_of_what_did_not_move(driver: Driver) -> None:
    driver.open("n1", 1, slots=8, ahead=8)
    assert driver.apply(put_job("A")).changes == []


def test_a_long_reason_is_cut(driver: Driver) -> None:
    driver.open("n1", 1, slots=8, ahead=8)
    driver.put("A")
    [change] = driver.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="N")).changes
    run = driver.run(change.run_id)
    assert change.reason is None
    told = change_of(msgspec.structs.replace(run, reason="x" * 1000)).reason
    assert told is not None and len(told) == EVENT_REASON_LENGTH_MAX
