"""Notifications about runs that are late while they wait."""

from typing import Any

import pytest
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.history import lateness
from statemachine.model.job_spec import Notify
from statemachine.model.limits import ALONE_RENEWALS, MEMBER_RENEWALS_FACTOR
from statemachine.model.records import AttemptOutcome, Notification, RunState, Team
from statemachine.protocol import commands as c
from statemachine.store.tables import LATE_KEY
from tests.support.statemachine.driver import NOW_MS, Driver, fire, open_session, tick
from tests.support.statemachine.workers import open_worker, worker_token

NOTIFY = Notify(on=("late",), url="http://u", late_s=60)
MINUTE_LATER_MS = NOW_MS + 60_000


@pytest.fixture
def full(driver: Driver) -> Driver:
    """A state machine whose only session has no capacity."""
    driver.open(slots=0, ahead=0)
    driver.own_all()
    return driver


def waiting(driver: Driver, job_id: str = "A", **fields: Any) -> str:
    """Create a job with a run that has been waiting since NOW_MS."""
    driver.put(job_id, first_due_ms=NOW_MS, **({"notify": NOTIFY} | fields))
    driver.apply(fire(tick(NOW_MS, job_id=job_id)))
    return f"{NOW_MS:012x}-{job_id}"


def renew(driver: Driver, renewal: int, now_ms: int = MINUTE_LATER_MS) -> None:
    driver.renew(renewal=renewal, now_ms=now_ms)
    invariants.check(driver)


def notifications(driver: Driver) -> list[Notification]:
    with driver.read_view() as view:
        return list(view.notifications_until(2**47 - 1))


def test_a_late_run_is_reported_once_while_it_waits(full: Driver) -> None:
    run_id = waiting(full)
    renew(full, 1, MINUTE_LATER_MS - 1)
    renew(full, 2, MINUTE_LATER_MS - 1)
    assert notifications(full) == []
    renew(full, 3)
    renew(full, 4)
    [late] = notifications(full)
    assert (late.event, late.run_id, late.late_ms, late.reason) == ("late", run_id, 60_000, "waiting")
    full.open_more("n2", slots=1, now_ms=MINUTE_LATER_MS)
    assert full.run(run_id).state is RunState.CLAIMED
    fields = {"token": 1, "outcome": AttemptOutcome.SUCCEEDED, "finished_ms": MINUTE_LATER_MS + 5}
    full.apply(c.Finish(now_ms=MINUTE_LATER_MS, run_id=run_id, started_ms=MINUTE_LATER_MS, **fields))
    for renewal in range(5, 8):
        renew(full, renewal)
    assert len(notifications(full)) == 1


def test_unsubscribed_deleted_and_paused_runs_are_not_reported(full: Driver) -> None:
    waiting(full, "A", notify=Notify(on=("dead",), url="http://u", late_s=0))
    waiting(full, "B", notify=None)
    waiting(full, "C")
    full.apply(c.DeleteJob(now_ms=NOW_MS, job_id="C"))
    waiting(full, "D")
    full.apply(c.PauseJob(now_ms=NOW_MS, job_id="D"))
    for renewal in range(1, 4):
        renew(full, renewal)
    assert notifications(full) == []


def test_team_settings_apply_if_the_job_has_none(full: Driver) -> None:
    full.apply(c.PutTeam(now_ms=NOW_MS, team=Team(team="t", notify=NOTIFY)))
    run_id = waiting(full, notify=None)
    renew(full, 1)
    renew(full, 2)
    assert [notification.run_id for notification in notifications(full)] == [run_id]


@pytest.mark.parametrize("started", [True, False])
def test_a_waiting_redelivery_is_late_only_if_it_never_started(full: Driver, started: bool) -> None:
    run_id = waiting(full)
    full.open("n2", slots=1)
    if started:
        full.apply(c.Start(now_ms=NOW_MS, run_id=run_id, token=1, started_ms=NOW_MS))
    full.apply(c.ExpireSession(now_ms=NOW_MS, node="n2", incarnation=1, renewal=0))
    assert (full.run(run_id).state, full.run(run_id).attempt) == (RunState.QUEUED, 2)
    for renewal in range(1, ALONE_RENEWALS * MEMBER_RENEWALS_FACTOR + 2):  # until the sole node may move the clock
        renew(full, renewal)
    assert [notification.event for notification in notifications(full)] == ([] if started else ["late"])


