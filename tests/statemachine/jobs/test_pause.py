"""Pause and resume. See also testdata/pause.txt."""

from statemachine.history.retention import RetentionRule
from statemachine.model.limits import JOB_VERSIONS_KEPT_MAX, OLDER_EDITS_KEPT_MAX
from statemachine.model.records import AttemptOutcome, EarlierSchedule, RunKind, RunState
from statemachine.protocol.commands import (
    CancelRun,
    DeleteJob,
    Finish,
    PauseJob,
    Release,
    ResumeJob,
    RunNow,
    Withdraw,
)
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, missed, skipped, tick

SECOND = 1000
YEAR_MS = 365 * 24 * 3600 * SECOND


def pause(driver: Driver, **fields: object) -> object:
    return driver.apply(PauseJob(**({"now_ms": NOW_MS, "job_id": "A"} | fields))).reply


def test_a_claim_withdrawn_after_a_pause_is_skipped(owned: Driver) -> None:
    owned.put("A")
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND)))
    held = owned.run(run_id_of("A", NOW_MS + SECOND))
    assert held.state is RunState.CLAIMED
    pause(owned)
    owned.apply(Withdraw(now_ms=NOW_MS, run_id=held.run_id, token=held.token, reason="superseded"))
    assert (owned.run(held.run_id).state, owned.run(held.run_id).reason) == (RunState.SKIPPED, "paused")
    assert owned.table("due") == {} and owned.table("waiting") == {} and owned.table("claims") == {}


def test_a_scheduled_run_is_skipped_as_paused_at_release(owned: Driver) -> None:
    owned.put("A", misfire_policy="catch_up")
    owned.apply(fire(missed(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND))))
    pause(owned)
    run_id = run_id_of("A", NOW_MS + SECOND)
    owned.apply(Release(now_ms=NOW_MS + SECOND, run_id=run_id, token=0))
    assert owned.run(run_id).reason == "paused"


def test_a_retry_whose_definition_is_no_longer_kept_uses_the_current_one(owned: Driver) -> None:
    owned.put("A")
    run_id = owned.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="x")).reply.run_id
    times = {"now_ms": NOW_MS, "started_ms": NOW_MS, "finished_ms": NOW_MS, "retry_at_ms": NOW_MS}
    owned.apply(Finish(run_id=run_id, token=1, outcome=AttemptOutcome.FAILED, **times))
    for version in range(2, 3 + JOB_VERSIONS_KEPT_MAX + OLDER_EDITS_KEPT_MAX):
        owned.put("A", version=version)
    owned.apply(Release(now_ms=NOW_MS, run_id=run_id, token=1))
    owned.apply(Withdraw(now_ms=NOW_MS, run_id=run_id, token=2, reason="superseded"))
    run = owned.run(run_id)
    assert (run.state, run.attempt, run.job_version) == (RunState.CLAIMED, 2, version)


def test_a_tick_that_a_resume_may_return_to_is_not_pruned(owned: Driver) -> None:
    owned.put("A", overlap_policy="skip")
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND)))
    owned.apply(CancelRun(now_ms=NOW_MS, run_id=run_id_of("A", NOW_MS + SECOND)))
    pause(owned)
    with owned.read_view() as view:
        assert view.find_expired(view.job("A"), RetentionRule(NOW_MS + YEAR_MS, 0), NOW_MS + YEAR_MS).item is None


