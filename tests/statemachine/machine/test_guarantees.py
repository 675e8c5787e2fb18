"""One example for each guarantee that the state machine provides."""

import pytest

from statemachine.machine import Machine
from statemachine.model.records import AttemptOutcome, RunKind, RunState
from statemachine.protocol.commands import (
    AssignBuckets,
    BucketMove,
    CancelRun,
    Command,
    Complete,
    DeleteJob,
    Detach,
    ExpireSession,
    Finish,
    Release,
    RunNow,
    Withdraw,
)
from statemachine.protocol.events import RunClaimed, StopRequested
from statemachine.store.keys import bucket_of, run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, missed, skipped, tick

SECOND = 1000
DUE_MS = NOW_MS + SECOND
RUN_ID = run_id_of("A", DUE_MS)


def finish(token: int, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED, now_ms: int = DUE_MS) -> Finish:
    times = {"now_ms": now_ms, "started_ms": now_ms, "finished_ms": now_ms, "retry_at_ms": now_ms}
    return Finish(run_id=RUN_ID, token=token, outcome=outcome, **times)


def expire(now_ms: int = DUE_MS) -> ExpireSession:
    return ExpireSession(now_ms=now_ms, node="n1", incarnation=1, renewal=0)


# One run per tick


def test_two_nodes_that_claim_a_bucket_cannot_create_two_runs(owned: Driver) -> None:
    """Regressions in other schedulers: quartz#107, xxl-job#370, redbeat#208."""
    owned.open("n2")
    owned.put("A")
    late = fire(tick(DUE_MS, DUE_MS + SECOND))
    moved = BucketMove(bucket=bucket_of("A"), expected_epoch=1, node="n2")
    owned.apply(AssignBuckets(now_ms=NOW_MS, moves=(moved,)))
    new_owner = fire(tick(DUE_MS, DUE_MS + SECOND, epoch=2), node="n2")
    codes = [owned.apply(command).reply.codes for command in (new_owner, late, new_owner)]
    assert codes == [("ok",), ("stale_epoch",), ("not_due",)]
    with owned.read_view() as view:
        assert [run.run_id for run in view.runs_of_job("A").items] == [RUN_ID]


# No tick is dropped without a record


def test_creating_the_run_and_advancing_the_schedule_are_atomic(owned: Driver) -> None:
    owned.put("A")
    owned.apply(fire(tick(DUE_MS, DUE_MS + SECOND)))
    with owned.read_view() as view:
        assert view.next_run_ms("A") == DUE_MS + SECOND
        assert view.run(RUN_ID) is not None


def test_a_skipped_tick_is_recorded_with_its_reason(owned: Driver) -> None:
    owned.put("A")
    missed = tick(DUE_MS, DUE_MS + 3 * SECOND, runs=(), skips=(skipped(DUE_MS, DUE_MS + 2 * SECOND, 3),))
    owned.apply(fire(missed, now_ms=DUE_MS + 3 * SECOND))
    run = owned.run(RUN_ID)
    assert (run.state, run.reason, run.until_ms, run.count) == (RunState.SKIPPED, "misfire", DUE_MS + 2 * SECOND, 3)


def test_a_fire_that_drops_a_tick_is_rejected(owned: Driver) -> None:
    owned.put("A")
    assert owned.apply(fire(tick(DUE_MS, DUE_MS + SECOND, runs=()))).reply.codes == ("malformed",)
    with owned.read_view() as view:
        assert view.next_run_ms("A") == DUE_MS


# Fencing


def test_each_claim_increments_the_token_and_a_stale_result_is_fenced(owned: Driver) -> None:
    owned.put("A")
    owned.apply(fire(tick(DUE_MS)))
    owned.apply(expire())
    [(_, claim)] = owned.open_more("n2", now_ms=DUE_MS).sent(RunClaimed)
    assert claim.token == 2
    assert owned.apply(finish(1)).reply.code == "fenced"
    assert owned.run(RUN_ID).state is RunState.CLAIMED
    assert owned.apply(finish(2)).reply.code == "ok"
    with owned.read_view() as view:
        assert view.counters().fenced_writes == 1


