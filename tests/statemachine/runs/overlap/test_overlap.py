"""Overlap policies: limits always hold, and every way of ending a run frees its slot."""

from typing import Any

import pytest
from hypothesis import given
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.model.job_spec import Notify, concurrency_limit
from statemachine.model.records import FINAL_STATES, AttemptOutcome, Run, RunKind, RunState
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_notification
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, scratch_driver, tick
from tests.support.statemachine.random_histories import PROPOSALS, SLOW, State, proposals
from tests.support.statemachine.timeline import Timeline

SECOND = 1000


def run_now(nonce: str, **fields: Any) -> c.RunNow:
    return c.RunNow(now_ms=NOW_MS, job_id="A", nonce=nonce, **fields)


def manual(nonce: str) -> str:
    return run_id_of("A", NOW_MS, RunKind.MANUAL, nonce)


def finish(run_id: str, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED) -> c.Finish:
    times = {"now_ms": NOW_MS, "started_ms": NOW_MS, "finished_ms": NOW_MS, "retry_at_ms": NOW_MS}
    return c.Finish(run_id=run_id, token=1, outcome=outcome, **times)


def states(driver: Driver, *run_ids: str) -> list[tuple[str, bool]]:
    return [(driver.run(run_id).state.value, driver.run(run_id).parked) for run_id in run_ids]


ENDS: dict[str, list[c.Command]] = {
    "success": [finish(manual("a"))],
    "the last failure": [finish(manual("a"), AttemptOutcome.FAILED)],
    "cancel": [c.CancelRun(now_ms=NOW_MS, run_id=manual("a")), finish(manual("a"), AttemptOutcome.CANCELLED)],
    "a lost session": [
        c.Start(now_ms=NOW_MS, run_id=manual("a"), token=1, started_ms=NOW_MS),
        c.ExpireSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=0),
    ],
    "withdrawn": [c.Withdraw(now_ms=NOW_MS, run_id=manual("a"), token=1, reason="deadline: late")],
    "a lapsed lease": [
        c.Detach(
            now_ms=NOW_MS, run_id=manual("a"), token=1, started_ms=NOW_MS, left_ms=50, heartbeat_ms=5, backoff_ms=0
        ),
        c.RenewSession(now_ms=NOW_MS + 10, node="n1", incarnation=1, renewal=1),
        c.Release(now_ms=NOW_MS + 10, run_id=manual("a"), token=1),
    ],
}


@pytest.mark.parametrize("end", ENDS)
def test_any_end_of_the_active_run_promotes_the_parked_one(owned: Driver, end: str) -> None:
    """An orphaned run or a dead worker must not block a job (dkron#349, dkron#316, quartz#145)."""
    owned.put("A", overlap_policy="queue_all", max_retries=0, delivery="at_most_once")
    owned.apply(run_now("a"))
    owned.apply(run_now("b"))
    assert states(owned, manual("b")) == [("queued", True)]
    for command in ENDS[end]:
        owned.apply(command)
    assert owned.run(manual("a")).state in FINAL_STATES
    assert states(owned, manual("b"))[0][1] is False
    assert owned.table("parked") == {}


@pytest.mark.parametrize("policy", ["skip", "queue_one", "queue_all", "replace"])
def test_a_redelivered_manual_run_counts_for_overlap(owned: Driver, policy: Any) -> None:
    """Regressions in Nomad: nomad#11052 (lost runs) and nomad#5487 (manual runs)."""
    owned.put("A", overlap_policy=policy, max_retries=3)
    owned.apply(run_now("a"))
    owned.apply(c.ExpireSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=0))
    assert states(owned, manual("a")) == [("queued", False)]
    owned.open("n1", 2)
    assert states(owned, manual("a")) == [("claimed", False)]
    owned.apply(c.Start(now_ms=NOW_MS, run_id=manual("a"), token=2, started_ms=NOW_MS))
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND)))
    owned.apply(c.Release(now_ms=NOW_MS + SECOND, run_id=run_id_of("A", NOW_MS + SECOND), token=0))
    run = owned.run(run_id_of("A", NOW_MS + SECOND))
    if policy == "skip":
        assert (run.state, run.reason) == (RunState.SKIPPED, f"overlap: {manual('a')}"), "the reason names the blocker"
    else:
        assert (run.state, run.parked) == (RunState.QUEUED, True)
    assert owned.run(manual("a")).stop == (f"replaced: {run.run_id}" if policy == "replace" else None)


