"""Cluster-wide pause and resume, and the preview of what a resume would start."""

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from itertools import chain, islice

from node.cron.schedule import InvalidSchedule
from node.interface.errors import Overloaded, Unavailable
from node.interface.responses import ClusterResumedResponse, ResumePreviewJobResponse
from node.policy.accounts import account_ticks
from node.policy.plans import make_plan
from node.service.cluster.resume_report import Backlog, Resume, report_resume
from node.service.core.base import BaseService
from node.service.core.paging import in_turns
from node.service.core.proposer import expect_ok, read_after_commit
from node.service.jobs.effects import EFFECTIVE_POLL_MAX_S, EFFECTIVE_TIMEOUT_S
from node.service.search.upcoming import JOBS_MAX, RUNS_MAX
from raftlog.base.interface import Lane
from statemachine.model.clock import is_clock_skewed
from statemachine.model.records import DISCONNECTED, ClusterPause, Job, Run, RunState, WaitsFor
from statemachine.protocol.commands import FIRE_RUNS_MAX, PauseCluster, ResumeCluster
from statemachine.queries.read_view import ReadView
from statemachine.runs.ticks.misfires import may_misfire

CLOCK_WAIT_S = 8.0


@dataclass(frozen=True, kw_only=True, slots=True)
class ResumePreview:
    """The effect of resuming the cluster now. `complete` is False if only part of the backlog was counted."""

    pause: ClusterPause | None
    complete: bool
    jobs_affected: int
    missed_to_run: int
    missed_to_skip: int
    due_ticks: int
    waiting_runs: int
    jobs: Sequence[ResumePreviewJobResponse]


class Pause(BaseService):
    """Cluster-wide pause and resume. Both use the work lane, so that overload or a full disk cannot block them."""

    async def pause(self, *, reason: str | None = None) -> bool:
        """Pause the cluster. Return True once no node can start an attempt, or False if that is not yet certain."""
        command = PauseCluster(now_ms=self._clock.wall_ms(), reason=reason)
        expect_ok(await self._proposer.propose(command, lane=Lane.WORK))
        return await read_after_commit("The cluster was paused", self._wait_effective())

    async def resume(self, *, skip_missed: bool = False, limit: int = 50) -> ClusterResumedResponse:
        """Resume the cluster, and report the ticks that this skips, of up to `limit` jobs.

        With `skip_missed`, skip the ticks that are due and have not started.
        """
        await self._wait_for_cluster_clock()
        async with AsyncExitStack() as stack:
            before = None
            with suppress(Overloaded, Unavailable):  # The report must not keep the cluster paused.
                before, _ = await stack.enter_async_context(self._reads.scan_at(await self._reads.read_index()))
            command = ResumeCluster(now_ms=self._clock.wall_ms(), skip_missed=skip_missed)
            expect_ok(await self._proposer.propose(command, lane=Lane.WORK))
            if before is None or (pause := before.scheduling().pause) is None:
                return ClusterResumedResponse(complete=before is not None, skipped_ticks=0, jobs_affected=0, jobs=[])
            resume = Resume(paused_ms=pause.since_ms, now_ms=command.now_ms, skip_missed=skip_missed)
            return await report_resume(before, await _read_backlog(before, resume.now_ms), resume, limit)

    async def preview(self, *, limit: int) -> ResumePreview:
        """Count what a resume would start now, and list the `limit` jobs with the most runs."""
        now_ms = self._clock.wall_ms()
        async with self._reads.scan_at(await self._reads.read_index()) as (view, _):
            return await _preview(view, now_ms, limit)

    async def _wait_for_cluster_clock(self) -> None:
        """Give the cluster clock of a just-restored cluster a few seconds to jump to the present."""
        deadline_s = self._clock.monotonic() + CLOCK_WAIT_S
        while self._clock.monotonic() < deadline_s:
            with self._reads.open_at(0) as (view, _):
                if not is_clock_skewed(self._clock.wall_ms(), view.clock_ms()):
                    return
            await asyncio.sleep(EFFECTIVE_POLL_MAX_S)

    async def _wait_effective(self) -> bool:
        """Wait until every claim has been withdrawn or has started. Return False on timeout or after a resume."""
        deadline_s = self._clock.monotonic() + EFFECTIVE_TIMEOUT_S
        index = await self._reads.read_index()
        while self._clock.monotonic() < deadline_s:
            async with self._reads.scan_at(index) as (view, _):
                if view.scheduling().pause is None:
                    break
                if not await _has_unstarted_claim(view):
                    return True
            await asyncio.sleep(EFFECTIVE_POLL_MAX_S)
        return False


