"""Dead runs of a team or a job tried anew, a slice at a time, past those that cannot be. (M18)"""

from __future__ import annotations

import pytest

from node.interface import Malformed, Redriven, RunState
from node.service import runs
from tests.support.node.fixtures import LiveNode
from tests.support.node.http_sink import Sink


async def test_slices_go_on_behind_what_cannot_be_redriven(
    live: LiveNode, sink: Sink, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runs, "REDRIVE_MAX", 2)
    sink.status = 500
    kept, gone = [await live.service.create_job(sink.draft(name=name, max_retries=0)) for name in ("kept", "gone")]
    for job_id in [kept.job_id] * 3 + [gone.job_id] * 3:
        await live.wait_for_run(await live.service.run_now(job_id), RunState.DEAD)
    await live.service.delete_job(gone.job_id)
    sink.status = 200
    done: list[Redriven] = []
    while not done or done[-1].next_cursor is not None:
        cursor = done[-1].next_cursor if done else None
        done.append(await live.service.redrive_dead(team="default", cursor=cursor))
    assert [(one.redriven, one.refused, one.remaining) for one in done] == [(0, 2, True), (1, 1, True), (2, 0, False)]
    await live.wait_for_runs(kept.job_id, (RunState.SUCCEEDED,), 3)
    with pytest.raises(Malformed):
        await live.service.redrive_dead(team="other", cursor=done[0].next_cursor)
