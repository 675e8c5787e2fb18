"""Reads from the local replica."""

import pytest

from node.interface.errors import OutcomeUnknown, Unavailable
from node.service.core.proposer import read_after_commit
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import RunState
from statemachine.model.targets import NoopTarget
from tests.support.node.fixtures import LiveNode


async def test_next_run_time_includes_runs_created_ahead(live: LiveNode) -> None:
    """A job that fires every second is fired several seconds ahead, but its next run is in the coming second."""
    created = await live.service.jobs.create(JobRequest(name="a", schedule="@every 1s", target=NoopTarget()))
    await live.wait_for_runs(created.job_id, (RunState.CLAIMED,), 3)
    (view, _), page = await live.service.jobs.get(created.job_id), await live.service.jobs.list()
    with live.read_view() as state:
        stands_at_ms, clock_ms = state.next_run_ms(created.job_id), state.clock_ms()
    assert clock_ms is not None and stands_at_ms is not None and view.next_run_ms is not None
    assert view.next_run_ms < stands_at_ms
    assert page.items[0].next_run_ms == view.next_run_ms


async def test_read_on_a_stopped_node_is_unavailable(idle: LiveNode) -> None:
    job_id = (await idle.service.jobs.create(JobRequest(name="beat", schedule="@every 1d", target=NoopTarget()))).job_id
    idle.reader.close()
    for consistency in ("linearizable", "local"):
        with pytest.raises(Unavailable, match="stopping"):
            await idle.service.jobs.get(job_id, consistency=consistency)
    with pytest.raises(OutcomeUnknown, match=r"The job is paused, but .*stopping"):
        await read_after_commit("The job is paused", idle.service.jobs.get(job_id))
