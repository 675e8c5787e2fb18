"""Listing and redriving dead runs."""

import pytest

from statemachine.model.records import AttemptOutcome, RunKind, RunState
from statemachine.protocol.commands import Deadline, Finish, Redrive, RunNow, Withdraw
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver


def die(driver: Driver, job_id: str, nonce: str, now_ms: int = NOW_MS) -> str:
    run_id = run_id_of(job_id, now_ms, RunKind.MANUAL, nonce)
    driver.apply(RunNow(now_ms=now_ms, job_id=job_id, nonce=nonce))
    times = {"now_ms": now_ms, "started_ms": now_ms, "finished_ms": now_ms}
    driver.apply(Finish(run_id=run_id, token=1, outcome=AttemptOutcome.FAILED, **times))
    assert driver.run(run_id).state is RunState.DEAD
    return run_id


@pytest.fixture
def dead(owned: Driver) -> list[str]:
    """Three dead runs of two teams, oldest first."""
    owned.put("A", max_retries=0)
    owned.put("B", max_retries=0, team="u")
    return [die(owned, job_id, "x", NOW_MS + number) for number, job_id in enumerate("ABA")]


def listed(driver: Driver, team: str | None = None, before_id: str = "f" * 12 + "-0") -> list[str]:
    with driver.read_view() as view:
        return list(view.run_index().finished(RunState.DEAD, team, before_id))


def test_dead_runs_of_all_teams_are_listed_newest_first(owned: Driver, dead: list[str]) -> None:
    assert listed(owned) == dead[::-1]
    assert listed(owned, before_id=dead[1]) == [dead[0]]


def test_dead_runs_are_filtered_by_team(owned: Driver, dead: list[str]) -> None:
    assert listed(owned, "t") == [dead[2], dead[0]]
    assert listed(owned, "u") == [dead[1]]
    assert listed(owned, "x" * 500) == []


def test_a_redrive_reuses_the_number_of_a_first_attempt_that_never_started(driver: Driver) -> None:
    run_id, end_ms = run_id_of("A", NOW_MS, RunKind.MANUAL, "x"), NOW_MS + 1000
    driver.open()
    driver.put("A", max_retries=2, run_timeout_s=1)
    driver.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="x"))
    driver.renew(renewal=1, now_ms=end_ms)
    driver.apply(Deadline(now_ms=end_ms, run_id=run_id, at_ms=end_ms), Withdraw(now_ms=end_ms, run_id=run_id, token=1))
    assert (driver.run(run_id).state, driver.run(run_id).attempts) == (RunState.DEAD, ())
    driver.apply(Redrive(now_ms=end_ms, run_id=run_id))
    assert (driver.run(run_id).attempt, driver.run(run_id).attempts_max) == (1, 3)


def test_a_redrive_is_rejected_if_too_many_runs_are_parked(
    owned: Driver, dead: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("statemachine.runs.scopes.PARKED_MAX", 1)
    owned.put("A", overlap_policy="queue_all", version=2)
    for nonce in "yz":
        owned.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce=nonce))
    assert owned.apply(Redrive(now_ms=NOW_MS, run_id=dead[0])).reply.code == "backlog"
    assert owned.run(dead[0]).state is RunState.DEAD