def test_losing_a_replaced_run_promotes_its_replacement(owned: Driver) -> None:
    owned.put("A", overlap_policy="replace", max_retries=3)
    owned.apply(run_now("a"))
    owned.apply(run_now("b"))
    owned.apply(c.ExpireSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=0))
    assert (owned.run(manual("a")).state, owned.run(manual("a")).reason) == (
        RunState.CANCELLED,
        f"replaced: {manual('b')}",
    )
    assert states(owned, manual("b")) == [("queued", False)]


STOPS = {
    "replace": replace(run_now("b"), now_ms=NOW_MS + SECOND),
    "timeout": c.Deadline(now_ms=NOW_MS + SECOND, run_id=manual("a"), at_ms=NOW_MS + SECOND),
    "cancel": c.CancelRun(now_ms=NOW_MS + SECOND, run_id=manual("a")),
}


@pytest.mark.each_value_once
@pytest.mark.parametrize(("cause", "stopped"), [("replace", "cancelled"), ("timeout", "dead"), ("cancel", "cancelled")])
@pytest.mark.parametrize("outcome", [AttemptOutcome.SUCCEEDED, AttemptOutcome.FAILED])
@pytest.mark.parametrize("took_ms", [SECOND - 1, SECOND])
def test_a_success_that_is_only_reported_late_counts(
    owned: Driver, cause: str, stopped: str, outcome: AttemptOutcome, took_ms: int
) -> None:
    run_id, stop_ms = manual("a"), NOW_MS + SECOND
    owned.put("A", overlap_policy="replace", run_timeout_s=1)
    owned.apply(run_now("a"))
    owned.apply(STOPS[cause])
    assert owned.table("stops")
    owned.apply(replace(finish(run_id, outcome), now_ms=stop_ms, finished_ms=NOW_MS + took_ms))
    counts = cause != "cancel" and outcome is AttemptOutcome.SUCCEEDED and took_ms < SECOND
    assert owned.run(run_id).state == ("succeeded" if counts else stopped)
    assert owned.run(run_id).stop is None and not owned.table("stops")


def report_after_stop(driver: Driver, cause: str, kind: Any = c.Finish, **fields: Any) -> tuple[str, str]:
    """Start a run, stop it, and report that it had failed just before. Return its state and the code of its reason."""
    driver.apply(run_now("a"))
    driver.apply(STOPS[cause])
    assert driver.table("stops")
    usual = {"now_ms": NOW_MS + SECOND, "started_ms": NOW_MS, "finished_ms": NOW_MS + SECOND - 1, "retry_at_ms": NOW_MS}
    usual |= {"run_id": manual("a"), "token": 1, "outcome": AttemptOutcome.FAILED}
    assert driver.apply(kind(**usual | fields)).reply.code == "ok"
    invariants.check(driver)
    return ending(driver)


def ending(driver: Driver) -> tuple[str, str]:
    run = driver.run(manual("a"))
    assert (run.stop is None or run.state not in FINAL_STATES) and not driver.table("stops")
    return run.state.value, (run.reason or "").partition(":")[0]


REPLACED, FAILED = ("cancelled", "replaced"), ("dead", "failed")


