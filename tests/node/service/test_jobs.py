"""Creating, reading and deleting jobs."""

import asyncio

import pytest

from node.base.clock import rfc3339
from node.interface.errors import Conflict, Invalid, Malformed, NotFound, PreconditionFailed, Unavailable
from node.interface.jobs import JobCreated, JobFilter
from raftlog.base import errors as log_errors
from statemachine.model.records import RunKind, RunState
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import ExpireSession
from tests.support.node.fixtures import LiveNode
from tests.support.node.jobs import job_request, session_of


async def test_created_job_is_immediately_readable_and_listed(idle: LiveNode) -> None:
    created = await idle.service.jobs.create(job_request(team="red"))
    assert created.created and created.version == 1
    view, read = await idle.service.jobs.get(created.job_id)
    assert (view.job.name, view.next_run_ms) == ("a", created.next_run_ms)
    assert (read.applied_index, read.stale_s) == (1, 0.0)
    for page in (
        await idle.service.jobs.list(),
        await idle.service.jobs.list(where=JobFilter(team="red")),
        await idle.service.jobs.list(where=JobFilter(name="a")),
        await idle.service.jobs.list(where=JobFilter(team="red", name="a")),
    ):
        assert [item.job.job_id for item in page.items] == [created.job_id]
    assert (await idle.service.jobs.list(where=JobFilter(team="blue"))).items == []
    assert (await idle.service.jobs.list(where=JobFilter(name="b"))).items == []


async def test_idempotency_key_replays_the_same_body_and_rejects_another(idle: LiveNode) -> None:
    first = await idle.service.jobs.create(job_request(args={"a": 1, "b": 2}), idempotency_key="k")
    again = await idle.service.jobs.create(job_request(args={"b": 2, "a": 1}, idempotency_key="k"))
    assert (again.job_id, again.created, again.next_run_ms) == (first.job_id, False, first.next_run_ms)
    with pytest.raises(Conflict, match="idempotency key"):
        await idle.service.jobs.create(job_request(args={"a": 2}), idempotency_key="k")
    other_team = await idle.service.jobs.create(job_request(team="red"), idempotency_key="k")
    assert other_team.created


async def test_retry_after_run_at_has_passed_returns_the_original_job(idle: LiveNode) -> None:
    once = job_request(schedule=None, run_at=rfc3339(idle.clock.wall_ms() + 60_000))
    first = await idle.service.jobs.create(once, idempotency_key="k")
    idle.clock.ahead_s = 24 * 3600
    again = await idle.service.jobs.create(once, idempotency_key="k")
    assert (again.job_id, again.created) == (first.job_id, False)
    for body, key in (
        (once, "another"),
        (once, None),
        (job_request(schedule=None, run_at="2020-01-01T00:00:00Z"), "k"),
    ):
        with pytest.raises(Invalid):
            await idle.service.jobs.create(body, idempotency_key=key)
    idle.clock.ahead_s = 8 * 24 * 3600
    with pytest.raises(Invalid):
        await idle.service.jobs.create(once, idempotency_key="k")


async def test_job_name_is_unique_within_a_team(idle: LiveNode) -> None:
    await idle.service.jobs.create(job_request())
    with pytest.raises(Conflict) as caught:
        await idle.service.jobs.create(job_request())
    assert caught.value.errors[0].path == "name"


async def test_pagination_is_stable_when_jobs_are_deleted(idle: LiveNode) -> None:
    created = [(await idle.service.jobs.create(job_request(f"j{number}"))).job_id for number in range(5)]
    first = await idle.service.jobs.list(limit=2)
    assert [item.job.job_id for item in first.items] == created[:2]
    await idle.service.jobs.delete(created[1])
    await idle.service.jobs.delete(created[2])
    second = await idle.service.jobs.list(limit=2, cursor=first.next_cursor)
    assert [item.job.job_id for item in second.items] == created[3:]
    assert second.next_cursor is None


@pytest.mark.parametrize("cursor", ["", "%%%", "MTI", "AAAA", "x" * 5000, "ä"])
async def test_malformed_cursor_is_rejected(idle: LiveNode, cursor: str) -> None:
    with pytest.raises(Malformed):
        await idle.service.jobs.list(cursor=cursor)


async def test_cursor_is_bound_to_its_list(idle: LiveNode) -> None:
    created = [(await idle.service.jobs.create(job_request(f"j{number}"))).job_id for number in range(3)]
    for job_id in (*created[:2], *created[:2]):
        await idle.service.jobs.run_now(job_id)
    of_jobs = (await idle.service.jobs.list(limit=1)).next_cursor
    of_runs = (await idle.service.runs.list(created[0], limit=1)).next_cursor
    assert of_jobs and of_runs
    for call in (
        idle.service.jobs.list(cursor=of_runs),
        idle.service.runs.list(created[0], cursor=of_jobs),
        idle.service.runs.list(created[1], cursor=of_runs),
        idle.service.jobs.list(cursor=of_jobs[:-2]),
    ):
        with pytest.raises(Malformed):
            await call


