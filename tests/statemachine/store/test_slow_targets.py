"""Detection of slow targets, and the limit on their share of slots."""

from typing import Any

import pytest
from msgspec import structs

from statemachine.model.records import AttemptOutcome
from statemachine.model.targets import CommandTarget, ContainerTarget, HttpTarget, NoopTarget
from statemachine.protocol.commands import DeleteJob, Finish, RenewSession
from tests.support.statemachine.driver import NOW_MS, Driver, Outcome
from tests.support.statemachine.runs import claims, manual, run_now

SLOW_URL = "http://slow.example/hook"


@pytest.mark.parametrize(
    ("target", "name"),
    [
        (HttpTarget(url="https://user:secret@A.example:8443/x?y"), "host a.example:8443"),
        (HttpTarget(url="http://[bad/"), "host [bad"),
        (ContainerTarget(image="busybox:1"), "image busybox:1"),
        (CommandTarget(argv=("/bin/report", "-v")), "program /bin/report"),
        (NoopTarget(), None),
    ],
)
def test_targets_are_named_by_host_image_or_program(target: Any, name: str | None) -> None:
    assert target.destination() == name


def set_up(driver: Driver, slots: int = 8) -> Driver:
    driver.open("n1", slots=slots, ahead=0)
    driver.put("A", target=HttpTarget(url=SLOW_URL), max_retries=0)
    driver.put("B", target=HttpTarget(url="http://good.example/"), team="u")
    return driver


def ran(driver: Driver, nonce: str, outcome: AttemptOutcome, took_s: float = 1.0, job_id: str = "A") -> Outcome:
    """Create a run and finish it."""
    driver.apply(run_now(job_id, nonce))
    return driver.apply(ended(nonce, outcome, took_s, job_id))


def ended(nonce: str, outcome: AttemptOutcome, took_s: float = 1.0, job_id: str = "A") -> Finish:
    return Finish(
        now_ms=NOW_MS,
        run_id=manual(job_id, nonce),
        token=1,
        outcome=outcome,
        started_ms=NOW_MS - round(took_s * 1000),
        finished_ms=NOW_MS,
        retry_at_ms=NOW_MS,
    )


def make_slow(driver: Driver) -> None:
    for number in range(3):
        ran(driver, f"t{number}", AttemptOutcome.TIMED_OUT)


def test_a_slow_target_gets_a_quarter_of_the_slots(driver: Driver) -> None:
    set_up(driver)
    make_slow(driver)
    outcome = driver.apply(*(run_now("A", f"a{number}") for number in range(9)))
    assert len(claims(outcome)) == 2
    with driver.read_view() as view:
        assert view.slow_targets() == ["host slow.example"]
    outcome = driver.apply(*(run_now("B", f"b{number}") for number in range(9)))
    assert len(claims(outcome)) == 4
    outcome = driver.apply(ended("a0", AttemptOutcome.TIMED_OUT))
    assert [driver.run(run_id).job_id for _, run_id in claims(outcome)] == ["A"]


def test_waiting_runs_are_throttled_once_their_target_becomes_slow(driver: Driver) -> None:
    set_up(driver)
    driver.apply(*(run_now("A", f"a{number:02}") for number in range(20)))
    for number in range(3):
        driver.apply(ended(f"a{number:02}", AttemptOutcome.TIMED_OUT))
    with driver.read_view() as view:
        [session] = view.sessions()
    assert session.held_due == 6
    driver.apply(*(ended(f"a{number:02}", AttemptOutcome.TIMED_OUT) for number in range(3, 8)))
    driver.apply(run_now("B", "x"))
    assert driver.run(manual("B", "x")).node == "n1"
    with driver.read_view() as view:
        [session] = view.sessions()
    assert session.held_due == 2 + 1