@pytest.mark.parametrize(
    ("cause", "retries", "report", "expected"),
    [
        ("replace", 0, {}, FAILED),
        ("replace", 0, {"outcome": AttemptOutcome.TIMED_OUT}, ("dead", "timed_out")),
        ("replace", 0, {"outcome": AttemptOutcome.CANCELLED}, REPLACED),
        ("replace", 0, {"finished_ms": NOW_MS + SECOND}, REPLACED),
        ("replace", 1, {}, REPLACED),
        ("replace", 1, {"kind": c.FinishFailed, "answer": "no_retry_header"}, ("dead", "not_retryable")),
        ("replace", 0, {"kind": c.FinishFailed, "answer": "outage"}, FAILED),
        ("replace", 1, {"retry_at_ms": NOW_MS + SECOND}, ("dead", "run_timeout")),
        ("timeout", 0, {}, FAILED),
        ("timeout", 1, {}, ("dead", "run_timeout")),
        ("cancel", 0, {}, ("cancelled", "cancelled")),
    ],
)
def test_a_last_failure_that_is_only_reported_late_counts(
    owned: Driver, cause: str, retries: int, report: dict[str, Any], expected: tuple[str, str]
) -> None:
    notify = Notify(url="http://alerts.test/", on=("dead",))
    owned.put("A", overlap_policy="replace", run_timeout_s=1, max_retries=retries, notify=notify)
    assert report_after_stop(owned, cause, **report) == expected
    owned.apply(c.RenewSession(now_ms=NOW_MS + 3 * SECOND, node="n1", incarnation=1, renewal=1))
    events = [decode_notification(row).event for row in owned.table("outbox").values()]
    assert events == ["dead"] * (expected[0] == "dead")
    assert not owned.table("parked")


@pytest.mark.parametrize(
    ("delivery", "nodes", "report", "expected"),
    [
        ("at_least_once", 1, {"kind": c.FinishFailed, "answer": "rate_limit"}, REPLACED),
        ("at_most_once", 1, {"kind": c.FinishFailed, "answer": "rate_limit"}, FAILED),
        ("at_most_once", 1, {"kind": c.FinishUnsent}, REPLACED),
        ("at_most_once", 2, {"kind": c.FinishUnsent}, REPLACED),
        ("at_least_once", 2, {"kind": c.FinishUnsent}, REPLACED),
        ("at_least_once", 1, {"kind": c.FinishUnsent}, REPLACED),
    ],
)
def test_a_failure_that_would_have_used_no_retry_is_not_the_last(
    owned: Driver, delivery: str, nodes: int, report: dict[str, Any], expected: tuple[str, str]
) -> None:
    owned.put("A", overlap_policy="replace", max_retries=0, delivery=delivery, target=HttpTarget(url="http://api.test"))
    if nodes == 2:
        owned.open("n2")
    assert report_after_stop(owned, "replace", **report) == expected


@pytest.mark.each_value_once
@pytest.mark.parametrize("report", [{}, {"kind": c.FinishUnsent}, {"kind": c.FinishFailed, "answer": "rate_limit"}])
@pytest.mark.parametrize("cause", ["replace", "timeout"])
def test_a_stopped_run_does_not_end_before_its_stop(owned: Driver, cause: str, report: dict[str, Any]) -> None:
    owned.put("A", overlap_policy="replace", run_timeout_s=1, target=HttpTarget(url="http://api.test"))
    report_after_stop(owned, cause, **report)
    run = owned.run(manual("a"))
    assert (run.attempts[-1].finished_ms, run.finished_ms) == (NOW_MS + SECOND - 1, NOW_MS + SECOND)


def test_an_outage_answer_is_not_the_last_while_outage_retries_remain(owned: Driver) -> None:
    owned.put("A", overlap_policy="replace", max_retries=0, outage_retries=1)
    assert report_after_stop(owned, "replace", c.FinishFailed, answer="outage") == REPLACED


def test_a_replaced_run_that_had_timed_out_is_dead_once_its_lock_is_free(owned: Driver) -> None:
    owned.put("A", overlap_policy="replace", max_retries=0)
    report = {"outcome": AttemptOutcome.TIMED_OUT, "is_unconfirmed": True}
    assert report_after_stop(owned, "replace", c.FinishFailed, **report) == ("running", "")
    (timeline := Timeline(owned)).wait(62)
    timeline.send(c.Release, run_id=manual("a"), token=1)
    assert ending(owned) == ("dead", "timed_out")