async def test_deleted_job_is_not_found_but_keeps_its_history(idle: LiveNode) -> None:
    created = await idle.service.jobs.create(job_request())
    run = await idle.service.jobs.run_now(created.job_id)
    await idle.service.jobs.delete(created.job_id)
    for call in (
        idle.service.jobs.get(created.job_id),
        idle.service.jobs.delete(created.job_id),
        idle.service.jobs.run_now(created.job_id),
    ):
        with pytest.raises(NotFound):
            await call
    page = await idle.service.runs.list(created.job_id)
    assert [item.run_id for item in page.items] == [run.run_id]
    assert (await idle.service.jobs.create(job_request())).created, "its name is free again"


async def test_delete_with_expected_version_is_conditional(idle: LiveNode) -> None:
    created = await idle.service.jobs.create(job_request())
    with pytest.raises(PreconditionFailed):
        await idle.service.jobs.delete(created.job_id, expected_version=7)
    await idle.service.jobs.delete(created.job_id, expected_version=1)


async def test_run_now_creates_a_manual_run_with_its_own_args(idle: LiveNode) -> None:
    created = await idle.service.jobs.create(job_request(args={"a": 1}))
    run = await idle.service.jobs.run_now(created.job_id, args={"a": 2})
    assert (run.kind, run.state, run.args) == (RunKind.MANUAL, RunState.QUEUED, b'{"a":2}')
    assert (await idle.service.runs.get(run.run_id))[0] == run
    with pytest.raises(NotFound):
        await idle.service.jobs.run_now("01JDAAAAAAAAAAAAAAAAAAAAAA")


async def test_run_now_with_the_same_key_creates_one_run(idle: LiveNode) -> None:
    created = await idle.service.jobs.create(job_request())
    first = await idle.service.jobs.run_now(created.job_id, args={"a": 2}, idempotency_key="k")
    idle.clock.ahead_s = 5
    assert await idle.service.jobs.run_now(created.job_id, args={"a": 2}, idempotency_key="k") == first
    with pytest.raises(Conflict, match="idempotency key"):
        await idle.service.jobs.run_now(created.job_id, args={"a": 3}, idempotency_key="k")
    assert (await idle.service.jobs.run_now(created.job_id, args={"a": 2})).run_id != first.run_id


async def test_local_read_needs_no_quorum_and_reports_staleness(idle: LiveNode) -> None:
    created = await idle.service.jobs.create(job_request())
    await idle.service.jobs.get(created.job_id)
    idle.log.cut = log_errors.OutcomeUnknown()
    view, read = await idle.service.jobs.get(created.job_id, consistency="local")
    assert view.job.name == "a"
    assert 0 < read.stale_s < 60
    with pytest.raises(Unavailable):
        await idle.service.jobs.get(created.job_id)


async def test_preview_uses_the_job_hash_fields_and_jitter(idle: LiveNode) -> None:
    created = await idle.service.jobs.create(job_request(schedule="H * * * *", jitter_s=600, tz="UTC"))
    shown = await idle.service.jobs.preview(schedule=("H * * * *",), tz="UTC", count=2, job_id=created.job_id)
    assert shown.ticks_ms[0] + shown.jitter_ms == created.next_run_ms
    assert 0 < shown.jitter_ms <= 600_000
    plain = await idle.service.jobs.preview(schedule=("0 2 * * *",), tz="Europe/Berlin", from_ms=0, count=3)
    assert list(plain.ticks_ms) == [3_600_000 + day * 86_400_000 for day in range(3)]
    assert "02:00" in plain.description
    assert (await idle.service.jobs.preview(schedule=("30 2 * * *",), tz="Europe/Berlin")).special != []
    with pytest.raises(Invalid) as caught:
        await idle.service.jobs.preview(schedule=("0 25 * * *",), tz="UTC")
    assert caught.value.errors[0].path == "schedule"
    with pytest.raises(NotFound):
        await idle.service.jobs.preview(schedule=(), tz="UTC", job_id="01JDAAAAAAAAAAAAAAAAAAAAAA")


async def test_delete_waits_for_a_claim_beyond_the_run_scan_limit(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another node holds an unstarted claim on the job's oldest run."""
    monkeypatch.setattr("statemachine.queries.read_view.RUNS_SCAN_MAX", 2)
    now_ms = idle.clock.wall_ms()
    idle.log.apply([encode_command(session_of("n2", now_ms))])
    job_id = (await idle.service.jobs.create(job_request())).job_id
    held, *_ = [await idle.service.jobs.run_now(job_id) for _ in range(6)]
    assert (await idle.service.runs.get(held.run_id))[0].state is RunState.CLAIMED
    delete = asyncio.create_task(idle.service.jobs.delete(job_id))
    done, _ = await asyncio.wait({delete}, timeout=0.1)
    assert not done
    idle.log.apply([encode_command(ExpireSession(now_ms=now_ms, node="n2", incarnation=1, renewal=0))])
    await asyncio.wait_for(delete, 5)


async def test_concurrent_creates_share_a_log_entry_but_not_their_results(idle: LiveNode) -> None:
    creates = [idle.service.jobs.create(job_request(name=name)) for name in "aab"]
    first, duplicate, other = await asyncio.gather(*creates, return_exceptions=True)
    assert isinstance(first, JobCreated) and isinstance(duplicate, Conflict) and isinstance(other, JobCreated)
    view, read = await idle.service.jobs.get(other.job_id)
    assert (view.job.name, read.applied_index) == ("b", 1)
