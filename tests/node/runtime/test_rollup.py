"""Stats rollup and post-run actions on a running node."""

import msgspec
import pytest

from node.interface.errors import NotFound
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Job, JobStats, RunState
from statemachine.model.targets import NoopTarget
from tests.support.node.fixtures import LiveNode

GRACE_S = 366 * 24 * 3600.0
"""A misfire grace long enough for a past `run_at` to run immediately."""


async def test_job_stats_include_finished_runs(live: LiveNode) -> None:
    """The state machine rolls up finished runs within a second or two, so reads need no aggregation."""
    job_id = (await live.service.jobs.create(JobRequest(name="a", schedule="@every 1h", target=NoopTarget()))).job_id
    run = await live.service.jobs.run_now(job_id)

    def settled() -> JobStats | None:
        with live.read_view() as read_view:
            return stats if (stats := read_view.job_stats(job_id)).last_run_id is not None else None

    await live.wait_until(settled)
    for view in ((await live.service.jobs.get(job_id))[0], (await live.service.jobs.list()).items[0]):
        assert (view.stats.succeeded, view.stats.last_success_run_id) == (1, run.run_id)


async def test_auto_deleted_one_off_keeps_its_history(live: LiveNode) -> None:
    request = JobRequest(name="once", run_at="2026-01-01T00:00:00Z", target=NoopTarget(), after_completion="delete")
    request = msgspec.structs.replace(request, misfire_grace_s=GRACE_S, misfire_policy="run_once")
    job_id = (await live.service.jobs.create(request)).job_id

    def gone() -> Job | None:
        with live.read_view() as view:
            job = view.job(job_id)
        return job if job is not None and job.deleted_ms is not None else None

    await live.wait_until(gone)
    with pytest.raises(NotFound):
        await live.service.jobs.get(job_id)
    [run] = (await live.service.runs.list(job_id)).items
    assert run.state is RunState.SUCCEEDED
    await live.service.jobs.create(request)
