"""The backfill service."""

import datetime

import pytest
from msgspec.structs import replace

from node.base.config import NodeConfig
from node.interface.errors import Conflict, Invalid
from node.policy.resources import CalendarRequest
from node.runner.assignment import AttemptBuilder, MemberCallbacks
from node.runner.target_secrets import CachedSecrets
from statemachine.dispatch.dispatcher import claim_event
from statemachine.model.records import Backfill, RunKind, RunState
from tests.support.node.fixtures import LiveNode
from tests.support.node.jobs import job_request
from tests.support.node.runner import NO_SECRETS

HOUR_MS = 3_600_000


async def test_each_tick_of_the_range_gets_one_run(live: LiveNode) -> None:
    """The range is half-open and is processed in several steps."""
    to_ms = live.clock.wall_ms() // 60_000 * 60_000
    from_ms = to_ms - 150 * 60_000
    job_id = (await live.service.jobs.create(job_request(schedule="@every 1m", args={"a": 1}))).job_id
    plan = await live.service.backfills.plan(job_id, from_ms=from_ms, to_ms=to_ms)
    assert (plan.count, plan.first_ms, plan.last_ms) == (150, from_ms, to_ms - 60_000)
    started = await live.service.backfills.start(job_id, from_ms=from_ms, to_ms=to_ms, args={"b": 2})
    assert started.backfill.state == "running"

    def completed() -> Backfill | None:
        with live.read_view() as state:
            found = state.backfill(started.backfill.backfill_id)
        return found if found is not None and found.state == "completed" else None

    done = await live.wait_until(completed)
    assert done.made == 150
    runs = [run for run in (await live.service.runs.list(job_id, limit=500)).items if run.kind is RunKind.BACKFILL]
    assert sorted(run.due_ms for run in runs) == list(range(from_ms, to_ms, 60_000))
    assert {(run.state, run.args) for run in runs} == {(RunState.SUCCEEDED, None)}, "args are not copied into runs"
    with live.read_view() as state:
        work = AttemptBuilder(
            MemberCallbacks(NodeConfig(node="n1", http="", raft=""), tuple), CachedSecrets(NO_SECRETS)
        ).build(state, claim_event(replace(runs[0], session=1)))
    assert work is not None and work.args == b'{"b":2}'
    with pytest.raises(Conflict):
        await live.service.backfills.cancel(started.backfill.backfill_id)


async def test_dry_run_does_not_count_excluded_days(idle: LiveNode) -> None:
    """The range has 8.5 days, and the two calendars overlap."""
    day = datetime.date(2026, 1, 10)
    for name, days in (("x", ["2026-01-02", "2026-01-05/2026-01-06"]), ("y", ["2026-01-06/2026-01-08", "2025-12-31"])):
        await idle.service.calendars.put(name, CalendarRequest(days=days, tz="UTC"))
    job_id = (await idle.service.jobs.create(job_request(schedule="@every 1s", exclude_calendars=["x", "y"]))).job_id
    from_ms = round(datetime.datetime(2026, 1, 1, 12, tzinfo=datetime.UTC).timestamp() * 1000)
    to_ms = round(datetime.datetime.combine(day, datetime.time(), datetime.UTC).timestamp() * 1000)
    plan = await idle.service.backfills.plan(job_id, from_ms=from_ms, to_ms=to_ms)
    assert plan.count == 43_200 + (8 - 5) * 86_400
    assert (plan.first_ms, plan.last_ms) == (from_ms, to_ms - 1000)
    nothing = await idle.service.backfills.plan(job_id, from_ms=from_ms + 86_400_000, to_ms=from_ms + 86_401_000)
    assert (nothing.count, nothing.first_ms) == (0, None)


async def test_future_or_empty_range_is_rejected(idle: LiveNode) -> None:
    job_id = (await idle.service.jobs.create(job_request())).job_id
    now_ms = idle.clock.wall_ms()
    for from_ms, to_ms in ((now_ms - 5, now_ms + 60_000), (now_ms - 5, now_ms - 5)):
        with pytest.raises(Invalid):
            await idle.service.backfills.start(job_id, from_ms=from_ms, to_ms=to_ms)


async def test_number_of_active_backfills_is_limited(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.jobs.backfills.BACKFILLS_ACTIVE_MAX", 1)
    job_id = (await idle.service.jobs.create(job_request())).job_id
    first = await idle.service.backfills.start(job_id, from_ms=0, to_ms=HOUR_MS)
    with pytest.raises(Conflict):
        await idle.service.backfills.start(job_id, from_ms=0, to_ms=HOUR_MS)
    await idle.service.backfills.cancel(first.backfill.backfill_id)
    await idle.service.backfills.start(job_id, from_ms=0, to_ms=HOUR_MS)
