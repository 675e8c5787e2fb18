"""The RunsChanged event: one entry for each run that an apply created or changed."""

import msgspec

from statemachine.model.records import RunState
from statemachine.protocol.commands import RunNow
from statemachine.protocol.events import EVENT_REASON_LENGTH_MAX, change_of
from tests.support.statemachine.driver import NOW_MS, Driver, put_job


def test_a_run_is_reported_once_in_its_latest_state(driver: Driver) -> None:
    driver.open("n1", 1, slots=8, ahead=8)
    driver.put("A")
    outcome = driver.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="N"))
    [change] = outcome.changes
    run = driver.run(change.run_id)
    assert (change.job_id, change.team, change.kind) == ("A", "t", "manual")
    assert (change.state, change.attempt, change.node, change.token) == (run.state, 1, run.node, run.token)
    assert change.state is RunState.CLAIMED, "it was created and claimed in one apply"


def test_no_change_is_reported_if_no_run_changed(driver: Driver) -> None:
    driver.open("n1", 1, slots=8, ahead=8)
    assert driver.apply(put_job("A")).changes == []


def test_a_long_reason_is_truncated(driver: Driver) -> None:
    driver.open("n1", 1, slots=8, ahead=8)
    driver.put("A")
    [change] = driver.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="N")).changes
    run = driver.run(change.run_id)
    assert change.reason is None
    reason = change_of(msgspec.structs.replace(run, reason="x" * 1000)).reason
    assert reason is not None and len(reason) == EVENT_REASON_LENGTH_MAX
