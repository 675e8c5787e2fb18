"""Find the jobs that no live node can run, and the nodes that cannot reach a target."""

from collections import Counter
from collections.abc import Iterator
from itertools import islice

from node.base.clock import rfc3339
from node.interface.responses import UnreachableResponse, UnrunnableJobResponse, UnrunnableJobsResponse
from node.policy.pending_reasons import describe_wait, obstacles_in, unplaceable
from node.service.core.paging import decode_cursor, encode_cursor, in_turns
from node.service.core.reads import Reads, stored_job
from statemachine.dispatch.obstacles import Obstacles
from statemachine.model.records import Job
from statemachine.queries.read_view import ReadView

LISTING = "unrunnable jobs"
JOBS_CHECKED_MAX = 10_000
EXAMPLES_MAX = 10
UNREACHABLE_TEAMS_MAX = 1000


async def find_unrunnable(reads: Reads, cursor: str | None) -> UnrunnableJobsResponse:
    """Check the jobs after `cursor`, ignoring paused ones and those with no further tick. There is no index."""
    after = decode_cursor(LISTING, cursor)
    checked = 0
    found = []
    reasons: dict[object, str | None] = {}
    async with reads.scan_at(await reads.read_index()) as (view, _):
        obstacles = obstacles_in(view)
        jobs = view.requirements_after(after or "")
        async for place, job_id, kind in in_turns(islice(jobs, JOBS_CHECKED_MAX)):
            checked += 1
            after = place
            if kind not in reasons:
                reasons[kind] = _why_unrunnable(view, obstacles, stored_job(view, job_id))
            if (reason := reasons[kind]) is not None and view.next_run_ms(job_id) is not None:
                job = stored_job(view, job_id)
                found.append(UnrunnableJobResponse(job_id=job_id, team=job.team, name=job.name, reason=reason))
        has_more = next(jobs, None) is not None
        return UnrunnableJobsResponse(
            checked=checked,
            total=view.counters().jobs,
            unrunnable=len(found),
            examples=found[:EXAMPLES_MAX],
            wrong_next_ticks=view.tick_index().wrong_next_ticks(),
            queued_runs=unplaceable(view),
            next_cursor=encode_cursor(LISTING, after) if has_more else None,
        )


def _why_unrunnable(view: ReadView, obstacles: Obstacles, job: Job) -> str | None:
    unmet = obstacles.unmet_requirement(job.team, job.run_on, job.target_type)
    return view.missing_grant(job) if unmet is None else describe_wait(unmet, job.team)


def find_unreachable(view: ReadView, now_ms: int) -> Iterator[UnreachableResponse]:
    """Yield the latest failure of each node and team, for a few nodes per team."""
    for team in islice(view.teams_with_unreachable(), UNREACHABLE_TEAMS_MAX):
        entries = view.unreachable(team, now_ms)
        latest = {entry.node: entry for entry in reversed(entries)}
        for node, count in Counter(entry.node for entry in entries).most_common(EXAMPLES_MAX):
            entry = latest[node]
            yield UnreachableResponse(
                node=node,
                team=team,
                target=entry.target,
                targets=count,
                reached_by=entry.reached_by,
                error=entry.error,
                since_at=rfc3339(entry.since_ms),
                last_at=rfc3339(entry.last_ms),
            )