async def _has_unstarted_claim(view: ReadView) -> bool:
    async for run_id in in_turns(view.claimed_run_ids()):
        run = view.run(run_id)
        if run is not None and run.state is RunState.CLAIMED:
            return True
    return False


async def _read_backlog(view: ReadView, now_ms: int) -> Backlog:
    """Read up to JOBS_MAX overdue jobs and RUNS_MAX waiting runs."""
    timers = [timer.run_id for timer in view.timers_until(now_ms, RUNS_MAX + 1)]
    claims = list(islice(view.claimed_run_ids(), RUNS_MAX + 1))
    run_ids = [*claims, *islice(chain(view.waiting_run_ids(), view.blocked_run_ids()), RUNS_MAX + 1), *timers]
    is_restored = view.scheduling().is_restored
    runs = [view.run(run_id) async for run_id in in_turns(run_ids[:RUNS_MAX])]
    due = [(tick.job_id, tick.due_ms) async for tick in in_turns(view.due_until(now_ms, JOBS_MAX + 1))]
    return Backlog(
        runs=[run for run in runs if run and _may_start(run, is_restored)],
        first_unfired_ms=dict(due[:JOBS_MAX]),
        complete=len(due) <= JOBS_MAX and len(run_ids) <= RUNS_MAX,
    )


async def _preview(view: ReadView, now_ms: int, limit: int) -> ResumePreview:
    """Count the backlog, and list the `limit` jobs with the most runs."""
    backlog = await _read_backlog(view, now_ms)
    waiting = Counter(run.job_id for run in backlog.runs if run.waits_for is not WaitsFor.RESUME)
    first_missed: dict[str, int | None] = dict.fromkeys(waiting) | backlog.first_unfired_ms
    jobs = []
    async for job_id, first_ms in in_turns(first_missed.items()):
        job = view.job(job_id)
        if job is not None and job.deleted_ms is None:
            missed, skipped = (0, 0) if first_ms is None else _count_missed(view, job, first_ms, now_ms)
            jobs.append(
                ResumePreviewJobResponse(
                    job_id=job_id,
                    name=job.name,
                    team=job.team,
                    misfire_policy=job.misfire_policy,
                    missed_to_run=missed - skipped,
                    missed_to_skip=skipped,
                    waiting_runs=waiting[job_id],
                )
            )
    ticks = [run for run in backlog.runs if may_misfire(run) and run.first_release_ms <= now_ms]
    jobs.sort(key=lambda job: (-job.missed_to_run - job.waiting_runs, job.team, job.name))
    return ResumePreview(
        pause=view.scheduling().pause,
        complete=backlog.complete,
        jobs_affected=len(jobs),
        missed_to_run=sum(job.missed_to_run for job in jobs),
        missed_to_skip=sum(job.missed_to_skip for job in jobs),
        waiting_runs=sum(job.waiting_runs for job in jobs),
        jobs=jobs[:limit],
        due_ticks=sum(job.missed_to_run + job.missed_to_skip for job in jobs) + len(ticks),
    )


def _may_start(run: Run, is_restored: bool) -> bool:
    """Return whether a new attempt may start. A running attempt is repeated if its node is gone or was replaced."""
    return run.state is not RunState.RUNNING or is_restored or run.session == DISCONNECTED


def _count_missed(view: ReadView, job: Job, first_ms: int, now_ms: int) -> tuple[int, int]:
    """Return the number of ticks from `first_ms` to `now_ms`, and how many of them the ticker would skip at once."""
    try:
        plan = make_plan(view, job)
    except InvalidSchedule:
        return 0, 0  # written by another version, so it cannot be evaluated
    until_ms = plan.timeline.due_until_ms(now_ms)
    if until_ms < first_ms:
        return 0, 0
    account = account_ticks(plan, expected_ms=first_ms, now_ms=now_ms, until_ms=until_ms, runs_max=FIRE_RUNS_MAX)
    return 1 + plan.timeline.ticks.count_between(first_ms, until_ms), sum(skip.count for skip in account.skips)
