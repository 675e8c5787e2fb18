"""Updating, pausing, resuming and deleting jobs."""

import asyncio
from contextlib import nullcontext
from typing import Any

import pytest
from msgspec.structs import replace

from node.base.clock import rfc3339
from node.interface.errors import Conflict, Invalid, NotFound, PreconditionFailed, Unavailable
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import BUCKETS, Job, RunState, SkipReason
from statemachine.model.targets import NoopTarget
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import (
    AssignBuckets,
    BucketMove,
    DeleteJob,
    ExpireSession,
    Fire,
    FireItem,
    FireRun,
    FireSkip,
    OpenSession,
    PutJob,
    Withdraw,
)
from tests.support.node.fixtures import LiveNode
from tests.support.node.jobs import job_request, session_of

HOUR_MS = 3_600_000


def advance_clock(idle: LiveNode, by_s: float) -> None:
    """Advance the node's clock."""
    idle.clock.ahead_s += by_s


async def skips_of(idle: LiveNode, job_id: str) -> list[tuple[str | None, int]]:
    page = await idle.service.runs.list(job_id, states=(RunState.SKIPPED,))
    return [(run.reason, run.count) for run in page.items]


async def test_paused_job_has_a_reason_and_no_next_run(idle: LiveNode) -> None:
    job_id = (await idle.service.jobs.create(job_request())).job_id
    changed = await idle.service.jobs.pause(job_id, reason="flood")
    assert changed.effective
    job = changed.view.job
    assert (changed.view.next_run_ms, job.pause_reason, job.version) == (None, "flood", 2)
    assert job.paused_ms is not None and abs(job.paused_ms - idle.clock.wall_ms()) < 60_000
    again = await idle.service.jobs.pause(job_id, reason="other")
    assert again.view.job == job
    with pytest.raises(PreconditionFailed):
        await idle.service.jobs.pause(job_id, expected_version=1)
    with pytest.raises(NotFound):
        await idle.service.jobs.pause("nothing")


async def test_resume_from_now_records_the_pause_as_one_skip(idle: LiveNode) -> None:
    """Resuming a per-second job after a year is fast and writes one record (kubernetes#42649)."""
    job_id = (await idle.service.jobs.create(job_request(schedule="@every 1s"))).job_id
    await idle.service.jobs.pause(job_id)
    advance_clock(idle, 365 * 24 * 3600)
    async with asyncio.timeout(2):
        changed = await idle.service.jobs.resume(job_id)
    now_ms = idle.clock.wall_ms()
    assert changed.effective and changed.view.job.paused_ms is None
    assert changed.view.next_run_ms is not None and now_ms - 5000 < changed.view.next_run_ms <= now_ms + 1000
    ((reason, count),) = await skips_of(idle, job_id)
    assert reason == SkipReason.PAUSED and abs(count - 365 * 24 * 3600) < 10
    again = await idle.service.jobs.resume(job_id)
    assert again.view.job == changed.view.job


async def test_resume_from_paused_at_leaves_missed_ticks_to_the_misfire_policy(idle: LiveNode) -> None:
    created = await idle.service.jobs.create(job_request(schedule="@every 1h"))
    await idle.service.jobs.pause(created.job_id)
    advance_clock(idle, 10 * 3600)
    changed = await idle.service.jobs.resume(created.job_id, since="paused_at")
    assert changed.view.next_run_ms == created.next_run_ms
    assert await skips_of(idle, created.job_id) == []


async def test_resume_keeps_a_future_tick_that_was_fired_ahead(idle: LiveNode) -> None:
    """The run that the pause withdrew is created again."""
    created = await idle.service.jobs.create(job_request(schedule="@every 1h"))
    due_ms = created.next_run_ms
    assert due_ms is not None
    fire_ahead(idle, created.job_id, due_ms)
    await idle.service.jobs.pause(created.job_id)
    for since in ("now", "paused_at"):
        changed = await idle.service.jobs.resume(created.job_id, since=since)
        assert changed.view.next_run_ms == due_ms
        paused = await idle.service.jobs.pause(created.job_id)
        assert paused.view.job.first_due_ms == due_ms


