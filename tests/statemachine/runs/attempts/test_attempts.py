"""Attempt reports: Start, Finish and Withdraw."""

from typing import Any

import pytest

from statemachine.model.limits import ATTEMPTS_KEPT_MAX, DETAIL_LENGTH_MAX
from statemachine.model.records import AttemptOutcome, RunKind, RunState
from statemachine.protocol.commands import ExpireSession, Finish, Release, RunNow, Start, Withdraw
from statemachine.protocol.events import RunClaimed
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver

RUN_ID = run_id_of("A", NOW_MS, RunKind.MANUAL, "x")


def finish(token: int = 1, outcome: AttemptOutcome = AttemptOutcome.FAILED, **fields: Any) -> Finish:
    times = {"now_ms": NOW_MS, "started_ms": NOW_MS, "finished_ms": NOW_MS}
    return Finish(run_id=RUN_ID, token=token, outcome=outcome, **(times | fields))


@pytest.fixture
def claimed(owned: Driver) -> Driver:
    owned.put("A", max_retries=100)
    owned.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="x"))
    return owned


def test_the_result_is_kept_with_its_attempt(claimed: Driver) -> None:
    claimed.apply(
        finish(outcome=AttemptOutcome.SUCCEEDED, status=201, detail="created", finished_ms=NOW_MS + 9, log_bytes=12)
    )
    run = claimed.run(RUN_ID)
    [attempt] = run.attempts
    assert (attempt.attempt, attempt.node, attempt.status, attempt.detail) == (1, "n1", 201, "created")
    assert (attempt.started_ms, attempt.finished_ms) == (NOW_MS, NOW_MS + 9) == (run.started_ms, run.finished_ms)
    assert run.log_bytes == 12


def test_a_long_detail_is_truncated(claimed: Driver) -> None:
    """Rejecting it would leave the run unfinished."""
    assert claimed.apply(finish(detail="x" * 5000)).reply.code == "ok"
    detail = claimed.run(RUN_ID).attempts[0].detail
    assert detail == "x" * DETAIL_LENGTH_MAX


def test_a_run_keeps_only_its_latest_attempts(claimed: Driver) -> None:
    for token in range(1, ATTEMPTS_KEPT_MAX + 6):
        claimed.apply(finish(token))
        claimed.apply(Release(now_ms=NOW_MS, run_id=RUN_ID, token=token))
    attempts = claimed.run(RUN_ID).attempts
    assert [attempt.attempt for attempt in attempts] == list(range(6, ATTEMPTS_KEPT_MAX + 6))


def test_a_running_attempt_that_is_lost_keeps_its_start(claimed: Driver) -> None:
    claimed.apply(Start(now_ms=NOW_MS, run_id=RUN_ID, token=1, started_ms=NOW_MS + 3))
    claimed.apply(ExpireSession(now_ms=NOW_MS + 9, node="n1", incarnation=1, renewal=0))
    run = claimed.run(RUN_ID)
    assert (run.state, run.attempt, run.started_ms) == (RunState.QUEUED, 2, None)
    assert (run.attempts[0].started_ms, run.attempts[0].finished_ms) == (NOW_MS + 3, NOW_MS + 9)


def test_a_repeated_result_is_not_counted_as_fenced(claimed: Driver) -> None:
    claimed.apply(finish(outcome=AttemptOutcome.SUCCEEDED))
    assert claimed.apply(finish(outcome=AttemptOutcome.SUCCEEDED)).reply.code == "illegal_state"
    assert claimed.apply(finish(2, AttemptOutcome.SUCCEEDED)).reply.code == "fenced"
    with claimed.read_view() as view:
        assert view.counters().fenced_writes == 1


@pytest.mark.parametrize("report", [finish(), Start(now_ms=1, run_id="x", token=1, started_ms=1)])
def test_reports_of_unknown_runs_are_not_counted_as_fenced(driver: Driver, report: Finish | Start) -> None:
    assert driver.apply(report).reply.code == "unknown_run"
    with driver.read_view() as view:
        assert view.counters().fenced_writes == 0


def test_reports_for_a_withdrawn_claim_are_fenced(claimed: Driver) -> None:
    claimed.open("n1", 2, slots=0)
    claimed.apply(Withdraw(now_ms=NOW_MS, run_id=RUN_ID, token=1))
    assert claimed.run(RUN_ID).state is RunState.QUEUED
    for late in (
        finish(),
        Start(now_ms=NOW_MS, run_id=RUN_ID, token=1, started_ms=NOW_MS),
        Withdraw(now_ms=NOW_MS, run_id=RUN_ID, token=1),
    ):
        assert claimed.apply(late).reply.code == "fenced"


def test_a_withdrawn_run_keeps_its_reason(claimed: Driver) -> None:
    claimed.apply(Withdraw(now_ms=NOW_MS, run_id=RUN_ID, token=1, reason="paused: by the owner"))
    run = claimed.run(RUN_ID)
    assert (run.state, run.reason, run.finished_ms) == (RunState.SKIPPED, "paused: by the owner", NOW_MS)
    with claimed.read_view() as view:
        assert view.counters().ticks_skipped == {"paused": 1}


def test_a_retry_without_a_proposed_time_is_due_immediately(claimed: Driver) -> None:
    claimed.apply(finish(retry_at_ms=None, now_ms=NOW_MS + 50))
    assert claimed.run(RUN_ID).retry_at_ms == NOW_MS + 50


def test_a_retry_outlives_the_node_that_failed_and_goes_to_another(claimed: Driver) -> None:
    """A pending retry is replicated state, and is not tied to a node (dkron#1585)."""
    claimed.open_more("n2")
    claimed.apply(finish(retry_at_ms=NOW_MS + 1000))
    claimed.apply(ExpireSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=0))
    claimed.own_all("n2", epoch=1)
    released = claimed.apply(Release(now_ms=NOW_MS + 1000, run_id=RUN_ID, token=1), node="n2")
    [(node, claim)] = released.sent(RunClaimed)
    assert (node, claim.attempt, claim.token) == ("n2", 2, 2)


@pytest.mark.parametrize("off_ms", [365 * 86_400_000, -900_000])
def test_implausible_attempt_times_are_clamped(claimed: Driver, off_ms: int) -> None:
    """Simulator seed 61105: the attempt was timed with a wrong clock, and reported after the clock was corrected."""
    wrong_ms = NOW_MS + off_ms
    claimed.apply(Start(now_ms=NOW_MS, run_id=RUN_ID, token=1, started_ms=wrong_ms))
    assert claimed.run(RUN_ID).started_ms == NOW_MS
    claimed.apply(finish(started_ms=wrong_ms, finished_ms=wrong_ms + 5, retry_at_ms=NOW_MS + 1000))
    run = claimed.run(RUN_ID)
    [attempt] = run.attempts
    assert (attempt.started_ms, attempt.finished_ms, run.finished_ms) == (NOW_MS, NOW_MS, NOW_MS)


def test_attempt_times_within_the_skew_limit_are_kept(claimed: Driver) -> None:
    claimed.apply(finish(started_ms=NOW_MS - 400, finished_ms=NOW_MS + 14_000))
    assert (claimed.run(RUN_ID).started_ms, claimed.run(RUN_ID).finished_ms) == (NOW_MS - 400, NOW_MS + 14_000)
