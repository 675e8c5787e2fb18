"""Lost nodes: redelivery, the loss limit, committed starts, and their interaction with changes and deadlines."""

from typing import Any

import pytest

from chaos.fuzz import invariants
from statemachine.model.limits import LOSSES_MAX
from statemachine.model.records import AttemptOutcome, Run
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, put_job, tick

RUN_ID = run_id_of("A", NOW_MS)
LATER_MS = NOW_MS + 3000
PAUSE = c.PauseJob(now_ms=NOW_MS, job_id="A")
RESUME = c.ResumeJob(now_ms=NOW_MS, job_id="A", expected_version=2, first_due_ms=None)
DELETE = c.DeleteJob(now_ms=NOW_MS, job_id="A")
CANCEL = c.CancelRun(now_ms=NOW_MS, run_id=RUN_ID)


def claim(driver: Driver, **fields: Any) -> None:
    driver.put(first_due_ms=NOW_MS, **({"max_retries": 0} | fields))
    driver.apply(fire(tick(NOW_MS)))


def start(driver: Driver, *, intent: bool = False) -> str:
    command = c.Start(now_ms=NOW_MS, run_id=RUN_ID, token=driver.run(RUN_ID).token, started_ms=NOW_MS, intent=intent)
    return str(driver.apply(command).reply.code)


def fail(driver: Driver, token: int) -> str:
    times = {"now_ms": NOW_MS, "started_ms": NOW_MS, "finished_ms": NOW_MS}
    return str(driver.apply(c.Finish(run_id=RUN_ID, token=token, outcome=AttemptOutcome.FAILED, **times)).reply.code)


def lose(driver: Driver, *meanwhile: c.Command, draining: bool = False, now_ms: int = NOW_MS) -> Run:
    """End the holder's session, apply `meanwhile` while the run waits, then open a new session."""
    incarnation = driver.run(RUN_ID).session
    assert incarnation is not None
    session: dict[str, Any] = {"now_ms": now_ms, "node": "n1", "incarnation": incarnation, "renewal": 1}
    outcome = driver.apply(c.RenewSession(**session, draining=draining), c.ExpireSession(**session), *meanwhile)
    assert {reply.code for reply in outcome.replies} == {"ok"}
    driver.open(incarnation=incarnation + 1, now_ms=now_ms)
    invariants.check(driver)
    return driver.run(RUN_ID)


def test_a_run_dies_at_the_loss_limit_and_a_redrive_resets_it(owned: Driver) -> None:
    claim(owned)
    for number in range(1, LOSSES_MAX + 1):
        assert start(owned, intent=True) == "ok"
        assert owned.run(RUN_ID).token == number
        run = lose(owned)
    assert (run.state, run.reason, run.retries) == ("dead", "lost", 0)
    assert [attempt.attempt for attempt in run.attempts] == list(range(1, LOSSES_MAX + 1))
    owned.apply(c.Redrive(now_ms=NOW_MS, run_id=RUN_ID))
    assert lose(owned).state == "claimed"


def test_redeliveries_that_never_started_do_not_count(owned: Driver) -> None:
    claim(owned)
    for _ in range(2 * LOSSES_MAX):
        run = lose(owned)
    assert (run.state, run.losses, len(run.attempts)) == ("claimed", 2, 2)


@pytest.mark.parametrize("has_started", [False, True])
def test_only_a_run_that_is_known_to_have_started_commits_its_first_redelivery(owned: Driver, has_started) -> None:
    claim(owned)
    if has_started:
        start(owned)
    assert lose(owned).commit_start == has_started


def test_graceful_shutdowns_do_not_count(owned: Driver) -> None:
    claim(owned)
    for _ in range(2 * LOSSES_MAX):
        start(owned)
        run = lose(owned, draining=True)
    assert (run.state, run.losses) == ("claimed", 0)
    assert {(attempt.node, str(attempt.detail).partition(":")[0]) for attempt in run.attempts} == {
        ("n1", "node_shutdown")
    }


def test_at_most_once_is_redelivered_until_its_start_is_committed(owned: Driver) -> None:
    claim(owned, delivery="at_most_once", max_retries=5)
    run = lose(owned)
    assert (run.state, run.token, run.attempts) == ("claimed", 2, ())
    assert [start(owned, intent=True), start(owned, intent=True)] == ["ok", "ok"]
    run = lose(owned)
    assert (run.state, run.reason) == ("dead", "lost")
    assert start(owned, intent=True) == "fenced"


def test_an_unused_committed_start_can_be_withdrawn(owned: Driver) -> None:
    claim(owned, delivery="at_most_once")
    start(owned, intent=True)
    owned.apply(c.Withdraw(now_ms=NOW_MS, run_id=RUN_ID, token=1))
    assert lose(owned).state == "claimed"


def test_at_most_once_survives_its_node_after_a_202(owned: Driver) -> None:
    claim(owned, delivery="at_most_once")
    start(owned, intent=True)
    report: dict[str, Any] = {"now_ms": NOW_MS, "run_id": RUN_ID, "token": 1}
    owned.apply(c.Detach(**report, started_ms=NOW_MS, left_ms=9000, heartbeat_ms=9000, backoff_ms=0))
    owned.apply(c.ExpireSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=0))
    owned.apply(c.Complete(**report, outcome=AttemptOutcome.SUCCEEDED))
    assert owned.run(RUN_ID).state == "succeeded"


@pytest.mark.parametrize(
    ("command", "code"), [(PAUSE, "stale_version"), (DELETE, "stale_version"), (CANCEL, "illegal_state")]
)
def test_a_start_is_rejected_after_a_change(owned: Driver, command: c.Command, code: str) -> None:
    claim(owned, delivery="at_most_once")
    owned.apply(command)
    assert start(owned, intent=True) == code
    assert lose(owned).attempts == ()


