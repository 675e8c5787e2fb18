"""ChangeJobs has the effect of its changes, applied one by one."""

import pytest

from chaos.fuzz import invariants
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode_command
from statemachine.store.tables import TABLE_NAMES
from tests.support.planted_bugs import plant_bug
from tests.support.statemachine.driver import NOW_MS, fire, scratch_driver, tick

NOW = {"now_ms": NOW_MS}


def audited(command):
    return c.Audited(**NOW, caller_id="T1", caller="ci", address="", command=encode_command(command))


def outcomes(driver):
    with driver.read_view() as view:
        return [(entry.verb, entry.about, entry.code) for entry in view.audit_entries()][::-1]


@pytest.mark.parametrize("wrap", [audited, lambda command: command])
def test_replies_events_and_state_equal_those_of_single_changes(driver, wrap):
    changes = (
        c.PauseJob(**NOW, job_id="A", reason="why"),
        c.PauseJob(**NOW, job_id="B", expected_version=7),
        c.ResumeJob(**NOW, job_id="C", expected_version=2, first_due_ms=NOW_MS + 1000),
        c.DeleteJob(**NOW, job_id="D"),
        c.PauseJob(**NOW, job_id="unknown"),
        c.PauseJob(**NOW, job_id="E"),
    )
    with scratch_driver() as singly:
        for each in (driver, singly):
            each.open(slots=1, ahead=0)
            each.own_all()
            for job_id in "ABCDE":
                each.put(job_id, first_due_ms=NOW_MS + 1000)
            each.apply(fire(*(tick(NOW_MS + 1000, NOW_MS + 2000, job_id=job_id) for job_id in "AD")))
            each.apply(c.PauseJob(**NOW, job_id="C"), c.ReportStall(**NOW, run_id="E", reason="stalled"))
        together, expected = driver.apply(wrap(c.ChangeJobs(**NOW, changes=changes))), singly.apply(*map(wrap, changes))
        codes = " ".join(reply.code for reply in expected.replies)
        assert codes == "ok version_conflict ok ok unknown_job quarantined"
        assert (list(together.reply.replies), together.events) == (expected.replies, expected.events)
        assert {name for name in TABLE_NAMES if driver.table(name) != singly.table(name)} == {"results"}
    invariants.check(driver)


def test_the_runs_of_all_jobs_share_the_budget_of_one_apply(owned, monkeypatch):
    monkeypatch.setattr("statemachine.store.unfinished.HISTORY_READS_MAX", 1)
    for job_id in "ABC":
        owned.put(job_id, first_due_ms=NOW_MS)
        owned.apply(fire(tick(NOW_MS, None, job_id=job_id)))
    owned.apply(c.ChangeJobs(**NOW, changes=tuple(c.DeleteJob(**NOW, job_id=job_id) for job_id in "ABC")))
    assert list(owned.table("walks")) == [b"B", b"C"]


@pytest.mark.plants_bug
@pytest.mark.parametrize("kind", [c.PauseJob, c.DeleteJob])
def test_a_bug_in_one_job_quarantines_it_and_leaves_no_wrong_audit_entry(owned, monkeypatch, kind):
    job_ids = ("A", "BAD", "Z")
    for job_id in job_ids:
        owned.put(job_id)
    plant_bug(
        monkeypatch,
        "statemachine.jobs.versions.archive" if kind is c.PauseJob else "statemachine.jobs.delete.remove_job",
        "BAD",
    )
    reply = owned.apply(audited(c.ChangeJobs(**NOW, changes=tuple(kind(**NOW, job_id=one) for one in job_ids)))).reply
    assert list(owned.table("quarantine")) == [b"BAD"]
    if kind is c.PauseJob:
        assert (
            [one.code for one in reply.replies] == [code for *_, code in outcomes(owned)] == ["ok", "quarantined", "ok"]
        )
    else:  # A delete does not skip a quarantined job, so it fails again.
        assert (reply.code, outcomes(owned), len(owned.table("jobs"))) == ("internal_error", [], 3)