def test_a_year_of_paused_ticks_is_one_record(owned: Driver) -> None:
    owned.put("A")
    pause(owned)
    before = len(owned.table("runs"))
    skip = skipped(NOW_MS + SECOND, NOW_MS + YEAR_MS, YEAR_MS // SECOND, "paused")
    now_ms = NOW_MS + YEAR_MS
    for renewal in (1, 2):
        owned.renew(renewal=renewal, now_ms=now_ms)
    resume = ResumeJob(now_ms=now_ms, job_id="A", expected_version=2, first_due_ms=now_ms + SECOND, skip=skip)
    assert owned.apply(resume).reply.code == "ok"
    assert len(owned.table("runs")) == before + 1
    assert owned.run(run_id_of("A", NOW_MS + SECOND)).count == YEAR_MS // SECOND


def test_a_job_without_future_ticks_can_be_paused_and_resumed(owned: Driver) -> None:
    owned.put("A", first_due_ms=None)
    pause(owned)
    reply = owned.apply(ResumeJob(now_ms=NOW_MS, job_id="A", expected_version=2, first_due_ms=None)).reply
    assert (reply.code, reply.next_ms) == ("ok", None)


def test_the_last_ticks_of_a_schedule_may_all_fall_into_a_pause(owned: Driver) -> None:
    owned.put("A", first_due_ms=NOW_MS - SECOND)
    pause(owned)
    skip = skipped(NOW_MS - SECOND, NOW_MS, 2, "paused")
    reply = owned.apply(ResumeJob(now_ms=NOW_MS, job_id="A", expected_version=2, first_due_ms=None, skip=skip)).reply
    assert (reply.code, reply.next_ms) == ("ok", None)
    assert owned.table("due") == {}


def test_the_first_unrecorded_tick_survives_a_pause(owned: Driver) -> None:
    owned.put("A")
    for version in (1, 2):
        with owned.read_view() as view:
            assert view.first_unrecorded_ms("A") == NOW_MS + SECOND
            assert view.next_run_ms("A") == (NOW_MS + SECOND if version == 1 else None)
        pause(owned)
    owned.apply(DeleteJob(now_ms=NOW_MS, job_id="A"))
    with owned.read_view() as view:
        assert view.first_unrecorded_ms("A") is None
        assert view.first_unrecorded_ms("B") is None


def test_claims_of_job_ignores_similar_ids(owned: Driver) -> None:
    """A job id may be a prefix or suffix of another, or equal another job's nonce."""
    for job_id in ("o", "foo", "foo_bar"):
        owned.put(job_id)
    owned.apply(*(RunNow(now_ms=NOW_MS, job_id=job_id, nonce="foo") for job_id in ("o", "foo", "foo_bar")))
    owned.apply(fire(tick(NOW_MS + SECOND, NOW_MS + 2 * SECOND, job_id="foo")))
    with owned.read_view() as view:
        found = list(view.claims_of_jobs(["foo"]))
    assert len(found) == 4
    mine = {run_id_of("foo", NOW_MS, RunKind.MANUAL, "foo"), run_id_of("foo", NOW_MS + SECOND)}
    assert {run_id for run_id in found if run_id is not None} == mine


def test_a_pause_and_a_resume_drop_a_backlog(owned: Driver) -> None:
    """Runs that waited at the pause do not run after a resume from now (cronicle#263)."""
    owned.open("n1", 2, slots=0, ahead=0)
    owned.put("A")
    due = [NOW_MS + (1 + number) * SECOND for number in range(60)]
    runs = tuple(run for due_ms in due for run in tick(due_ms).runs)
    owned.apply(fire(tick(due[0], due[-1] + SECOND, runs=runs)))
    pause(owned)
    resume = ResumeJob(now_ms=NOW_MS, job_id="A", expected_version=2, first_due_ms=due[0])
    assert owned.apply(resume).reply.code == "ok"
    owned.open("n1", 3, slots=1, ahead=1)
    assert {owned.run(run_id_of("A", due_ms)).reason for due_ms in due} == {"paused"}
    assert owned.table("waiting") == {} and owned.table("claims") == {}


def test_resume_cuts_the_skipped_ticks_from_the_timeline_but_not_the_run_at(owned: Driver) -> None:
    run_at_ms, skipped_ms = NOW_MS - 5000, NOW_MS - 2000
    ended = EarlierSchedule(NOW_MS - 9001, NOW_MS - 8000, b"{}")
    cut = EarlierSchedule(NOW_MS - 8000, NOW_MS - 1000, b"{}")
    one_off = EarlierSchedule(run_at_ms - 1, NOW_MS, b'{"run_at_ms":%d}' % run_at_ms)
    owned.put(run_at_ms=run_at_ms, first_due_ms=NOW_MS - 9000, earlier_schedules=(ended, cut, one_off))
    owned.apply(PauseJob(now_ms=NOW_MS, job_id="A"))
    skip = skipped(NOW_MS - 9000, skipped_ms, 3, "paused")
    resume = ResumeJob(now_ms=NOW_MS, job_id="A", expected_version=2, first_due_ms=run_at_ms, skip=skip)
    assert owned.apply(resume).reply.code == "ok"
    with owned.read_view() as view:
        assert view.job("A").earlier_schedules == (cut._replace(after_ms=skipped_ms), one_off)