def fire_ahead(idle: LiveNode, job_id: str, due_ms: int, skip: FireSkip | None = None) -> None:
    """Fire or skip a tick regardless of the clock, leaving its run unclaimed."""
    now_ms = due_ms - 1000
    idle.log.apply([encode_command(session_of("n2", now_ms))])
    moves = tuple(BucketMove(bucket=bucket, expected_epoch=0, node="n2") for bucket in range(BUCKETS))
    run = FireRun(due_ms=due_ms, release_ms=due_ms)
    item = FireItem(job_id=job_id, expected_ms=due_ms, version=1, epoch=1, runs=(run,), next_ms=due_ms + HOUR_MS)
    if skip is not None:
        item = replace(item, runs=(), skips=(skip,), next_ms=skip.until_ms + 10_000)
    idle.log.apply(
        [
            encode_command(AssignBuckets(now_ms=now_ms, moves=moves)),
            encode_command(Fire(now_ms=now_ms, node="n2", items=(item,))),
        ]
    )
    idle.log.apply([encode_command(ExpireSession(now_ms=now_ms, node="n2", incarnation=1, renewal=0))])
    advance_clock(idle, (now_ms - idle.clock.wall_ms()) / 1000)


async def test_change_waits_for_a_long_overdue_claim(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """Another node holds an unstarted claim that was due two days ago."""
    monkeypatch.setattr("node.service.jobs.effects.SLICE_MAX", 1)
    held = await held_elsewhere(idle)
    advance_clock(idle, 2 * 24 * 3600)
    pause = asyncio.create_task(idle.service.jobs.pause(held.job_id))
    done, _ = await asyncio.wait({pause}, timeout=0.1)
    assert not done
    command = Withdraw(now_ms=idle.clock.wall_ms(), run_id=held.run_id, token=held.token, reason="superseded")
    idle.log.apply([encode_command(command)])
    changed = await asyncio.wait_for(pause, 5)
    assert changed.effective


async def test_change_succeeds_if_the_job_is_deleted_while_it_waits(idle: LiveNode) -> None:
    """This happens to an auto-delete job if the change leaves it no ticks."""
    held = await held_elsewhere(idle)
    pause = asyncio.create_task(idle.service.jobs.pause(held.job_id))
    done, _ = await asyncio.wait({pause}, timeout=0.1)
    assert not done
    now_ms = idle.clock.wall_ms()
    withdraw = Withdraw(now_ms=now_ms, run_id=held.run_id, token=held.token, reason="superseded")
    idle.log.apply([encode_command(withdraw), encode_command(DeleteJob(now_ms=now_ms, job_id=held.job_id))])
    changed = await asyncio.wait_for(pause, 5)
    assert (changed.effective, changed.view.job.version, changed.view.next_run_ms) == (True, 2, None)


@pytest.mark.parametrize("change", ["pause", "update", "delete"])
async def test_change_reports_when_it_is_not_effective_in_time(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    monkeypatch.setattr("node.service.jobs.effects.EFFECTIVE_TIMEOUT_S", 0.05)
    job_id = (await held_elsewhere(idle)).job_id
    if change == "delete":
        assert (await idle.service.jobs.delete(job_id)).effective is False
    elif change == "pause":
        assert (await idle.service.jobs.pause(job_id)).effective is False
        assert (await idle.service.jobs.pause(job_id)).effective is False, "a retry is not effective either"
    else:
        assert (await idle.service.jobs.update(job_id, job_request(args=1))).effective is False


async def test_change_ignores_claims_of_other_jobs_and_the_new_version(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.service.jobs.effects.EFFECTIVE_TIMEOUT_S", 0.05)
    await held_elsewhere(idle)
    job_id = (await idle.service.jobs.create(job_request("b"))).job_id
    await idle.service.jobs.pause(job_id)
    await idle.service.jobs.run_now(job_id)
    assert (await idle.service.jobs.pause(job_id)).effective


async def held_elsewhere(idle: LiveNode) -> Any:
    """Return a run that is claimed by a node that never responds."""
    idle.log.apply([encode_command(OpenSession(**{**as_fields(session_of("n2", idle.clock.wall_ms())), "slots": 3}))])
    job_id = (await idle.service.jobs.create(job_request())).job_id
    run = await idle.service.jobs.run_now(job_id)
    found = (await idle.service.runs.get(run.run_id))[0]
    assert found.state is RunState.CLAIMED
    return found


def as_fields(command: OpenSession) -> dict[str, Any]:
    return {name: getattr(command, name) for name in command.__struct_fields__}


async def test_update_replaces_the_definition_and_keeps_server_fields(idle: LiveNode) -> None:
    created = await idle.service.jobs.create(job_request(args=1, labels={"a": "b"}))
    before = (await idle.service.jobs.get(created.job_id))[0].job
    changed = await idle.service.jobs.update(created.job_id, job_request(schedule="@every 2h", args=2))
    job = changed.view.job
    assert changed.effective
    assert (job.version, job.expressions, job.args, job.labels) == (2, ("@every 2h",), b"2", {})
    assert (job.created_ms, job.job_id) == (before.created_ms, before.job_id)
    assert job.updated_ms >= before.updated_ms
    same = await idle.service.jobs.update(created.job_id, job_request(schedule="@every 2h", args=2))
    assert same.view.job == job, "the same definition is no change"


async def test_update_with_expected_version_is_conditional(idle: LiveNode) -> None:
    job_id = (await idle.service.jobs.create(job_request())).job_id
    await idle.service.jobs.update(job_id, job_request(args=1), expected_version=1)
    with pytest.raises(PreconditionFailed):
        await idle.service.jobs.update(job_id, job_request(args=2), expected_version=1)
    with pytest.raises(PreconditionFailed):
        await idle.service.jobs.resume(job_id, expected_version=1)


async def test_update_is_validated_like_a_create(idle: LiveNode) -> None:
    job_id = (await idle.service.jobs.create(job_request())).job_id
    await idle.service.jobs.create(job_request("b"))
    for body, path in (
        (job_request(schedule="0 25 * * *", tz="UTC"), "schedule"),
        (job_request(priority=11), "priority"),
        (job_request(team="red"), "team"),
        (job_request(idempotency_key="k"), "idempotency_key"),
        (job_request(schedule=None, run_at="2020-01-01T00:00:00Z"), "run_at"),
    ):
        with pytest.raises(Invalid) as caught:
            await idle.service.jobs.update(job_id, body)
        assert [error.path for error in caught.value.errors] == [path]
    with pytest.raises(Conflict):
        await idle.service.jobs.update(job_id, job_request("b"))
    with pytest.raises(NotFound):
        await idle.service.jobs.update("nothing", job_request())


async def test_changed_job_continues_after_ticks_that_were_skipped_ahead(idle: LiveNode) -> None:
    """A calendar already skipped two future ticks, and a tick must never get a second record."""
    created = await idle.service.jobs.create(job_request(schedule="@every 10s"))
    due_ms = created.next_run_ms
    assert due_ms is not None
    closed = FireSkip(from_ms=due_ms, until_ms=due_ms + 10_000, count=2, reason=SkipReason.CALENDAR)
    fire_ahead(idle, created.job_id, due_ms, closed)
    changed = await idle.service.jobs.update(created.job_id, job_request(schedule="@every 10s", labels={"a": "b"}))
    assert changed.view.next_run_ms == due_ms + 20_000
    for since in ("now", "paused_at"):
        await idle.service.jobs.pause(created.job_id)
        changed = await idle.service.jobs.resume(created.job_id, since=since)
        assert changed.view.next_run_ms == due_ms + 20_000
    changed = await idle.service.jobs.update(created.job_id, job_request(schedule="@every 1s"))
    assert changed.view.next_run_ms == due_ms + 11_000


@pytest.mark.parametrize("is_paused", [False, True])
async def test_one_off_can_be_moved_to_an_unused_past_time(idle: LiveNode, is_paused: bool) -> None:
    jobs, due_ms = idle.service.jobs, idle.clock.wall_ms() + 20_000
    job_id = (await jobs.create(job_request(schedule=None, run_at=rfc3339(due_ms)))).job_id
    if is_paused:
        await jobs.pause(job_id)
    advance_clock(idle, 21)
    await jobs.update(job_id, job_request())
    changed = await jobs.update(job_id, job_request(schedule=None, run_at=rfc3339(due_ms + 1)))
    assert changed.view.job.run_at_ms == due_ms + 1 >= changed.view.job.first_due_ms  # A due tick goes first.


@pytest.mark.parametrize(
    ("ahead_s", "late_s", "is_accepted"), [(5, 1, True), (5, 30, False), (600, 30, False), (3600, 30, True)]
)
async def test_one_off_cannot_return_to_a_tick_that_may_be_archived(
    idle: LiveNode, ahead_s: int, late_s: int, is_accepted: bool
) -> None:
    """The job is changed `ahead_s` before its tick, and changed back `late_s` after it."""
    once = job_request(schedule=None, run_at=rfc3339(idle.clock.wall_ms() + ahead_s * 1000))
    job_id = (await idle.service.jobs.create(once)).job_id
    await idle.service.jobs.update(job_id, job_request(schedule=None, run_in=86_400))
    advance_clock(idle, ahead_s + late_s)
    with nullcontext() if is_accepted else pytest.raises(Invalid, check=lambda error: error.errors[0].path == "run_at"):
        await idle.service.jobs.update(job_id, once)


async def test_one_off_cannot_be_moved_before_its_skipped_tick(idle: LiveNode) -> None:
    created = await idle.service.jobs.create(job_request(schedule=None, run_at=rfc3339(idle.clock.wall_ms() + HOUR_MS)))
    due_ms = created.next_run_ms
    assert due_ms is not None
    fire_ahead(idle, created.job_id, due_ms, FireSkip(from_ms=due_ms, until_ms=due_ms, count=1, reason="paused"))
    elsewhere = job_request(schedule=None, run_at=rfc3339(due_ms - 1))
    with pytest.raises(Invalid) as rejected:
        await idle.service.jobs.update(created.job_id, elsewhere)
    assert [error.path for error in rejected.value.errors] == ["run_at"]


async def test_update_keeps_unfired_past_ticks(idle: LiveNode) -> None:
    """No ticks are fired here. The overdue ticks outlast a new label and a new schedule."""
    created = await idle.service.jobs.create(job_request(schedule="@every 1m"))
    advance_clock(idle, 300)
    kept = await idle.service.jobs.update(created.job_id, job_request(schedule="@every 1m", labels={"a": "b"}))
    assert kept.view.next_run_ms == created.next_run_ms
    moved = await idle.service.jobs.update(created.job_id, job_request(schedule="@every 1h"))
    assert moved.view.next_run_ms == created.next_run_ms
    assert await skips_of(idle, created.job_id) == []


async def test_overdue_one_off_can_be_updated(idle: LiveNode) -> None:
    once: JobRequest = job_request(schedule=None, run_at=rfc3339(idle.clock.wall_ms() + 60_000))
    created = await idle.service.jobs.create(once)
    advance_clock(idle, 3600)
    changed = await idle.service.jobs.update(
        created.job_id, JobRequest(name="a", run_at=once.run_at, target=NoopTarget(), labels={"a": "b"})
    )
    assert changed.view.next_run_ms == created.next_run_ms, "the unfired tick is kept"


async def test_update_keeps_a_job_paused(idle: LiveNode) -> None:
    job_id = (await idle.service.jobs.create(job_request())).job_id
    await idle.service.jobs.pause(job_id, reason="x")
    advance_clock(idle, 3 * 3600)
    changed = await idle.service.jobs.update(job_id, job_request(schedule="@every 30m"))
    assert (changed.view.job.pause_reason, changed.view.next_run_ms) == ("x", None)
    await idle.service.jobs.resume(job_id)
    ((reason, count),) = await skips_of(idle, job_id)
    assert (reason, count) == (SkipReason.PAUSED, 3), "ticks of the schedule that applied during the pause"


async def test_pause_with_the_same_key_applies_once(idle: LiveNode) -> None:
    job_id = (await idle.service.jobs.create(job_request())).job_id
    await idle.service.jobs.pause(job_id, idempotency_key="k")
    await idle.service.jobs.resume(job_id, idempotency_key="l")
    again = await idle.service.jobs.pause(job_id, idempotency_key="k")
    assert again.view.job.paused_ms is None, "a late retry of the first pause has no effect"
    with pytest.raises(Conflict):
        await idle.service.jobs.pause(job_id, reason="else", idempotency_key="k")


@pytest.mark.slow
async def test_change_gives_up_after_repeated_conflicts(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    job_id = (await idle.service.jobs.create(job_request())).job_id
    await idle.service.jobs.create(job_request("b"))
    monkeypatch.setattr("node.service.jobs.puts.RETRY_CODES", ("name_taken",))
    with pytest.raises(Unavailable):
        await idle.service.jobs.update(job_id, job_request("b"))


@pytest.mark.slow
async def test_pause_withdraws_runs_created_ahead(live: LiveNode) -> None:
    """The next few seconds' ticks already have runs, and none of them may start after the pause."""
    job_id = (await live.service.jobs.create(job_request(schedule="@every 1s"))).job_id
    await live.wait_for_runs(job_id, (RunState.SUCCEEDED,), 1)
    changed = await live.service.jobs.pause(job_id)
    assert changed.effective
    paused_ms = changed.view.job.paused_ms
    page = await live.service.runs.list(job_id, limit=500)
    states = {run.state for run in page.items}
    assert states <= {RunState.SUCCEEDED, RunState.SKIPPED}
    ahead = [run for run in page.items if run.due_ms > (paused_ms or 0) + 100]
    assert ahead and all(run.reason == SkipReason.PAUSED for run in ahead)
    await live.service.jobs.resume(job_id)
    again = await live.wait_for_runs(job_id, (RunState.SUCCEEDED,), len(page.items) - len(ahead) + 1)
    assert again[0].due_ms > (paused_ms or 0)


async def test_missed_ticks_are_caught_up_in_order(live: LiveNode) -> None:
    """Each run has its own due time, across several batches, and newer ticks follow them."""
    await live.wait_for_session()
    now_ms = live.clock.wall_ms()
    first_ms = now_ms // 10_000 * 10_000 - 600_000
    job = Job(
        job_id="01JDAAAAAAAAAAAAAAAAAAAAAA",
        name="a",
        team="default",
        expressions=("@every 10s",),
        target=NoopTarget(),
        misfire_policy="catch_up",
        created_ms=now_ms,
        updated_ms=now_ms,
        first_due_ms=first_ms,
    )
    live.log.apply([encode_command(PutJob(now_ms=now_ms, job=job))])
    runs = await live.wait_for_runs(job.job_id, (RunState.SUCCEEDED,), 50)
    caught_up = sorted((run for run in runs if run.catch_up), key=lambda run: run.due_ms)
    assert [run.due_ms for run in caught_up] == [first_ms + 10_000 * number for number in range(len(caught_up))]
    started = [run.started_ms or 0 for run in caught_up]
    assert started == sorted(started) and len(caught_up) > 40
