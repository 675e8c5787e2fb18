"""Find the jobs that no live node can run. There is no index for this, so each request checks one page of jobs."""

from __future__ import annotations

from itertools import islice

from node.interface.responses import UnrunnableJobResponse, UnrunnableJobsResponse
from node.policy.pending_reasons import describe_wait, obstacles_in, unplaceable
from node.service.core.paging import decode_cursor, encode_cursor, in_turns
from node.service.core.reads import Reads

LISTING = "unrunnable jobs"
JOBS_CHECKED_MAX = 10_000
EXAMPLES_MAX = 10


async def find_unrunnable(reads: Reads, cursor: str | None) -> UnrunnableJobsResponse:
    """Check the jobs after `cursor`, ignoring paused ones and those with no further tick."""
    after = decode_cursor(LISTING, cursor)
    checked, found = 0, []
    async with reads.scan_at(await reads.read_index()) as (view, _):
        obstacles = obstacles_in(view)
        async for job in in_turns(islice(view.jobs_after(after_id=after), JOBS_CHECKED_MAX)):
            checked, after = checked + 1, job.job_id
            unmet = obstacles.unmet_requirement(job.team, job.run_on, job.target_type)
            reason = view.missing_grant(job) if unmet is None else describe_wait(unmet, job.team)
            if reason is not None and job.paused_ms is None and view.next_run_ms(job.job_id) is not None:
                found.append(UnrunnableJobResponse(job_id=job.job_id, team=job.team, name=job.name, reason=reason))
        has_more = next(view.jobs_after(after_id=after), None) is not None
        return UnrunnableJobsResponse(
            checked=checked,
            total=view.counters().jobs,
            unrunnable=len(found),
            examples=found[:EXAMPLES_MAX],
            queued_runs=unplaceable(view),
            next_cursor=encode_cursor(LISTING, after) if has_more else None,
        )
