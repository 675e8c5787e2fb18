"""Recovery from a wrong time, beyond the transcript `reschedule.txt`: history, quarantine and the leader's queries."""

from statemachine.history.retention import needed_from_ms
from statemachine.model.job_spec import Notify
from statemachine.model.limits import FIRE_AHEAD_MAX_MS, TIME_DOUBTED_MS
from statemachine.model.records import EarlierSchedule, TickCheck
from statemachine.protocol.commands import Reschedule
from statemachine.recovery.quarantine import quarantine_job
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import U64, run_id_of
from statemachine.store.tables import CLOCK_KEY
from tests.support.statemachine.damage import drop
from tests.support.statemachine.driver import NOW_MS, Driver, Outcome
from tests.support.statemachine.notation import parse_command

HOUR_MS = 3_600_000
WRONG_MS = NOW_MS + HOUR_MS


def apply(driver: Driver, now_ms: int, *lines: str) -> Outcome:
    return [driver.apply(parse_command(line, now_ms)) for line in lines][-1]


def run_at_the_wrong_time(driver: Driver, outcome: str = "succeeded") -> None:
    """Run one tick of job A an hour early, and correct the time and the job."""
    apply(driver, NOW_MS, "set_clock", f"put_job A first_due_ms={WRONG_MS} overlap_policy=allow max_retries=0")
    fire = f"fire n1 A@{WRONG_MS}:{WRONG_MS}>none"
    apply(driver, WRONG_MS, f"set_clock step_ms={HOUR_MS}", fire, f"finish A@{WRONG_MS} token=1 outcome={outcome}")
    apply(driver, NOW_MS, f"set_clock epoch=1 step_ms={-HOUR_MS}", f"reschedule A rewind next_ms={NOW_MS}")


def test_archived_tick_does_not_run_again_at_its_real_time(owned: Driver) -> None:
    run_at_the_wrong_time(owned)
    drop(owned, "runs", run_id_of("A", WRONG_MS))  # as the archiver does
    fire = f"fire n1 A@{NOW_MS}:{NOW_MS}-{WRONG_MS - 9000}*9!misfire,{WRONG_MS}>none version=2"
    assert apply(owned, WRONG_MS - 5000, f"set_clock epoch=2 step_ms={HOUR_MS}", fire).reply.codes == ("ok",)
    with owned.read_view() as view:
        assert view.run(run_id_of("A", WRONG_MS)) is None


def test_tick_that_already_ran_is_not_overdue_at_its_real_time(owned: Driver) -> None:
    owned.put("A", first_due_ms=NOW_MS + 9000, overlap_policy="allow", notify=Notify(url="http://u", overdue_s=60))
    due_ms = NOW_MS + 9000
    fire = f"fire n1 A@{due_ms}:{due_ms}>none"
    apply(owned, NOW_MS, "set_clock")
    apply(owned, WRONG_MS, f"set_clock step_ms={HOUR_MS}", fire, f"finish A@{due_ms} token=1 outcome=succeeded")
    apply(owned, WRONG_MS, "set_clock epoch=1")
    assert len(owned.table("outbox")) == 1
    apply(owned, NOW_MS, f"set_clock epoch=1 step_ms={-HOUR_MS}", f"reschedule A rewind next_ms={due_ms}")
    assert apply(owned, due_ms, f"{fire} version=2").reply.codes == ("ok",)
    apply(owned, due_ms + 61_000, "set_clock epoch=2")
    assert len(owned.table("outbox")) == 1


def test_ticks_that_a_step_back_would_bring_again_are_kept_for_a_while(owned: Driver) -> None:
    apply(owned, NOW_MS, "set_clock", "put_job A")

    def needed_ms(now_ms: int) -> int | None:
        with owned.read_view() as view, owned.machine.begin(write=True) as transaction:
            transaction.put(CLOCK_KEY, U64.pack(now_ms), db=transaction.tables.meta)
            return needed_from_ms(transaction, transaction.tables, view.job("A"))

    apply(owned, WRONG_MS, f"set_clock step_ms={HOUR_MS}")
    assert needed_ms(WRONG_MS + 200_000) == NOW_MS - FIRE_AHEAD_MAX_MS
    assert needed_ms(WRONG_MS + 2 * HOUR_MS) == NOW_MS + 2 * HOUR_MS
    assert needed_ms(WRONG_MS + TIME_DOUBTED_MS) is None


def test_redrive_does_not_wait_for_a_tick_that_ran_early(owned: Driver) -> None:
    run_at_the_wrong_time(owned, "failed")
    apply(owned, NOW_MS, f"redrive A@{WRONG_MS}")
    assert owned.run(run_id_of("A", WRONG_MS)).release_ms == NOW_MS
    with owned.read_view() as view:
        assert view.current_retries_min(run_id_of("A", WRONG_MS)) == 1