def test_a_start_is_rejected_once_the_session_has_ended(owned: Driver) -> None:
    claim(owned, delivery="at_most_once")
    owned.open(incarnation=2)
    assert start(owned, intent=True) == "unknown_session"


@pytest.mark.parametrize(("delivery", "attempt"), [("at_least_once", 2), ("at_most_once", 1)])
def test_an_update_moves_a_redelivery_to_the_new_definition(owned: Driver, delivery: str, attempt: int) -> None:
    claim(owned, delivery=delivery)
    lose(owned, put_job(version=2), put_job(version=3, max_retries=1))
    owned.apply(c.Release(now_ms=NOW_MS, run_id=RUN_ID, token=1))
    run = owned.run(RUN_ID)
    assert (run.state, run.job_version, run.token, run.attempt) == ("claimed", 3, 2, attempt)
    fail(owned, token=2)
    assert owned.run(RUN_ID).state == "retrying"


def test_a_waiting_tick_runs_after_its_selector_is_corrected(owned: Driver) -> None:
    owned.put(first_due_ms=NOW_MS, run_on={"zone": "typo"})
    owned.apply(fire(tick(NOW_MS)))
    owned.put(version=2, first_due_ms=None)
    owned.apply(c.Release(now_ms=NOW_MS, run_id=RUN_ID, token=0))
    assert (owned.run(RUN_ID).state, owned.run(RUN_ID).job_version) == ("claimed", 2)


def test_an_update_drops_a_later_tick_that_the_new_schedule_lacks(owned: Driver) -> None:
    claim(owned)
    assert lose(owned, put_job(version=2, updated_ms=NOW_MS - 1, expressions=("@daily",))).reason == "superseded"


@pytest.mark.parametrize(("started", "reason"), [(True, None), (False, "deadline")])
def test_the_start_deadline_applies_until_a_start_is_known(owned: Driver, started: bool, reason: str | None) -> None:
    claim(owned, start_deadline_s=1)
    if started:
        start(owned)
    assert lose(owned, now_ms=LATER_MS).reason == reason


@pytest.mark.parametrize(("started", "state"), [(True, "dead"), (False, "claimed")])
def test_a_run_timeout_on_a_dead_node_ends_only_a_started_run(owned: Driver, started: bool, state: str) -> None:
    claim(owned, run_timeout_s=1)
    if started:
        start(owned)
    assert owned.apply(c.Deadline(now_ms=LATER_MS, run_id=RUN_ID, at_ms=NOW_MS + 1000)).reply.code == "ok"
    run = lose(owned, now_ms=LATER_MS)
    assert (run.state, run.stop) == (state, None)


@pytest.mark.parametrize(("timeout_s", "end"), [(3, ("dead", "run_timeout", 1)), (3.001, ("claimed", None, 2))])
def test_a_lost_run_is_not_repeated_after_its_timeout(owned: Driver, timeout_s: float, end: tuple[Any, ...]) -> None:
    claim(owned, run_timeout_s=timeout_s)
    start(owned)
    run = lose(owned, now_ms=LATER_MS)
    assert (run.state, run.reason, run.attempt) == end


@pytest.mark.each_value_once
@pytest.mark.parametrize("max_retries", [0, 2])
@pytest.mark.parametrize(
    ("outcome", "left_ms", "reason"),
    [("timed_out", 0, "run_timeout"), ("timed_out", 1, None), ("failed", 0, "unavailable: no connection")],
)
def test_a_repeat_that_had_no_time_to_connect_does_not_blame_the_destination(
    owned: Driver, max_retries: int, outcome: str, left_ms: int, reason: str | None
) -> None:
    claim(owned, run_timeout_s=3.005, max_retries=max_retries, target=HttpTarget(url="http://h"))
    start(owned)
    token, at_ms = lose(owned, now_ms=LATER_MS).token, LATER_MS + 5 - left_ms
    report: dict[str, Any] = {"now_ms": at_ms, "started_ms": LATER_MS, "finished_ms": at_ms, "detail": "no connection"}
    owned.apply(c.FinishUnsent(run_id=RUN_ID, token=token, outcome=AttemptOutcome(outcome), **report))
    if outcome == "failed":
        owned.apply(c.Deadline(now_ms=at_ms, run_id=RUN_ID, at_ms=at_ms))
    invariants.check(owned)
    assert owned.run(RUN_ID).reason == reason
    assert bool(owned.table("destinations")) == (reason != "run_timeout")


@pytest.mark.parametrize("has_started", [False, True])
def test_an_attempt_with_the_whole_timeout_blames_a_silent_destination(owned: Driver, has_started: bool) -> None:
    claim(owned, run_timeout_s=3, target=HttpTarget(url="http://h"))
    if has_started:
        fail(owned, 1)
        owned.apply(c.Redrive(now_ms=NOW_MS + 1000, run_id=RUN_ID))
    run = owned.run(RUN_ID)
    assert (run.state, run.has_started) == ("claimed", has_started)
    at_ms = NOW_MS + (4000 if has_started else 3000)
    report: dict[str, Any] = {"now_ms": at_ms, "started_ms": at_ms - 3000, "finished_ms": at_ms, "detail": "silent"}
    owned.apply(
        c.FinishUnsent(run_id=RUN_ID, token=run.token, outcome=AttemptOutcome.TIMED_OUT, **report),
        c.Deadline(now_ms=at_ms, run_id=RUN_ID, at_ms=at_ms),
    )
    invariants.check(owned)
    assert owned.run(RUN_ID).reason == "unavailable: silent"
