"""End-to-end behaviour of one in-process node."""

import asyncio
from itertools import pairwise

import pytest

from node.base.clock import rfc3339
from node.interface.errors import Conflict, NotFound
from node.interface.runs import RunFilter
from node.leader import coordinator
from node.policy.validation import admit
from raftlog.base.errors import LogClosed, OutcomeUnknown
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import FINAL_STATES, AttemptOutcome, RunState
from statemachine.model.targets import NoopTarget
from statemachine.protocol.codec import decode_command, encode_command
from statemachine.protocol.commands import AssignBuckets, BucketMove, ExpireSession, Finish, Fire, PutJob, RenewSession
from tests.support.node.fixtures import LiveNode
from tests.support.node.http_sink import Sink

pytestmark = pytest.mark.slow


async def test_every_second_job_runs_at_each_tick(live: LiveNode) -> None:
    created = await live.service.jobs.create(JobRequest(name="a", schedule="@every 1s", target=NoopTarget()))
    runs = await live.wait_for_runs(created.job_id, (RunState.SUCCEEDED,), 3)
    assert created.next_run_ms is not None
    dues = [run.due_ms for run in reversed(runs)]
    assert dues == [created.next_run_ms + 1000 * number for number in range(len(dues))]
    for run in runs:
        assert run.attempts[0].started_ms is not None
        assert 0 <= run.attempts[0].started_ms - run.release_ms < 1000
    assert live.service.cluster.ready() is None


async def test_target_receives_the_headers_for_deduplication(live: LiveNode, sink: Sink) -> None:
    created = await live.service.jobs.create(sink.job_request(args={"a": 1}))
    run = await live.wait_for_run(await live.service.jobs.run_now(created.job_id, args={"a": 2}), RunState.SUCCEEDED)
    (headers,) = sink.seen
    assert headers["Horae-Run-Id"] == headers["Idempotency-Key"] == run.run_id
    assert headers["Horae-Job-Id"] == run.job_id
    assert (headers["Horae-Attempt"], headers["Horae-Fence-Token"]) == ("1", "1")
    assert headers["Horae-Due-At"] == rfc3339(run.due_ms)
    log = await live.service.logs.read(run.run_id)
    assert (log.attempt, log.output, log.cut_bytes) == (1, b"done", 0)
    assert run.log_bytes == 4
    with pytest.raises(NotFound, match="attempt 2"):
        await live.service.logs.read(run.run_id, attempt=2)


async def test_failed_attempt_is_retried_with_backoff_until_retries_are_exhausted(live: LiveNode, sink: Sink) -> None:
    sink.status = 500
    created = await live.service.jobs.create(
        sink.job_request(max_retries=2, backoff_base_s=0.1, backoff_multiplier=1.0)
    )
    run = await live.wait_for_run(await live.service.jobs.run_now(created.job_id), RunState.DEAD)
    assert [(attempt.attempt, attempt.outcome, attempt.status) for attempt in run.attempts] == [
        (number, AttemptOutcome.FAILED, 500) for number in (1, 2, 3)
    ]
    starts = [attempt.started_ms for attempt in run.attempts]
    assert all(later - earlier >= 100 for earlier, later in pairwise(starts))
    assert [headers["Horae-Fence-Token"] for headers in sink.seen] == ["1", "2", "3"]
    assert [headers.get("Connection") for headers in sink.seen] == [None] * 3, (
        "the last attempt is pooled like any other"
    )


async def test_dead_runs_can_be_redriven_singly_or_per_job(live: LiveNode, sink: Sink) -> None:
    sink.status = 500
    created = await live.service.jobs.create(sink.job_request(max_retries=0))
    runs = [await live.wait_for_run(await live.service.jobs.run_now(created.job_id), RunState.DEAD) for _ in range(3)]
    listed = (await live.service.runs.search(RunFilter(states=(RunState.DEAD,), team="default"), limit=2)).items
    assert [run.run_id for run in listed] == [run.run_id for run in reversed(runs)][:2]
    assert 'horae_dead_runs_total{team="default"} 3.0' in live.service.cluster.metrics_text()[0].decode()
    sink.status = 200
    again = await live.wait_for_run(await live.service.runs.redrive(runs[0].run_id), RunState.SUCCEEDED)
    assert [(attempt.attempt, attempt.outcome) for attempt in again.attempts] == [
        (1, AttemptOutcome.FAILED),
        (2, AttemptOutcome.SUCCEEDED),
    ]
    assert again.token == 2
    done = await live.service.runs.redrive_dead(job_id=created.job_id)
    assert (done.redriven, done.refused, done.remaining) == (2, 0, False)
    await live.wait_for_runs(created.job_id, (RunState.SUCCEEDED,), 3)
    with pytest.raises(Conflict):
        await live.service.runs.redrive(runs[0].run_id)
    with pytest.raises(NotFound):
        await live.service.runs.redrive("nonsense")
    with pytest.raises(NotFound):
        await live.service.runs.redrive_dead(job_id="nonsense")
    assert (await live.service.runs.search(RunFilter(states=(RunState.DEAD,)))).items == []


