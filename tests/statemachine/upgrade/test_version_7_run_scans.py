"""At version 7, a change looks only at its job's newest runs, as release 0.7.0 does."""

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from statemachine.model.groups import GroupSpec
from statemachine.model.records import AttemptOutcome
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.upgrade.version_7 import run_scans
from tests.support.statemachine.driver import NOW_MS, Driver, scratch_driver
from tests.support.statemachine.runs import finish, manual, run_now

DELETE = c.DeleteJob(now_ms=NOW_MS, job_id="A")


@pytest.fixture
def old(monkeypatch) -> Iterator[Driver]:
    for name, value in {"SCAN_MAX": 4, "SCAN_MIN": 2, "REDEFINED_ROWS_MAX": 2, "FEW_RUNS": 6}.items():
        monkeypatch.setattr(run_scans, name, value)
    with scratch_driver(7) as driver:
        driver.open(slots=100)
        yield driver
        assert not (driver.table("walks") or driver.table("run_marks"))


def start(driver, job_id="A", count=6, **fields):
    driver.put(job_id, first_due_ms=None, **fields)
    driver.apply(*(run_now(job_id, str(number)) for number in range(count)))
    return [manual(job_id, str(number)) for number in range(count)]


def back_off(driver, run_ids):
    driver.apply(*(replace(finish(run_id, AttemptOutcome.FAILED), retry_at_ms=NOW_MS + 9000) for run_id in run_ids))


@pytest.mark.parametrize(("budget", "counted"), [(1000, 4), (0, 2)])
def test_a_new_limit_and_group_count_the_newest_runs(old, monkeypatch, budget, counted):
    monkeypatch.setattr(run_scans, "HISTORY_READS_MAX", budget)
    old.apply(c.PutGroup(now_ms=NOW_MS, team="t", name="g", spec=GroupSpec()))
    *run_ids, last = start(old)
    old.apply(finish(last))
    old.put("A", version=2, group="g", overlap_policy="skip")
    assert [run_id for run_id in run_ids if old.run(run_id).turn] == run_ids[1 - counted :]
    assert [run_id for run_id in run_ids if old.run(run_id).exclusive] == run_ids[1 - counted :]


@pytest.mark.parametrize("change", ["target", "delete", "delete in quarantine"])
def test_a_change_ends_the_newest_backoffs(old, change):
    back_off(old, run_ids := start(old))
    if change == "target":
        old.put("A", version=2, target=HttpTarget(url="http://corrected/"))
    else:
        old.apply(*[c.ReportStall(now_ms=NOW_MS, run_id="A", reason="stalled")] * (change != "delete"), DELETE)
    left = [run_id for run_id in run_ids if old.run(run_id).state == "retrying"]
    assert left == (run_ids if change == "delete in quarantine" else run_ids[:2])


def test_a_delete_skips_queued_runs_past_an_archived_one_and_within_a_budget(old, monkeypatch):
    monkeypatch.setattr(run_scans, "DISPATCH_MAX", 4)
    run_ids = start(old, run_on={"zone": "typo"})
    old.apply(c.CancelRun(now_ms=NOW_MS, run_id=run_ids[-1]))
    with old.machine.begin(write=True) as transaction:
        transaction.delete(run_ids[-1].encode(), db=transaction.tables.runs)
    assert len(old.apply(DELETE).changes) == 2


def test_completion_checks_the_newest_runs_within_a_budget(old, monkeypatch):
    monkeypatch.setattr(run_scans, "HISTORY_READS_MAX", 4)
    for job_id in "AB":
        old.apply(*map(finish, start(old, job_id, after_completion="delete")[1:]))
    old.renew(renewal=1)
    assert list(old.table("jobs")) == [b"B"]
    old.renew(renewal=2)
    assert not old.table("jobs")


def test_completion_passes_over_a_redriven_run_that_was_archived(old):
    [run_id] = start(old, count=1, max_retries=0, after_completion="delete")
    old.apply(finish(run_id, AttemptOutcome.FAILED), c.Redrive(now_ms=NOW_MS, run_id=run_id))
    old.apply(finish(run_id, token=2))
    with old.machine.begin(write=True) as transaction:
        transaction.delete(run_id.encode(), db=transaction.tables.runs)
    old.renew(renewal=1)
    assert not old.table("jobs")
