"""An unexpected exception during apply is rolled back and quarantines one job."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import lmdb
import pytest

from chaos.fuzz import invariants
from statemachine.history.retention import RetentionRule
from statemachine.model.limits import RECOVERY_ITEMS_MAX, RECOVERY_STEP_ITEMS
from statemachine.model.records import AttemptOutcome, RunState
from statemachine.protocol import commands as c
from statemachine.protocol import events as ev
from statemachine.protocol.codec import decode_audit_entry, encode_command
from statemachine.store.keys import run_id_of
from tests.support.planted_bugs import plant_bug
from tests.support.statemachine.driver import NOW_MS, Driver, fire, put_job, tick
from tests.support.statemachine.timeline import Timeline

pytestmark = pytest.mark.plants_bug

JOBS = ("A", "BAD", "Z")
NEXT_MS = NOW_MS + 1000
BAD_RUN = run_id_of("BAD", NOW_MS)
FIRE_ALL = fire(*(tick(NOW_MS, NEXT_MS, job_id=job_id) for job_id in JOBS))
RELEASE = c.ReleaseQuarantine(now_ms=NOW_MS, job_id="BAD")
Plant = Callable[..., None]


@pytest.fixture
def plant(monkeypatch: pytest.MonkeyPatch) -> Plant:
    return lambda name, marker="BAD", **options: plant_bug(monkeypatch, f"statemachine.{name}", marker, **options)


@pytest.fixture
def machine(owned: Driver) -> Driver:
    for job_id in JOBS:
        owned.put(job_id, first_due_ms=NOW_MS)
    return owned


def quarantined(machine: Driver) -> list[str]:
    with machine.read_view() as view:
        job_ids = [job.job_id for job in view.quarantined_jobs()]
        assert view.counters().jobs_quarantined == len(job_ids)
    return job_ids


def states(machine: Driver) -> list[str]:
    return [machine.run(run_id_of(job_id, NOW_MS)).state.value for job_id in JOBS]


def finish(job_id: str, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED) -> c.Finish:
    run_id = run_id_of(job_id, NOW_MS)
    return c.Finish(now_ms=NOW_MS, run_id=run_id, token=1, outcome=outcome, started_ms=NOW_MS, finished_ms=NOW_MS)


def release_and_check(machine: Driver) -> None:
    assert quarantined(machine) == ["BAD"]
    assert machine.apply(RELEASE).reply.code == "ok"
    assert quarantined(machine) == []
    invariants.check(machine)


def test_a_failed_fire_is_rolled_back_and_repeated_after_release(
    machine: Driver, plant: Plant, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant("store.schedule_cursor.set_next_due")  # the last step, after the run and its index row were written
    outcome = machine.apply(FIRE_ALL)
    assert outcome.reply.codes == ("ok", "quarantined", "ok")
    assert [event.job_id for _, event in outcome.sent(ev.RunClaimed)] == ["A", "Z"]
    assert not [key for name in ("runs", "job_runs", "due") for key in machine.table(name) if b"BAD" in key]
    with machine.read_view() as view:
        assert view.job("BAD").quarantine.reason == f"RuntimeError in fire at log index {machine.index}"
    monkeypatch.undo()
    release_and_check(machine)
    assert machine.apply(FIRE_ALL).reply.codes == ("not_due", "ok", "not_due")


def test_replicas_agree_after_a_failure(tmp_path: Path, plant: Plant) -> None:
    plant("runs.lifecycle.create")
    results = []
    for name in "ab":
        replica = Driver(tmp_path / name)
        replica.open()
        replica.own_all()
        outcome = replica.apply(*(put_job(job_id, first_due_ms=NOW_MS) for job_id in JOBS), FIRE_ALL)
        results.append((outcome, replica.digest(), quarantined(replica)))
        replica.environment.close()
    assert results[0] == results[1]
    assert results[0][2] == ["BAD"]


def test_a_result_that_cannot_be_recorded_frees_its_slot(machine: Driver, plant: Plant) -> None:
    machine.apply(FIRE_ALL)
    plant("runs.attempts.reports.end_attempt")
    assert [reply.code for reply in machine.apply(*map(finish, JOBS)).replies] == ["ok", "internal_error", "ok"]
    assert states(machine) == ["succeeded", "dead", "succeeded"]
    with machine.read_view() as view:
        assert view.find_expired(view.job("BAD"), RetentionRule(after_ms=2 * NOW_MS, runs=0), 2 * NOW_MS, 9) == (
            None,
            0,
        )
    release_and_check(machine)
    machine.apply(c.Redrive(now_ms=NOW_MS, run_id=BAD_RUN))
    assert machine.run(BAD_RUN).token == 2
    assert machine.run(BAD_RUN).attempt == 2  # The target saw attempt 1, although it has no record.


def test_a_run_that_cannot_be_announced_quarantines_only_its_job(machine: Driver, plant: Plant) -> None:
    plant("protocol.events.change_of")
    assert machine.apply(FIRE_ALL).reply.codes == ("ok", "quarantined", "ok")
    assert quarantined(machine) == ["BAD"]


def test_a_retry_that_cannot_be_released_loses_its_timer(machine: Driver, plant: Plant) -> None:
    machine.apply(FIRE_ALL)
    machine.apply(finish("BAD", AttemptOutcome.FAILED))
    plant("runs.release.release_run")
    machine.apply(c.Release(now_ms=NOW_MS, run_id=BAD_RUN, token=1))
    assert machine.table("timers") == {}
    release_and_check(machine)


def test_session_expiry_requeues_the_other_claims(machine: Driver, plant: Plant) -> None:
    machine.apply(FIRE_ALL)
    plant("runs.attempts.losses.revoke_claim")
    assert machine.apply(c.ExpireSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=0)).reply.code == "ok"
    assert states(machine) == ["queued", "dead", "queued"]
    release_and_check(machine)


def test_a_claim_without_a_run_is_dropped(machine: Driver) -> None:
    machine.apply(FIRE_ALL)
    with machine.machine.begin(write=True) as transaction:
        transaction.delete(BAD_RUN.encode(), db=transaction.tables.runs)
    machine.apply(c.ExpireSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=0))
    assert (quarantined(machine), machine.table("claims")) == (["BAD"], {})


@pytest.mark.parametrize(
    ("function", "counted"), [("jobs.post_run.run_post_run_actions", 1), ("history.rollup.with_rollup_entry", 0)]
)
def test_failed_maintenance_does_not_fail_the_renewal(
    machine: Driver, plant: Plant, function: str, counted: int
) -> None:
    machine.apply(FIRE_ALL)
    machine.apply(*map(finish, JOBS))
    plant(function)
    machine.renew(renewal=1)
    with machine.read_view() as view:
        assert view.session("n1").renewal == 1
        assert [view.job_stats(job_id).succeeded for job_id in JOBS] == [1, counted, 1]
    assert quarantined(machine) == ["BAD"]


def test_a_quarantined_job_rejects_runs_and_pauses_and_can_be_deleted(owned: Driver, plant: Plant) -> None:
    owned.put("BAD", overlap_policy="queue_all")
    owned.apply(c.StartBackfill(now_ms=NOW_MS, job_id="BAD", backfill_id="b", from_ms=0, to_ms=10))
    runs = [owned.apply(c.RunNow(now_ms=NOW_MS, job_id="BAD", nonce=nonce)).reply.run_id for nonce in "ab"]
    plant("store.schedule_cursor.next_tick")
    step = {"backfill_id": "b", "job_version": 1, "expected_ms": 0, "due_ms": (), "next_ms": None}
    outcome = owned.apply(
        c.PauseJob(now_ms=NOW_MS, job_id="BAD"),
        c.RunNow(now_ms=NOW_MS, job_id="BAD", nonce="c"),
        c.Redrive(now_ms=NOW_MS, run_id=runs[1]),
        c.StepBackfill(now_ms=NOW_MS, node="n1", epoch=1, **step),
    )
    assert {reply.code for reply in outcome.replies} == {"quarantined"}
    assert [owned.run(run_id).state for run_id in runs] == [RunState.CLAIMED, RunState.DEAD]
    assert owned.apply(c.Withdraw(now_ms=NOW_MS, run_id=runs[0], token=1, reason="overlap")).reply.code == "ok"
    assert owned.apply(RELEASE).reply.code == "internal_error"
    assert owned.apply(c.DeleteJob(now_ms=NOW_MS, job_id="BAD")).reply.code == "ok"
    assert quarantined(owned) == []
    assert owned.apply(RELEASE).reply.code == "unknown_job"


@pytest.mark.parametrize("first_due_ms", [NOW_MS, None])
def test_an_edit_leaves_a_job_quarantined_and_its_tick_to_the_release(owned: Driver, first_due_ms: int | None) -> None:
    owned.put("BAD", first_due_ms=first_due_ms)
    owned.apply(c.ReportStall(now_ms=NOW_MS, run_id="BAD", reason="stalled"))
    edit = put_job("BAD", version=2, first_due_ms=first_due_ms, timeout_s=5.0)
    accepted, stale = owned.apply(edit, edit).replies
    assert (accepted.code, accepted.next_ms, stale.code, owned.table("due")) == ("ok", None, "version_conflict", {})
    release_and_check(owned)
    assert len(owned.table("due")) == (first_due_ms is not None)


def test_an_edit_that_meets_the_bug_changes_nothing(machine: Driver, plant: Plant) -> None:
    machine.apply(c.ReportStall(now_ms=NOW_MS, run_id="BAD", reason="stalled"))
    plant("jobs.versions.archive")
    assert machine.apply(put_job("BAD", version=2, first_due_ms=NOW_MS)).reply.code == "internal_error"
    assert len(machine.table("due")) == len(JOBS) - 1
    release_and_check(machine)


def test_version_7_rejects_the_edit_of_a_quarantined_job(tmp_path: Path) -> None:
    machine = Driver(tmp_path, version=7)
    with closing(machine.environment):
        machine.put("BAD")
        machine.apply(c.ReportStall(now_ms=NOW_MS, run_id="BAD", reason="stalled"))
        assert machine.apply(put_job("BAD", version=2)).reply.code == "quarantined"


def test_runs_of_a_deleted_job_are_contained(machine: Driver, plant: Plant) -> None:
    machine.apply(FIRE_ALL)
    machine.apply(c.DeleteJob(now_ms=NOW_MS, job_id="BAD"))
    plant("runs.attempts.reports.end_attempt")
    machine.apply(finish("BAD"))
    assert (machine.run(BAD_RUN).reason, quarantined(machine)) == ("quarantined", [])
    assert machine.apply(put_job("BAD", version=2)).reply.code == "unknown_job"


def test_release_keeps_a_pause_and_is_idempotent(machine: Driver, plant: Plant) -> None:
    machine.apply(c.PauseJob(now_ms=NOW_MS, job_id="BAD"))
    plant("runs.lifecycle.create")
    machine.apply(c.RunNow(now_ms=NOW_MS, job_id="BAD", nonce="a"))
    release_and_check(machine)
    assert machine.apply(RELEASE).reply.code == "ok"
    assert len(machine.table("due")) == 2


def test_a_failed_create_leaves_only_an_audit_entry(owned: Driver, plant: Plant) -> None:
    plant("jobs.validation.job_error")
    command = c.Audited(now_ms=NOW_MS, caller_id="1", caller="ann", address="", command=encode_command(put_job("BAD")))
    assert owned.apply(command).reply.code == "internal_error"
    assert owned.table("jobs") == owned.table("quarantine") == {}
    assert [decode_audit_entry(value).code for value in owned.table("audit").values()] == ["internal_error"]


def test_repair_quarantines_a_job_that_it_cannot_check(machine: Driver, plant: Plant) -> None:
    def suspects() -> list[bytes]:
        with machine.read_view() as view:
            return view.find_stuck("jobs", None, rows_max=10, keys_max=10).keys

    plant("repair.defects.next_tick_key")
    assert suspects() == [b"BAD"]
    machine.apply(c.Repair(now_ms=NOW_MS, items=(c.RepairItem(table="jobs", key=b"BAD"),)))
    assert (quarantined(machine), suspects()) == (["BAD"], [])
    plant("repair.defects.next_tick_key", "Z", error=MemoryError)
    with pytest.raises(MemoryError):
        suspects()


@pytest.mark.slow
def test_recovery_work_per_entry_is_bounded_and_makes_progress(owned: Driver, plant: Plant) -> None:
    job_ids = [*(f"BAD{number}" for number in range(150)), "Z"]
    owned.apply(*(put_job(job_id, first_due_ms=NOW_MS) for job_id in job_ids))
    plant("runs.lifecycle.create")
    command = fire(*(tick(NOW_MS, job_id=job_id) for job_id in job_ids))
    assert owned.apply(command).reply.code == "internal_error"
    assert 0 < len(quarantined(owned)) < min(150, RECOVERY_ITEMS_MAX // RECOVERY_STEP_ITEMS)
    assert owned.apply(command).reply.codes == (*["quarantined"] * 150, "ok")


@pytest.mark.parametrize("error", [MemoryError, OSError, lmdb.CorruptedError, lmdb.MapFullError])
def test_a_local_error_propagates_and_changes_nothing(machine: Driver, plant: Plant, error: Any) -> None:
    plant("runs.lifecycle.create", error=error)
    before = machine.digest()
    with pytest.raises(error):
        machine.apply(FIRE_ALL)
    assert machine.digest() == before


def test_a_local_error_propagates_for_a_quarantined_job(machine: Driver, plant: Plant) -> None:
    machine.apply(FIRE_ALL)
    plant("runs.attempts.reports.end_attempt", error=lmdb.BadValsizeError)  # a bad key is a bug, not a local error
    machine.apply(finish("BAD"))
    plant("history.rollup.with_rollup_entry", error=MemoryError)
    with pytest.raises(MemoryError):
        machine.renew(renewal=1)


def test_an_entry_that_fails_only_as_a_whole_is_counted(owned: Driver, plant: Plant) -> None:
    plant("machine._apply_commands", "")
    assert [owned.put(job_id).code for job_id in "AB"] == ["ok", "ok"]
    with owned.read_view() as view:
        assert view.counters().commands_failed == 2


def test_a_run_aborted_in_dispatch_does_not_count_for_max_runs(owned: Driver, plant: Plant) -> None:
    for job_id in JOBS:
        owned.put(job_id, first_due_ms=NOW_MS, max_runs=1)
    plant("dispatch.dispatcher.claim")
    owned.apply(FIRE_ALL)
    assert states(owned) == ["claimed", "dead", "claimed"]
    release_and_check(owned)
    with owned.read_view() as view:
        assert [view.next_run_ms(job_id) for job_id in JOBS] == [None, NEXT_MS, None]


def test_a_failed_entry_is_compacted_once_every_member_reports_it(machine: Driver, plant: Plant) -> None:
    def unreplayable(after: int = 0) -> int | None:
        with machine.environment.begin() as transaction:
            return machine.machine.unreplayable_index(transaction, after)

    machine.open("n2")
    plant("runs.lifecycle.create")
    machine.apply(FIRE_ALL)
    failed = machine.index
    for node in ("n1", "n2"):
        assert unreplayable() is None
        machine.apply(c.RenewSession(now_ms=NOW_MS, node=node, incarnation=1, renewal=1, commands_failed=1))
    assert (unreplayable(), unreplayable(after=failed)) == (failed, None)


@pytest.mark.parametrize("subject", ["BAD", BAD_RUN])
def test_a_stall_quarantines_its_job_until_it_is_released(machine: Driver, subject: str) -> None:
    machine.apply(FIRE_ALL)
    stall = c.ReportStall(now_ms=NOW_MS, run_id=subject, reason="stalled node n1 in f")
    assert [reply.code for reply in machine.apply(stall, stall).replies] == ["ok", "ok"]
    assert not [key for key in machine.table("due") if b"BAD" in key]
    with machine.read_view() as view:
        assert view.job("BAD").quarantine.reason == stall.reason
    assert machine.apply(finish("BAD")).reply.code == "ok"
    release_and_check(machine)
    assert [key for key in machine.table("due") if b"BAD" in key]


def test_a_stall_of_a_deleted_job_quarantines_nothing(machine: Driver) -> None:
    machine.apply(FIRE_ALL, c.DeleteJob(now_ms=NOW_MS, job_id="BAD"))
    for subject in (BAD_RUN, "MISSING"):
        assert machine.apply(c.ReportStall(now_ms=NOW_MS, run_id=subject, reason="")).reply.code == "unknown_job"
    assert quarantined(machine) == []


def test_a_late_run_of_a_quarantined_job_is_ended_without_another_failure(owned: Driver) -> None:
    owned.put("BAD", first_due_ms=NOW_MS, run_on={"gpu": "none"})
    owned.apply(fire(tick(NOW_MS, job_id="BAD")), c.Release(now_ms=NOW_MS, run_id=BAD_RUN, token=0))
    owned.apply(c.ReportStall(now_ms=NOW_MS, run_id="BAD", reason="stalled"))
    Timeline(owned).wait(4)
    assert (owned.run(BAD_RUN).state, owned.run(BAD_RUN).reason) == (RunState.DEAD, "quarantined")
    with owned.read_view() as view:
        assert not view.counters().commands_failed