@pytest.mark.parametrize("started", [False, True])
def test_a_lost_claim_restarts_the_wait_only_if_the_run_started(full: Driver, started: bool) -> None:
    run_id, lost_ms = waiting(full, notify=replace(NOTIFY, late_s=4)), NOW_MS + 3_000
    full.open("n2", slots=1)
    if started:
        full.apply(c.Start(now_ms=NOW_MS, run_id=run_id, token=1, started_ms=NOW_MS))
    full.apply(c.ExpireSession(now_ms=lost_ms, node="n2", incarnation=1, renewal=0))
    renew(full, 1, lost_ms + 2_000)
    assert bool(full.table("late_jobs")) != started


def test_the_scan_is_bounded_and_resumes_at_the_next_renewal(full: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lateness, "LATE_ROWS_MAX", 2)
    run_ids = [waiting(full, job_id) for job_id in "ABCDE"]
    noted = []
    for renewal in range(1, 4):
        renew(full, renewal)
        noted.append([full.run(run_id).late_noted for run_id in run_ids].count(True))
    assert noted == [2, 4, 5]
    assert LATE_KEY not in full.table("meta"), "the next scan starts at the first row"


def test_the_scan_skips_a_lane_whose_oldest_run_is_not_late(full: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lateness, "LATE_ROWS_MAX", 3)
    for job_id in "ABCD":
        full.put(job_id, first_due_ms=MINUTE_LATER_MS, notify=NOTIFY)
        full.apply(fire(tick(MINUTE_LATER_MS, job_id=job_id)))
    late = waiting(full, "Z", team="z")
    renew(full, 1)
    assert full.run(late).late_noted


def test_a_retry_that_no_node_can_run_follows_a_change_of_run_on(driver: Driver) -> None:
    driver.apply(replace(open_session("n1", 1, slots=9, ahead=9), tags={"host": "old"}))
    driver.own_all()
    run_id = waiting(driver, run_on={"host": "old"})
    times = {"now_ms": NOW_MS, "started_ms": NOW_MS, "finished_ms": NOW_MS, "retry_at_ms": NOW_MS}
    driver.apply(c.Finish(run_id=run_id, token=1, outcome=AttemptOutcome.FAILED, **times))
    driver.apply(replace(open_session("n1", 2, slots=9, ahead=9), tags={"host": "new"}))
    driver.apply(c.Release(now_ms=NOW_MS, run_id=run_id, token=1))
    driver.apply(worker_token(team="other"), open_worker("other/w1", tags={"host": "old"}))
    driver.put("A", version=2, run_on={"host": "new"}, priority=9)
    driver.apply(c.RenewSession(now_ms=NOW_MS + 2000, node="n1", incarnation=2, renewal=1))
    invariants.check(driver)
    assert (driver.run(run_id).state, driver.run(run_id).job_version) == (RunState.CLAIMED, 2)


@pytest.mark.parametrize("fields", [{}, {"notify": replace(NOTIFY, late_s=300)}, {"notify": replace(NOTIFY, late_s=5)}])
def test_a_run_whose_machine_is_gone_is_reported_once(full: Driver, fields: dict[str, Any]) -> None:
    run_id, next_ms = f"{NOW_MS:012x}-A", NOW_MS + 70_000
    full.put("A", first_due_ms=NOW_MS, run_on={"host": "gone"}, **{"notify": NOTIFY} | fields)
    full.apply(fire(tick(NOW_MS, next_ms), tick(next_ms)))
    for renewal in range(1, 11):
        renew(full, renewal, NOW_MS + renewal * 7000)
    renew(full, 11, next_ms)
    assert full.run(run_id).state is RunState.SKIPPED
    assert [(one.event, one.run_id) for one in notifications(full)] == [("late", run_id)]
    with full.read_view() as view:
        assert not view.has_parked_runs("A")