def test_the_slow_targets_of_a_team_share_one_quarter(driver: Driver) -> None:
    driver.open("n1", slots=8, ahead=0)
    names = ("A", "B", "C", "D")
    for job_id in names:
        driver.put(job_id, target=HttpTarget(url=f"http://{job_id}.example/"), max_retries=0)
        for number in range(3):
            ran(driver, f"t{number}", AttemptOutcome.TIMED_OUT, job_id=job_id)
    outcome = driver.apply(*(run_now(job_id, nonce) for job_id in names for nonce in "xyz"))
    assert len(claims(outcome)) == 2


def test_a_slow_target_recovers_after_timely_successes(driver: Driver) -> None:
    """Its waiting runs leave the slow lane."""
    set_up(driver)
    make_slow(driver)
    driver.apply(*(run_now("A", f"a{number}") for number in range(9)))
    outcome = driver.apply(ended("a0", AttemptOutcome.SUCCEEDED), ended("a1", AttemptOutcome.SUCCEEDED))
    assert len(claims(outcome)) == 2
    outcome = driver.apply(ended("a2", AttemptOutcome.SUCCEEDED), ended("a3", AttemptOutcome.SUCCEEDED))
    assert len(claims(outcome)) == 5
    for nonce in ("a4", "a5"):
        driver.apply(ended(nonce, AttemptOutcome.SUCCEEDED))
    assert driver.table("targets") == {}


@pytest.mark.parametrize(
    ("took_s", "outcome", "is_slow"),
    [
        (55.0, AttemptOutcome.SUCCEEDED, True),
        (55.0, AttemptOutcome.FAILED, True),
        (53.0, AttemptOutcome.SUCCEEDED, False),
        (0.1, AttemptOutcome.FAILED, False),
    ],
)
def test_attempts_that_nearly_timed_out_count_half(
    driver: Driver, took_s: float, outcome: AttemptOutcome, is_slow: bool
) -> None:
    """Fast failures and long attempts well within the timeout (60 s here) do not count."""
    set_up(driver)
    names = [f"t{number}" for number in range(6)]
    driver.apply(*(run_now("A", name) for name in names))
    ended_ms = NOW_MS + round(took_s * 1000)
    driver.apply(RenewSession(now_ms=ended_ms, node="n1", incarnation=1, renewal=1))
    for name in names:
        driver.apply(structs.replace(ended(name, outcome, 0.0), now_ms=ended_ms, finished_ms=ended_ms))
    more = [structs.replace(run_now("A", f"a{number}"), now_ms=ended_ms) for number in range(8)]
    outcome_of_more = driver.apply(*more)
    assert len(claims(outcome_of_more)) == (2 if is_slow else 6)


def test_a_healthy_target_has_no_score(driver: Driver) -> None:
    set_up(driver)
    ran(driver, "a", AttemptOutcome.SUCCEEDED)
    assert driver.table("targets") == {}
    ran(driver, "b", AttemptOutcome.TIMED_OUT)
    ran(driver, "b", AttemptOutcome.SUCCEEDED, job_id="B")
    assert len(driver.table("targets")) == 1
    driver.put("N", target=NoopTarget())
    ran(driver, "n", AttemptOutcome.TIMED_OUT, job_id="N")
    assert len(driver.table("targets")) == 1


def test_a_slow_target_gets_at_least_one_slot(driver: Driver) -> None:
    set_up(driver, slots=1)
    make_slow(driver)
    assert len(claims(driver.apply(run_now("A", "a")))) == 1
    assert len(claims(driver.apply(run_now("A", "b")))) == 0
    assert len(claims(driver.apply(ended("a", AttemptOutcome.TIMED_OUT)))) == 1


def test_the_target_of_a_deleted_job_is_not_scored(driver: Driver) -> None:
    set_up(driver)
    driver.apply(run_now("A", "a"))
    driver.apply(DeleteJob(now_ms=NOW_MS, job_id="A"))
    driver.apply(ended("a", AttemptOutcome.TIMED_OUT))
    assert driver.table("targets") == {}