@pytest.mark.parametrize("policy", ["replace", "skip", "queue_one"])
def test_ticks_that_were_claimed_ahead_of_a_new_limit_wait_for_their_time(owned: Driver, policy: str) -> None:
    ticks = [NOW_MS + 2000, NOW_MS + 3000]
    owned.put("A", first_due_ms=ticks[0])
    owned.apply(fire(tick(ticks[0], ticks[1]), tick(ticks[1], None)))
    owned.put("A", version=2, overlap_policy=policy, first_due_ms=None)
    owned.apply(run_now("a"))
    run_ids = [run_id_of("A", due_ms) for due_ms in ticks]
    owned.apply(*(c.Withdraw(now_ms=NOW_MS, run_id=run_id, token=1, reason="superseded") for run_id in run_ids))
    assert [owned.run(run_id).state for run_id in (manual("a"), *run_ids)] == ["claimed", "scheduled", "scheduled"]
    invariants.check(owned)


@pytest.mark.parametrize("waits_after", ["redrive", "edit"])
def test_a_waiting_run_that_has_run_before_is_replaced_and_not_skipped(owned: Driver, waits_after: str) -> None:
    owned.put("A", overlap_policy="replace" if waits_after == "redrive" else "allow", max_retries=0)
    owned.apply(run_now("a"))
    owned.apply(finish(manual("a"), outcome=AttemptOutcome.FAILED))
    owned.apply(run_now("b"))
    owned.apply(c.Redrive(now_ms=NOW_MS, run_id=manual("a")))
    if waits_after == "edit":
        owned.put("A", version=2, overlap_policy="replace")
        owned.apply(c.Withdraw(now_ms=NOW_MS, run_id=manual("a"), token=2, reason="superseded"))
    assert states(owned, manual("a")) == [("queued", True)]
    owned.apply(run_now("c"))
    run = owned.run(manual("a"))
    assert (run.state, run.reason, run.attempt) == (RunState.CANCELLED, f"replaced: {manual('c')}", 1)
    invariants.check(owned)


def test_a_cancel_overrides_a_replacement(owned: Driver) -> None:
    owned.put("A", overlap_policy="replace")
    owned.apply(run_now("a"))
    owned.apply(run_now("b"))
    owned.apply(c.CancelRun(now_ms=NOW_MS, run_id=manual("a"), reason="mine"))
    owned.apply(run_now("c"))
    owned.apply(finish(manual("a")))
    assert owned.run(manual("a")).reason == "cancelled: mine"


def test_catch_up_runs_execute_in_order_before_newer_ticks(owned: Driver) -> None:
    owned.put("A", overlap_policy="skip", first_due_ms=NOW_MS)
    dues = [NOW_MS + number * SECOND for number in range(4)]
    runs = tuple(c.FireRun(due_ms=due_ms, release_ms=due_ms, catch_up=number < 3) for number, due_ms in enumerate(dues))
    owned.apply(fire(tick(dues[0], dues[3] + SECOND, runs=runs)))
    ids = [run_id_of("A", due_ms) for due_ms in dues]
    for run_id in (ids[0], ids[2], ids[1], ids[2], ids[3]):  # The Release that overtakes another is sent again.
        owned.apply(c.Release(now_ms=dues[3], run_id=run_id, token=0))
    assert states(owned, *ids) == [("claimed", False), ("queued", True), ("queued", True), ("queued", True)]
    for number, run_id in enumerate(ids):
        assert states(owned, *ids[number:])[0] == ("claimed", False)
        assert all(state == ("queued", True) for state in states(owned, *ids[number + 1 :]))
        owned.apply(finish(run_id))


def test_a_manual_run_with_allow_does_not_wait_for_catch_up(owned: Driver) -> None:
    owned.put("A", overlap_policy="skip", first_due_ms=NOW_MS)
    runs = (c.FireRun(due_ms=NOW_MS, release_ms=NOW_MS, catch_up=True),)
    owned.apply(fire(tick(NOW_MS, NOW_MS + SECOND, runs=runs)))
    owned.apply(c.Release(now_ms=NOW_MS, run_id=run_id_of("A", NOW_MS), token=0))
    owned.apply(run_now("a", overlap_policy="allow"))
    owned.apply(run_now("b"))
    assert states(owned, manual("a"), manual("b")) == [("claimed", False), ("queued", True)]