async def test_retry_after_delays_the_retry(live: LiveNode, sink: Sink) -> None:
    sink.status, sink.headers = 503, {"Retry-After": "1"}
    created = await live.service.jobs.create(
        sink.job_request(backoff_base_s=0.0, delivery="at_most_once", max_retries=1)
    )
    run = await live.wait_for_run(await live.service.jobs.run_now(created.job_id), RunState.RETRYING)
    sink.status = 200
    run = await live.wait_for_run(run, RunState.SUCCEEDED)
    first, second = run.attempts
    assert second.started_ms - first.finished_ms >= 1000


async def test_run_timeout_kills_the_run_despite_remaining_retries(live: LiveNode, sink: Sink) -> None:
    """The attempt timeout is cut to the run's remaining time."""
    sink.may_respond.clear()
    created = await live.service.jobs.create(sink.job_request(timeout_s=60.0, run_timeout_s=0.5))
    run = await live.wait_for_run(await live.service.jobs.run_now(created.job_id), RunState.DEAD)
    assert (run.reason, len(run.attempts), run.attempts_max) == ("run_timeout", 1, 4)
    assert len(live.node.runtime.runner.attempts) == 0


async def test_run_that_misses_its_start_deadline_is_skipped(live: LiveNode, sink: Sink) -> None:
    """Another run of the job blocks it until the bucket owner enforces the deadline."""
    created = await live.service.jobs.create(sink.job_request(overlap_policy="queue_all", start_deadline_s=0.5))
    sink.may_respond.clear()
    first = await live.service.jobs.run_now(created.job_id)
    await live.wait_for_run(first, RunState.CLAIMED, RunState.RUNNING)
    parked = await live.wait_for_run(await live.service.jobs.run_now(created.job_id), RunState.SKIPPED)
    assert (parked.reason, parked.parked) == ("deadline", False)
    sink.may_respond.set()
    await live.wait_for_run(first, RunState.SUCCEEDED)


@pytest.mark.parametrize("events_lost", [False, True])
async def test_cancelled_run_is_killed_within_two_seconds_and_not_retried(
    live: LiveNode, sink: Sink, events_lost: bool
) -> None:
    """If the event is lost, reconciliation finds the stop request."""
    sink.may_respond.clear()
    created = await live.service.jobs.create(sink.job_request())
    run = await live.service.jobs.run_now(created.job_id)
    await sink.arrived.wait()
    live.log.events_lost = events_lost
    started_s = live.clock.monotonic()
    cancelled = await live.service.runs.cancel(run.run_id, reason="enough")
    assert cancelled.effective and live.clock.monotonic() - started_s < 2.0
    assert (cancelled.run.state, cancelled.run.reason) == (RunState.CANCELLED, "cancelled: enough")
    assert [attempt.outcome for attempt in cancelled.run.attempts] == [AttemptOutcome.CANCELLED]
    assert (await live.service.runs.cancel(run.run_id)).run == cancelled.run
    assert len(live.node.runtime.runner.attempts) == 0


async def test_run_cancelled_before_it_is_due_is_withdrawn(live: LiveNode, sink: Sink) -> None:
    created = await live.service.jobs.create(sink.job_request(schedule="@every 1s"))
    run = (await live.wait_for_runs(created.job_id, (RunState.CLAIMED,), 3))[0]
    cancelled = await live.service.runs.cancel(run.run_id)
    assert (cancelled.run.state, cancelled.run.token, cancelled.run.attempts) == (RunState.CANCELLED, 1, ())
    await live.service.jobs.delete(created.job_id)


