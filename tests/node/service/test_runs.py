"""Listing and redriving runs."""

import pytest

from node.interface.errors import Malformed, NotFound
from node.interface.responses import RedrivenResponse
from node.service import runs
from statemachine.model.records import RunState
from tests.support.node.fixtures import LiveNode
from tests.support.node.http_sink import Sink
from tests.support.node.jobs import job_request


async def test_bulk_redrive_continues_past_rejected_runs(
    live: LiveNode, sink: Sink, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runs, "REDRIVE_MAX", 2)
    sink.status = 500
    kept, gone = [
        await live.service.jobs.create(sink.job_request(name=name, max_retries=0)) for name in ("kept", "gone")
    ]
    for job_id in [kept.job_id] * 3 + [gone.job_id] * 3:
        await live.wait_for_run(await live.service.jobs.run_now(job_id), RunState.DEAD)
    await live.service.jobs.delete(gone.job_id)
    sink.status = 200
    done: list[RedrivenResponse] = []
    while not done or done[-1].next_cursor is not None:
        cursor = done[-1].next_cursor if done else None
        done.append(await live.service.runs.redrive_dead(team="default", cursor=cursor))
    assert [(item.redriven, item.refused, item.remaining) for item in done] == [
        (0, 2, True),
        (1, 1, True),
        (2, 0, False),
    ]
    await live.wait_for_runs(kept.job_id, (RunState.SUCCEEDED,), 3)
    with pytest.raises(Malformed):
        await live.service.runs.redrive_dead(team="other", cursor=done[0].next_cursor)


async def test_runs_are_listed_newest_first_by_page_state_and_time(idle: LiveNode) -> None:
    created = await idle.service.jobs.create(job_request())
    runs = []
    for _ in range(3):
        runs.append(await idle.service.jobs.run_now(created.job_id))
        idle.clock.ahead_s += 1
    first = await idle.service.runs.list(created.job_id, limit=2)
    second = await idle.service.runs.list(created.job_id, limit=2, cursor=first.next_cursor)
    assert [run.run_id for run in (*first.items, *second.items)] == [run.run_id for run in reversed(runs)]
    assert (await idle.service.runs.list(created.job_id, states=(RunState.DEAD,))).items == []
    middle = await idle.service.runs.list(created.job_id, from_ms=runs[1].due_ms, to_ms=runs[2].due_ms)
    assert [run.run_id for run in middle.items] == [runs[1].run_id]
    with pytest.raises(NotFound):
        await idle.service.runs.list("01JDAAAAAAAAAAAAAAAAAAAAAA")
    with pytest.raises(NotFound):
        await idle.service.runs.get("nonsense")