def test_quarantined_job_is_not_rescheduled(owned: Driver) -> None:
    owned.put("A")
    with owned.machine.begin(write=True) as transaction:
        quarantine_job(ApplyContext(transaction, transaction.tables, "n1"), "A", "test")
    assert apply(owned, NOW_MS, "reschedule A report").reply.codes == ("quarantined",)


def test_leader_reads_ticks_reports_and_the_last_check(owned: Driver) -> None:
    run_at_the_wrong_time(owned)
    apply(owned, NOW_MS, "reschedule A report version=2")
    owned.apply(Reschedule(now_ms=NOW_MS, checked=(checked := TickCheck(epoch=2, tzdata="2026a"))))
    with owned.read_view() as view:
        index, job = view.tick_index(), view.job("A")
        assert (index.last_check(), index.wrong_next_ticks(), index.stored_ms(job)) == (checked, 1, NOW_MS)
        assert [subject for table in ("due", "jobs") for _, subject in index.scan(table, b"")] == ["A", "A"]
        assert [record[:2] for record in index.records_after("A", NOW_MS)] == [(WRONG_MS, 1)]
        assert (list(index.records_until("A", NOW_MS)), index.is_used_up(job)) == ([], False)


def test_running_attempt_keeps_its_claim_and_the_length_of_its_timeout(owned: Driver) -> None:
    apply(owned, NOW_MS, "set_clock", "put_job A run_timeout_s=600")
    apply(owned, WRONG_MS, f"set_clock step_ms={HOUR_MS}", "run_now A nonce=x", f"start A@{WRONG_MS}-mx token=1")
    outcome = apply(owned, NOW_MS, f"set_clock epoch=1 step_ms={-HOUR_MS}", f"reschedule A keep A@{WRONG_MS}-mx")
    run = owned.run(run_id_of("A", WRONG_MS) + "-mx")
    assert (run.state, run.started_ms, run.end_by_ms, outcome.events) == ("running", NOW_MS, NOW_MS + 600_000, [])


def test_job_that_was_deleted_at_a_wrong_time_is_restored_without_a_run_limit(owned: Driver) -> None:
    due_ms = NOW_MS + 600_000
    apply(owned, NOW_MS, "set_clock", f"put_job A first_due_ms={due_ms} after_completion=delete")
    fire = f"fire n1 A@{due_ms}:{due_ms}-{due_ms}*1!misfire>none"
    apply(owned, WRONG_MS, f"set_clock step_ms={HOUR_MS}", fire, "set_clock epoch=1")
    assert not owned.table("jobs")
    apply(owned, NOW_MS, f"set_clock epoch=1 step_ms={-HOUR_MS}", f"reschedule A rewind next_ms={due_ms}")
    with owned.read_view() as view:
        assert (view.next_run_ms("A"), view.runs_used(view.job("A"))) == (due_ms, 0)


def test_job_is_deleted_although_its_redriven_run_is_archived(owned: Driver) -> None:
    apply(owned, NOW_MS, "set_clock", f"put_job A first_due_ms={NOW_MS} after_completion=delete max_retries=0")
    apply(owned, NOW_MS, f"fire n1 A@{NOW_MS}:{NOW_MS}>{NOW_MS + 1000}", f"finish A@{NOW_MS} token=1 outcome=failed")
    apply(owned, NOW_MS, f"redrive A@{NOW_MS}", f"finish A@{NOW_MS} token=2 outcome=succeeded")
    apply(owned, NOW_MS + 1000, "set_clock")
    drop(owned, "runs", run_id_of("A", NOW_MS))  # as the archiver does
    apply(
        owned, NOW_MS + 9000, f"fire n1 A@{NOW_MS + 1000}:{NOW_MS + 1000}-{NOW_MS + 1000}*1!misfire>none", "set_clock"
    )
    assert not owned.table("jobs")


def test_rewind_ends_the_earlier_schedules_of_an_edit_that_was_made_at_the_wrong_time(owned: Driver) -> None:
    earlier = (EarlierSchedule(0, WRONG_MS - 1000, b"{}"), EarlierSchedule(WRONG_MS - 1000, WRONG_MS, b"{}"))
    owned.put(first_due_ms=WRONG_MS, ticks_after_ms=WRONG_MS, earlier_schedules=earlier)
    apply(owned, NOW_MS, f"reschedule A rewind stored_ms={WRONG_MS} next_ms={NOW_MS}")
    with owned.read_view() as view:
        job = view.job("A")
    assert (job.ticks_after_ms, job.earlier_schedules) == (NOW_MS, (EarlierSchedule(0, NOW_MS, b"{}"),))
