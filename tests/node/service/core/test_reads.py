"""What is read of jobs, on a node at work."""

from __future__ import annotations

import pytest

from node.interface import JobRequest, NoopTarget, OutcomeUnknown, RunState, Unavailable
from node.service.core.proposer import seen_afterwards
from tests.support.node.fixtures import LiveNode


async def test_the_next_run_shown_is_one_that_was_made_ahead(live: LiveNode) -> None:
    """A job of every second stands several seconds ahead; what comes next is the run of the coming second."""
    created = await live.service.create_job(JobRequest(name="a", schedule="@every 1s", target=NoopTarget()))
    await live.wait_for_runs(created.job_id, (RunState.CLAIMED,), 3)
    (view, _), page = await live.service.job(created.job_id), await live.service.jobs()
    with live.read_view() as snapshot:
        stands_at_ms, clock_ms = snapshot.next_run_ms(created.job_id), snapshot.clock_ms()
    assert clock_ms is not None and stands_at_ms is not None and view.next_run_ms is not None
    assert view.next_run_ms < stands_at_ms
    assert page.items[0].next_run_ms == view.next_run_ms


async def test_a_call_that_outlives_the_node_is_told_so(idle: LiveNode) -> None:
    job_id = (await idle.service.create_job(JobRequest(name="beat", schedule="@every 1d", target=NoopTarget()))).job_id
    idle.reader.close()
    for consistency in ("linearizable", "local"):
        with pytest.raises(Unavailable, match="stopping"):
            await idle.service.job(job_id, consistency=consistency)
    with pytest.raises(OutcomeUnknown, match=r"The job is paused, but .*stopping"):
        await seen_afterwards("The job is paused", idle.service.job(job_id))