# At-least-once delivery


def test_a_run_is_attempted_until_its_retries_are_exhausted(owned: Driver) -> None:
    owned.put("A", max_retries=1)
    owned.apply(fire(tick(DUE_MS)))
    owned.apply(finish(1, AttemptOutcome.FAILED))
    owned.apply(Release(now_ms=DUE_MS, run_id=RUN_ID, token=1))
    owned.apply(expire())
    owned.open_more("n2", now_ms=DUE_MS)
    owned.apply(finish(3, AttemptOutcome.TIMED_OUT))
    run = owned.run(RUN_ID)
    assert (run.state, run.reason) == (RunState.DEAD, "timed_out")
    assert [attempt.outcome for attempt in run.attempts] == [
        AttemptOutcome.FAILED,
        AttemptOutcome.LOST,
        AttemptOutcome.TIMED_OUT,
    ]


def test_an_unfinished_run_is_indexed_in_every_state(owned: Driver) -> None:
    """No run may get stuck in an intermediate state (quartz#145)."""
    owned.put("A", misfire_policy="catch_up")
    owned.apply(fire(missed(tick(DUE_MS))))
    with owned.read_view() as view:
        [first] = view.timers_until(DUE_MS)
        assert (first.run_id, view.has_timer(first), view.has_timer(first._replace(token=1))) == (RUN_ID, True, False)
    owned.apply(Release(now_ms=DUE_MS, run_id=RUN_ID, token=0))
    with owned.read_view() as view:
        assert list(view.claims_of("n1", 1)) == [(RUN_ID, 1)] and not view.has_timer(first)
    owned.apply(finish(1, AttemptOutcome.FAILED, now_ms=DUE_MS + 5))
    with owned.read_view() as view:
        assert [timer.run_id for timer in view.timers_until(DUE_MS + 5)] == [RUN_ID]
    owned.apply(expire(), Release(now_ms=DUE_MS, run_id=RUN_ID, token=1))
    with owned.read_view() as view:
        assert view.queue_depth()[5] == 1


# Durability


def test_the_applied_index_is_atomic_with_the_state(owned: Driver) -> None:
    owned.put("A")
    with owned.read_view() as view:
        before = view.applied_index()
    transaction = owned.environment.begin(write=True)
    owned.machine.apply(transaction, index=before + 1, proposal=None)
    transaction.abort()
    with owned.environment.begin() as transaction:
        assert Machine.applied_index(owned.machine, transaction) == before


# Replica consistency


def test_replicas_with_the_same_log_have_the_same_digest(
    driver: Driver, tmp_path_factory: pytest.TempPathFactory
) -> None:
    other = Driver(tmp_path_factory.mktemp("replica"))
    for replica in (driver, other):
        replica.open()
        replica.own_all()
        replica.put("A")
        replica.apply(fire(tick(DUE_MS)))
    assert driver.digest() == other.digest()
    other.apply(finish(1))
    assert driver.digest() != other.digest()


# Changes and cancellations take effect


def test_no_waiting_run_is_dispatched_after_a_delete(driver: Driver) -> None:
    driver.put("A")
    driver.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="x"))
    driver.apply(DeleteJob(now_ms=NOW_MS, job_id="A"))
    assert driver.open_more("n1").sent(RunClaimed) == []
    run = driver.run(run_id_of("A", NOW_MS, RunKind.MANUAL, "x"))
    assert (run.state, run.reason) == (RunState.SKIPPED, "superseded")


def test_a_claim_withdrawn_after_a_delete_is_not_dispatched_again(owned: Driver) -> None:
    owned.put("A")
    owned.apply(fire(tick(DUE_MS, DUE_MS + SECOND)))
    owned.apply(DeleteJob(now_ms=NOW_MS, job_id="A"))
    outcome = owned.apply(Withdraw(now_ms=NOW_MS, run_id=RUN_ID, token=1, reason="superseded"))
    assert outcome.sent(RunClaimed) == []
    assert owned.run(RUN_ID).state is RunState.SKIPPED
    assert owned.apply(fire(tick(DUE_MS + SECOND, DUE_MS + 2 * SECOND))).reply.codes == ("not_due",)