async def test_long_attempt_is_shown_as_running_and_killed_on_timeout(live: LiveNode, sink: Sink) -> None:
    sink.may_respond.clear()
    created = await live.service.jobs.create(sink.job_request(timeout_s=1.5, max_retries=0))
    run = await live.wait_for_run(await live.service.jobs.run_now(created.job_id), RunState.RUNNING)
    assert run.started_ms is not None
    run = await live.wait_for_run(run, RunState.DEAD)
    assert run.attempts[0].outcome is AttemptOutcome.TIMED_OUT


async def test_no_run_starts_after_its_job_is_deleted(live: LiveNode, sink: Sink) -> None:
    created = await live.service.jobs.create(sink.job_request(schedule="@every 1s"))
    await live.wait_for_runs(created.job_id, (RunState.SUCCEEDED,), 1)
    await live.service.jobs.delete(created.job_id)
    seen = len(sink.seen)
    other = await live.service.jobs.create(JobRequest(name="b", schedule="@every 1s", target=NoopTarget()))
    await live.wait_for_runs(other.job_id, (RunState.SUCCEEDED,), 2)
    assert len(sink.seen) == seen
    page = await live.service.runs.list(created.job_id)
    assert {run.state for run in page.items} == {RunState.SUCCEEDED, RunState.SKIPPED}
    assert {run.reason for run in page.items if run.state is RunState.SKIPPED} == {"superseded"}


async def test_overlap_skip_records_the_overlapping_tick(live: LiveNode, sink: Sink) -> None:
    sink.may_respond.clear()
    created = await live.service.jobs.create(sink.job_request(schedule="@every 1s", overlap_policy="skip"))
    (skipped, *_) = await live.wait_for_runs(created.job_id, (RunState.SKIPPED,), 1)
    assert skipped.reason is not None and skipped.reason.startswith("overlap: ")
    await sink.arrived.wait()
    assert len(sink.seen) == 1
    sink.may_respond.set()
    await live.wait_for_runs(created.job_id, (RunState.SUCCEEDED,), 2)


async def test_late_one_off_within_its_grace_runs_immediately(live: LiveNode) -> None:
    run_at = rfc3339(live.clock.wall_ms() - 30_000)
    created = await live.service.jobs.create(JobRequest(name="a", run_at=run_at, target=NoopTarget()))
    await live.wait_for_runs(created.job_id, (RunState.SUCCEEDED,), 1)
    view, _ = await live.service.jobs.get(created.job_id)
    assert view.next_run_ms is None


async def test_paused_node_opens_a_new_session_and_its_stale_result_is_fenced(live: LiveNode, sink: Sink) -> None:
    """The session expires and the target responds while the node is paused."""
    await live.wait_for_session()
    sink.may_respond.clear()
    created = await live.service.jobs.create(sink.job_request())
    run = await live.service.jobs.run_now(created.job_id)
    await sink.arrived.wait()
    with live.read_view() as view:
        session = view.session("n1")
    assert session is not None
    # Simulate a 30 s pause: the leader expires the session and this node misses the event.
    expired = ExpireSession(
        now_ms=live.clock.wall_ms(), node="n1", incarnation=session.incarnation, renewal=session.renewal + 10
    )
    live.log.events_lost = True
    live.log.apply([encode_command(expired)])
    live.log.events_lost = False
    live.clock.ahead_s = 30.0
    sink.may_respond.set()
    run = await live.wait_for_run(run, RunState.SUCCEEDED)
    assert [attempt.outcome for attempt in run.attempts] == [AttemptOutcome.LOST, AttemptOutcome.SUCCEEDED]
    assert run.token == 2
    with live.read_view() as view:
        assert view.counters().fenced_writes == 1


async def test_claims_are_reconciled_when_their_events_are_lost(live: LiveNode) -> None:
    await live.wait_for_session()
    live.log.events_lost = True
    created = await live.service.jobs.create(JobRequest(name="a", schedule="@every 1h", target=NoopTarget()))
    run = await live.service.jobs.run_now(created.job_id)
    assert (await live.wait_for_run(run, RunState.SUCCEEDED)).attempt == 1


