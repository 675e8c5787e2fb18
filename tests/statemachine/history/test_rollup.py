"""The rollup of run results into job statistics."""

import pytest

from statemachine.cluster import sessions
from statemachine.history import rollup
from statemachine.history.rollup import with_rollup_entry
from statemachine.model.records import AttemptOutcome, JobStats, RollupEntry, RunState
from statemachine.protocol import commands as c
from statemachine.store.rollup_queue import entries_in
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick

DUE_MS = NOW_MS + 1000
RUN_ID = f"{DUE_MS:012x}-A"


def renew(driver: Driver, renewal: int) -> None:
    driver.apply(c.RenewSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=renewal))


def finish(run_id: str = RUN_ID, *, started_ms: int = DUE_MS, **fields: AttemptOutcome) -> c.Finish:
    outcome = fields.get("outcome", AttemptOutcome.SUCCEEDED)
    now_ms = started_ms + 1
    return c.Finish(now_ms=now_ms, run_id=run_id, token=1, outcome=outcome, started_ms=started_ms, finished_ms=now_ms)


def queued_entries(driver: Driver) -> list[RollupEntry]:
    return [entry for row in driver.table("ended").items() for entry in entries_in(*row)]


def stats(driver: Driver, job_id: str = "A") -> JobStats:
    with driver.read_view() as view:
        return view.job_stats(job_id)


def test_the_backlog_is_bounded_without_renewals(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rollup, "ROLLUP_BACKLOG_MAX", 2)
    for job_id in "ABCDEF":
        owned.put(job_id)
        owned.apply(fire(tick(DUE_MS, None, job_id=job_id)))
        owned.apply(finish(f"{DUE_MS:012x}-{job_id}"))
    assert [stats(owned, job_id).succeeded for job_id in "ABCDEF"] == [1, 1, 1, 0, 0, 0]
    with owned.read_view() as view:
        assert (view.rollup_backlog(), view.outstanding_runs()) == (3, 0)


def test_a_renewal_rolls_up_a_bounded_batch_oldest_first(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "ROLLUP_MAX", 3)
    for job_id in "CAB":
        owned.put(job_id)
        owned.apply(fire(tick(DUE_MS, None, job_id=job_id)))
        owned.apply(finish(f"{DUE_MS:012x}-{job_id}"))
    owned.put("D")
    owned.apply(fire(tick(DUE_MS, None, job_id="D")), finish(f"{DUE_MS:012x}-D"))
    owned.apply(finish(f"{DUE_MS:012x}-D"))
    renew(owned, 1)
    assert [stats(owned, job_id).succeeded for job_id in "ABCD"] == [1, 1, 1, 0]
    assert len(queued_entries(owned)) == 1
    renew(owned, 2)
    assert stats(owned, "D").succeeded == 1
    assert queued_entries(owned) == []


def test_a_rejected_renewal_rolls_up_nothing(owned: Driver) -> None:
    owned.put()
    owned.apply(fire(tick(DUE_MS)), finish())
    owned.apply(finish())
    owned.apply(c.RenewSession(now_ms=NOW_MS, node="n9", incarnation=1, renewal=1))
    assert stats(owned) == JobStats()


def test_a_late_start_is_recorded_once(owned: Driver) -> None:
    owned.put()
    owned.apply(fire(tick(DUE_MS)))
    owned.apply(c.Start(now_ms=DUE_MS, run_id=RUN_ID, token=1, started_ms=DUE_MS + 5000))
    owned.apply(c.Start(now_ms=DUE_MS, run_id=RUN_ID, token=1, started_ms=DUE_MS + 6000))
    owned.apply(finish(started_ms=DUE_MS + 5000))
    assert [(entry.kind, entry.late_ms) for entry in queued_entries(owned)] == [("started", 5000), ("ended", None)]
    renew(owned, 1)
    assert (stats(owned).succeeded, stats(owned).last_outcome) == (1, RunState.SUCCEEDED)


def test_a_small_start_delay_is_not_recorded_as_a_late_start(owned: Driver) -> None:
    owned.put()
    owned.apply(fire(tick(DUE_MS, DUE_MS + 1000)))
    owned.apply(c.Start(now_ms=DUE_MS, run_id=RUN_ID, token=1, started_ms=DUE_MS + 999))
    owned.apply(fire(tick(DUE_MS + 1000)))
    owned.apply(finish(f"{DUE_MS + 1000:012x}-A", started_ms=DUE_MS + 1999))
    assert [(entry.kind, entry.late_ms) for entry in queued_entries(owned)] == [("start_delay", 999), ("ended", 999)]


def test_a_late_start_is_not_recorded_again_when_the_retry_is_cancelled(owned: Driver) -> None:
    owned.put(max_retries=1)
    owned.apply(fire(tick(DUE_MS)))
    owned.apply(finish(started_ms=DUE_MS + 5000, outcome=AttemptOutcome.FAILED))
    owned.apply(c.CancelRun(now_ms=DUE_MS, run_id=RUN_ID))
    assert [(entry.kind, entry.late_ms) for entry in queued_entries(owned)] == [("retried", 5000), ("ended", None)]


def test_statistics_start_empty_and_a_cancellation_is_not_a_failure(driver: Driver) -> None:
    assert stats(driver) == JobStats()
    cancelled = RollupEntry(run_id=RUN_ID, kind="ended", state=RunState.CANCELLED, at_ms=1)
    after = with_rollup_entry(with_rollup_entry(JobStats(), cancelled), cancelled)
    assert (after.cancelled, after.last_outcome, after.consecutive_failures) == (2, RunState.CANCELLED, 0)