def test_a_cancelled_attempt_is_not_retried(owned: Driver) -> None:
    owned.put("A", max_retries=5)
    owned.apply(fire(tick(DUE_MS)))
    owned.apply(finish(1, AttemptOutcome.CANCELLED))
    assert owned.run(RUN_ID).state is RunState.CANCELLED
    with owned.read_view() as view:
        assert list(view.timers_until(2**47 - 1)) == []


# Consistent reads


def test_a_read_view_reports_its_applied_index(owned: Driver) -> None:
    owned.put("A")
    with owned.read_view() as view:
        index = view.applied_index()
        owned.put("B")
        assert (view.applied_index(), view.job("B")) == (index, None)
    with owned.read_view() as view:
        assert view.applied_index() == index + 1
        assert view.job("B") is not None


@pytest.mark.slow
@pytest.mark.parametrize("end", ["finish", "retry", "detach", "complete", "withdraw", "expire"])
def test_a_cancelled_run_ends_cancelled_whatever_its_holder_does(owned: Driver, end: str) -> None:
    owned.put("A", max_retries=5)
    owned.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="x"))
    run_id = run_id_of("A", NOW_MS, RunKind.MANUAL, "x")
    outcome = owned.apply(CancelRun(now_ms=NOW_MS, run_id=run_id))
    assert outcome.sent(StopRequested) == [("n1", StopRequested(run_id=run_id, token=1))]
    with owned.read_view() as view:
        assert list(view.stops_of("n1", 1)) == [(run_id, 1)], "in case the event is lost"
    times: dict[str, int] = {"now_ms": NOW_MS, "started_ms": NOW_MS, "finished_ms": NOW_MS}
    ends: dict[str, Command] = {
        "finish": Finish(run_id=run_id, token=1, outcome=AttemptOutcome.SUCCEEDED, **times),
        "retry": Finish(run_id=run_id, token=1, outcome=AttemptOutcome.FAILED, retry_at_ms=NOW_MS, **times),
        "detach": Detach(
            now_ms=NOW_MS, run_id=run_id, token=1, started_ms=NOW_MS, left_ms=9, heartbeat_ms=5, backoff_ms=3
        ),
        "complete": Complete(now_ms=NOW_MS, run_id=run_id, token=1, outcome=AttemptOutcome.FAILED),
        "withdraw": Withdraw(now_ms=NOW_MS, run_id=run_id, token=1, reason="superseded"),
        "expire": ExpireSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=0),
    }
    owned.apply(ends[end])
    assert (owned.run(run_id).state, owned.run(run_id).reason) == (RunState.CANCELLED, "cancelled")
    assert owned.table("stops") == owned.table("claims") == owned.table("waiting") == {}
    assert owned.apply(CancelRun(now_ms=NOW_MS, run_id=run_id, reason="again")).reply.code == "ok"
    assert owned.run(run_id).reason == "cancelled"


def test_a_detached_attempt_is_cancelled_immediately_and_fenced(owned: Driver) -> None:
    owned.put("A", max_retries=5)
    owned.apply(RunNow(now_ms=NOW_MS, job_id="A", nonce="x"))
    run_id = run_id_of("A", NOW_MS, RunKind.MANUAL, "x")
    times = {"now_ms": NOW_MS, "started_ms": NOW_MS, "left_ms": 9, "heartbeat_ms": 5, "backoff_ms": 3}
    owned.apply(Detach(run_id=run_id, token=1, **times))
    owned.apply(CancelRun(now_ms=NOW_MS, run_id=run_id))
    assert owned.run(run_id).state is RunState.CANCELLED
    assert owned.table("timers") == {}
    complete = Complete(now_ms=NOW_MS, run_id=run_id, token=1, outcome=AttemptOutcome.SUCCEEDED)
    assert owned.apply(complete).reply.code == "fenced"
