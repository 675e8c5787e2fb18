"""Asynchronous completion. See also testdata/completion.txt."""

from typing import Any

import pytest

from statemachine.model.limits import DETAIL_LENGTH_MAX, TIME_MS_MAX
from statemachine.model.records import AttemptOutcome, RunKind, RunState
from statemachine.protocol import commands as c
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver

RUN_ID = run_id_of("A", NOW_MS, RunKind.MANUAL, "x")
SECOND = 1000


@pytest.fixture
def detached(owned: Driver) -> Driver:
    owned.put("A", max_retries=3)
    owned.apply(c.RunNow(now_ms=NOW_MS, job_id="A", nonce="x"))
    assert owned.apply(detach()).reply.code == "ok"
    return owned


def detach(token: int = 1, now_ms: int = NOW_MS, **fields: Any) -> c.Detach:
    usual = {"started_ms": now_ms, "left_ms": 60 * SECOND, "heartbeat_ms": 10 * SECOND, "backoff_ms": SECOND}
    return c.Detach(now_ms=now_ms, run_id=RUN_ID, token=token, **(usual | fields))


def complete(token: int = 1, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED, **fields: Any) -> c.Complete:
    return c.Complete(run_id=RUN_ID, token=token, outcome=outcome, **({"now_ms": NOW_MS} | fields))


def try_expire(driver: Driver, now_ms: int, renewal: int) -> Any:
    """Advance the cluster clock and propose Release."""
    driver.apply(c.RenewSession(now_ms=now_ms, node="n1", incarnation=1, renewal=renewal))
    return driver.apply(c.Release(now_ms=now_ms, run_id=RUN_ID, token=1)).reply


def held_due(driver: Driver) -> int:
    with driver.read_view() as view:
        session = view.session("n1")
    assert session is not None
    return session.held_due


def test_detaching_frees_the_slot(detached: Driver) -> None:
    assert (detached.run(RUN_ID).state, held_due(detached)) == (RunState.RUNNING, 0)
    assert detached.table("claims") == {}


def test_a_wrong_clock_cannot_end_a_lease_early(detached: Driver) -> None:
    """The lease has expired by the owner's clock, but not by the cluster clock."""
    detached.open("n2", slots=0)
    detached.open("n3", slots=0)
    early = c.Release(now_ms=NOW_MS + 14 * SECOND, run_id=RUN_ID, token=1)
    assert detached.apply(early).reply.code == "leased"
    assert detached.run(RUN_ID).lease is not None


def test_heartbeats_extend_the_lease_up_to_the_timeout(detached: Driver) -> None:
    detached.apply(c.SetClock(now_ms=NOW_MS, epoch=0))
    detached.put("A", version=2, first_due_ms=None)  # An overdue tick would make the idle time an outage.
    for step in range(1, 7):
        assert try_expire(detached, NOW_MS + 9 * step * SECOND, step).code == "leased"
        beat = c.Heartbeat(now_ms=NOW_MS + 9 * step * SECOND, run_id=RUN_ID, token=1)
        assert detached.apply(beat).reply.until_ms == NOW_MS + min(9 * step + 10, 60) * SECOND
    assert try_expire(detached, NOW_MS + 60 * SECOND, 7).code == "ok"
    assert detached.run(RUN_ID).attempts[0].detail == "not completed within timeout_s"


def test_a_repeated_completion_is_recognized_during_the_next_attempt(detached: Driver) -> None:
    failed = complete(outcome=AttemptOutcome.FAILED, retry_at_ms=NOW_MS)
    assert detached.apply(failed).reply.code == "ok"
    detached.apply(c.Release(now_ms=NOW_MS, run_id=RUN_ID, token=1))
    detached.apply(detach(2))
    before = detached.run(RUN_ID)
    assert detached.apply(failed).reply.code == "ok"
    assert detached.apply(complete()).reply.code == "fenced"
    assert (detached.run(RUN_ID), before.token, before.attempt) == (before, 2, 2)


def test_a_completion_of_a_held_run_frees_its_slot(owned: Driver) -> None:
    owned.put("A")
    owned.apply(c.RunNow(now_ms=NOW_MS, job_id="A", nonce="x"))
    assert held_due(owned) == 1
    assert owned.apply(complete()).reply.code == "ok"
    assert (held_due(owned), owned.run(RUN_ID).state) == (0, RunState.SUCCEEDED)
    assert owned.apply(detach()).reply.code == "illegal_state"


def test_progress_and_detail_are_truncated(detached: Driver) -> None:
    long = "x" * 5000
    detached.apply(c.Heartbeat(now_ms=NOW_MS, run_id=RUN_ID, token=1, progress=long))
    lease = detached.run(RUN_ID).lease
    assert lease is not None and lease.progress == "x" * DETAIL_LENGTH_MAX
    detached.apply(complete(detail=long))
    assert detached.run(RUN_ID).attempts[0].detail == "x" * DETAIL_LENGTH_MAX


def test_a_heartbeat_without_progress_keeps_the_last(detached: Driver) -> None:
    for progress in ("half", None):
        detached.apply(c.Heartbeat(now_ms=NOW_MS, run_id=RUN_ID, token=1, progress=progress))
    lease = detached.run(RUN_ID).lease
    assert lease is not None and lease.progress == "half"


def test_maximum_durations_do_not_overflow_the_lease(owned: Driver) -> None:
    owned.put("A")
    owned.apply(c.RunNow(now_ms=NOW_MS, job_id="A", nonce="x"))
    edges = {"left_ms": TIME_MS_MAX, "heartbeat_ms": TIME_MS_MAX, "backoff_ms": TIME_MS_MAX}
    assert owned.apply(detach(**edges)).reply.code == "ok"
    lease = owned.run(RUN_ID).lease
    assert lease is not None and lease.until_ms == lease.ends_ms == TIME_MS_MAX


def summary(driver: Driver) -> tuple[Any, ...]:
    run = driver.run(RUN_ID)
    return run.state, run.attempt, [(attempt.attempt, attempt.outcome, attempt.detail) for attempt in run.attempts]


def test_cancelling_a_detached_run_records_its_attempt(detached: Driver) -> None:
    """Simulator seed 121: without the record, the target would appear never to have been called."""
    failed = complete(outcome=AttemptOutcome.FAILED, retry_at_ms=NOW_MS)
    assert detached.apply(failed).reply.code == "ok"
    detached.apply(c.Release(now_ms=NOW_MS, run_id=RUN_ID, token=1))
    assert detached.apply(detach(token=2)).reply.code == "ok"
    detached.apply(c.CancelRun(now_ms=NOW_MS, run_id=RUN_ID, reason="wrong input"))
    tried = [(1, AttemptOutcome.FAILED, None), (2, AttemptOutcome.CANCELLED, "cancelled: wrong input")]
    assert summary(detached) == (RunState.CANCELLED, 2, tried)


def test_detaching_a_cancelled_run_records_its_attempt(owned: Driver) -> None:
    owned.put("A", max_retries=3)
    owned.apply(c.RunNow(now_ms=NOW_MS, job_id="A", nonce="x"))
    owned.apply(c.CancelRun(now_ms=NOW_MS, run_id=RUN_ID))
    assert owned.apply(detach()).reply.code == "ok"
    assert summary(owned) == (RunState.CANCELLED, 1, [(1, AttemptOutcome.CANCELLED, "cancelled")])
    assert owned.run(RUN_ID).attempts[0].started_ms == NOW_MS