async def test_leader_rebalances_on_a_buckets_moved_event(monkeypatch: pytest.MonkeyPatch, live: LiveNode) -> None:
    monkeypatch.setattr(coordinator, "BALANCE_CHECK_EVERY_S", 1e9)

    def given() -> bool | None:
        with live.read_view() as view:
            return {owner.node for owner in view.buckets()} == {"n1"} or None

    def renewed() -> bool | None:
        with live.read_view() as view:
            session = view.session("n1")
        return (session is not None and session.renewal > 0) or None

    await live.wait_until(given)
    await live.wait_until(renewed)  # By now the leader has found the buckets balanced.
    take = AssignBuckets(now_ms=live.clock.wall_ms(), moves=(BucketMove(bucket=0, expected_epoch=1, node=None),))
    live.log.apply([encode_command(take)])
    assert given() is None
    await live.wait_until(given)


async def test_lost_responses_create_no_duplicate_runs(live: LiveNode) -> None:
    await live.wait_for_session()
    created = await live.service.jobs.create(JobRequest(name="a", schedule="@every 1s", target=NoopTarget()))
    live.log.error_after_apply = OutcomeUnknown("lost")
    await live.wait_for_runs(created.job_id, (RunState.SUCCEEDED,), 2)
    live.log.error_after_apply = None
    runs = await live.wait_for_runs(created.job_id, (RunState.SUCCEEDED,), 4)
    assert all(len(run.attempts) == 1 for run in runs)
    assert len({run.due_ms for run in runs}) == len(runs)


async def test_burst_of_noops_starts_within_a_second(live: LiveNode) -> None:
    """See dkron#1177."""
    await live.wait_for_session()
    at_ms = live.clock.wall_ms() + 1500
    requests = [JobRequest(name=f"j{number}", run_at=rfc3339(at_ms), target=NoopTarget()) for number in range(100)]
    now_ms = live.clock.wall_ms()
    jobs = [admit(request, job_id=f"J{number}", now_ms=now_ms) for number, request in enumerate(requests)]
    live.log.apply([encode_command(PutJob(now_ms=now_ms, job=job)) for job in jobs])

    def all_done() -> bool | None:
        with live.read_view() as view:
            return True if view.counters().runs_succeeded == 100 else None

    await live.wait_until(all_done)
    fires = [command for command in map(decode_command, live.log.commands) if isinstance(command, Fire)]
    assert sum(len(fire.items) for fire in fires) == 100
    finishes = [command for command in map(decode_command, live.log.commands) if isinstance(command, Finish)]
    assert max(finish.started_ms for finish in finishes) < at_ms + 1000
    assert min(finish.started_ms for finish in finishes) >= at_ms


async def test_shutdown_requeues_claims_and_ends_the_session(live: LiveNode, sink: Sink) -> None:
    await live.wait_for_session()
    sink.may_respond.clear()
    ahead = await live.service.jobs.create(JobRequest(name="b", schedule="@every 3s", target=NoopTarget()))
    created = await live.service.jobs.create(sink.job_request())
    held = await live.service.jobs.run_now(created.job_id)
    await sink.arrived.wait()
    await live.wait_for_runs(ahead.job_id, (RunState.CLAIMED,), 1)
    live.node.runtime.stop()
    assert "shutting down" in (live.service.cluster.ready() or "")
    asyncio.get_running_loop().call_later(0.3, sink.may_respond.set)
    run = await live.wait_for_run(held, *FINAL_STATES)
    assert run.state is RunState.SUCCEEDED, "running attempts may finish"

    def ended() -> bool | None:
        with live.read_view() as view:
            session = view.session("n1")
        return True if session is not None and not session.live else None

    await live.wait_until(ended)
    with live.read_view() as view:
        states = {run.state for run in view.runs_of_job(ahead.job_id, limit=100).items}
    assert RunState.CLAIMED not in states and RunState.QUEUED in states
    renewals = [command for command in map(decode_command, live.log.commands) if isinstance(command, RenewSession)]
    assert renewals[-1].draining


async def test_shutdown_transfers_leadership_last(idle: LiveNode) -> None:
    """The node's own coordinator must move its buckets first."""
    work = asyncio.create_task(idle.node.runtime.run())
    await idle.wait_for_session()
    assert idle.log.transfers == []
    idle.node.runtime.stop()
    await work
    assert idle.log.transfers == [idle.log.index]
    with idle.read_view() as view:
        session = view.session("n1")
    assert session is not None and not session.live


async def test_failed_leadership_transfer_does_not_block_shutdown(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def closed(*, timeout_s: float) -> bool:
        raise LogClosed

    monkeypatch.setattr(idle.log, "transfer_leadership", closed)
    work = asyncio.create_task(idle.node.runtime.run())
    await idle.wait_for_session()
    idle.node.runtime.stop()
    await work