def test_newer_ticks_wait_for_a_catch_up_run_parked_behind_another_run(owned: Driver) -> None:
    """Found by simulator seed 60156."""
    owned.put("A", misfire_policy="catch_up", first_due_ms=NOW_MS + SECOND)
    owned.apply(run_now("x"))
    owned.apply(run_now("y", overlap_policy="queue_all"))
    runs = tuple(
        c.FireRun(due_ms=due_ms, release_ms=due_ms, catch_up=missed)
        for due_ms, missed in ((NOW_MS + SECOND, True), (NOW_MS + 2 * SECOND, False))
    )
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 3 * SECOND, runs=runs)))
    missed, newer = (run_id_of("A", run.due_ms) for run in runs)
    for run_id in (missed, newer):
        owned.apply(c.Release(now_ms=NOW_MS + 2 * SECOND, run_id=run_id, token=0))
    assert states(owned, manual("x"), manual("y")) == [("claimed", False), ("queued", True)]
    assert states(owned, missed, newer) == [("queued", True), ("queued", True)]
    for run_id in (manual("x"), manual("y"), missed):
        assert states(owned, newer) == [("queued", True)]
        owned.apply(finish(run_id))
    assert states(owned, newer) == [("claimed", False)]


def test_cancelling_a_parked_catch_up_run_promotes_the_next_one(driver: Driver) -> None:
    driver.open("n1")
    driver.own_all()
    driver.put("A", overlap_policy="queue_all", max_concurrent=2, first_due_ms=NOW_MS)
    missed, runs = run_id_of("A", NOW_MS), (c.FireRun(due_ms=NOW_MS, release_ms=NOW_MS, catch_up=True),)
    driver.apply(run_now("x"), fire(tick(NOW_MS, NOW_MS + SECOND, runs=runs)))
    driver.apply(c.Release(now_ms=NOW_MS, run_id=missed, token=0), run_now("y"))
    assert states(driver, missed, manual("y")) == [("queued", True), ("queued", True)]
    driver.apply(c.CancelRun(now_ms=NOW_MS, run_id=missed))
    assert states(driver, manual("y")) == [("claimed", False)]


def test_parked_runs_per_job_are_limited(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.runs.overlap_policy.PARKED_MAX", 2)
    owned.put("A", overlap_policy="queue_all")
    for nonce in "abcd":
        owned.apply(run_now(nonce))
    assert owned.run(manual("d")).reason == f"overlap: {manual('a')}"


def test_a_raised_limit_promotes_parked_runs(owned: Driver) -> None:
    owned.put("A", max_concurrent=1, max_retries=1)
    owned.apply(run_now("a"))
    owned.apply(run_now("b"))
    assert states(owned, manual("b")) == [("queued", True)]
    owned.apply(finish(manual("a"), AttemptOutcome.FAILED))
    owned.put("A", max_concurrent=2, version=2)
    assert owned.table("parked") == {}


def active_runs(state: State, job_id: str) -> list[Run]:
    """Return the job's released, unparked and unfinished runs."""
    idle = (*FINAL_STATES, RunState.SCHEDULED)
    return [run for run in state.runs.values() if run.job_id == job_id and run.state not in idle and not run.parked]


def limits_hold(state: State, before: dict[str, int]) -> None:
    """Check that no job exceeds its limit, unless it did so before the limit was lowered."""
    for job_id, job in state.jobs.items():
        active = active_runs(state, job_id)
        limited = [run for run in active if (run.overlap_policy or job.overlap_policy) != "allow"]
        if job.max_concurrent is not None:
            assert len(active) <= max(job.max_concurrent, before.get(job_id, 0))
        elif concurrency_limit(job, job.overlap_policy) is not None:
            assert len(limited) <= max(1, before.get(job_id, 0))


@pytest.mark.slow
@SLOW
@given(PROPOSALS)
def test_concurrency_limits_hold_in_random_histories(history: list[list[int]]) -> None:
    with scratch_driver() as driver:
        before: dict[str, int] = {}
        for sent, node, _ in proposals(driver, history):
            driver.apply(*sent, node=node)
            state = State(driver)
            limits_hold(state, before)
            before = {job_id: len(active_runs(state, job_id)) for job_id in state.jobs}
