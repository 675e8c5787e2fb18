"""The ticks that a resume of the cluster skips, worked out from the state just before it.

The schedulers record the skips afterwards, which takes a while for a large backlog. The report lists only ticks that
are certain to be skipped, so that its commands repeat no work. Each job's health and alerts have the recorded ticks.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from node.cron.schedule import InvalidSchedule
from node.interface.responses import ClusterResumedResponse, MissedJobResponse
from node.policy.accounts import account_ticks
from node.policy.backlogged import is_only_backlogged
from node.policy.make_up import report_missed
from node.policy.plans import Plan, make_plan
from node.policy.skipped_ranges import skip_range
from node.service.core.paging import in_turns
from statemachine.model.misfire_policy import reason_to_skip
from statemachine.model.records import Interruption, Job, MissedTicks, Run, RunKind, SkipReason, TickSpan
from statemachine.protocol.commands import FireSkip
from statemachine.queries.read_view import ReadView
from statemachine.runs.lifecycle import reason_code
from statemachine.runs.ticks.misfires import is_unfired_tick_missed, may_misfire


@dataclass(frozen=True, kw_only=True, slots=True)
class Backlog:
    """The work that waits in a paused cluster. `complete` is False if there is more than was read."""

    runs: Sequence[Run]
    """The runs that may start another attempt."""
    first_unfired_ms: dict[str, int]
    """The first due tick without a record, by job ID."""
    complete: bool


@dataclass(frozen=True, kw_only=True, slots=True)
class Resume:
    """The end of a pause."""

    paused_ms: int
    now_ms: int
    skip_missed: bool


async def report_resume(view: ReadView, backlog: Backlog, resume: Resume, limit: int) -> ClusterResumedResponse:
    """Count the skipped ticks, and list the `limit` jobs with the fewest, whose next tick is likely furthest away."""
    fired: defaultdict[str, list[Run]] = defaultdict(list)
    for run in backlog.runs:
        # Other nodes may have run a node run's tick before the pause.
        if may_misfire(run) and (run.kind is not RunKind.NODE or run.due_ms > resume.paused_ms):
            fired[run.job_id].append(run)
    found: list[tuple[int, str, str, str, MissedTicks]] = []
    async for job_id in in_turns(fired.keys() | backlog.first_unfired_ms.keys()):
        job = view.job(job_id)
        if job is None or job.deleted_ms is not None or job.paused_ms is not None:
            continue
        missed = _missed(view, job, fired.get(job_id, []), backlog.first_unfired_ms.get(job_id), resume)
        if missed is not None:
            found.append((missed.count, job.team, job.name, job_id, missed))
    jobs = []
    async for _, team, name, job_id, missed in in_turns(sorted(found)[:limit]):
        job = view.job(job_id)
        assert job is not None, "a view does not change"
        jobs.append(MissedJobResponse(job_id=job_id, name=name, team=team, missed=report_missed(view, job, missed)))
    ticks = sum(count for count, *_ in found)
    return ClusterResumedResponse(complete=backlog.complete, skipped_ticks=ticks, jobs_affected=len(found), jobs=jobs)


def _missed(view: ReadView, job: Job, fired: list[Run], unfired_ms: int | None, resume: Resume) -> MissedTicks | None:
    try:
        plan = make_plan(view, job)
    except InvalidSchedule:
        return None
    stopped_ms = job.stopped_ms if view.cluster_version() >= 8 else None
    next_ms = unfired_ms or stopped_ms
    counts = {TickSpan(due_ms, due_ms): 1 for due_ms in _skipped_runs(job, fired, next_ms, resume)}
    if counts:  # A skipped run restarts a schedule that `max_runs` has stopped.
        unfired_ms = next_ms
    if unfired_ms is not None:
        counts |= {TickSpan(one.from_ms, one.until_ms): one.count for one in _skips(view, plan, unfired_ms, resume)}
    spans: list[TickSpan] = []
    for span in sorted(counts):
        if spans and plan.timeline.ticks.next(spans[-1].last_ms) == span.first_ms:
            spans[-1] = TickSpan(spans[-1].first_ms, span.last_ms)
        else:
            spans.append(span)
    return MissedTicks(count=sum(counts.values()), spans=tuple(spans)) if spans else None


def _skipped_runs(job: Job, fired: list[Run], unfired_ms: int | None, resume: Resume) -> Iterator[int]:
    """Yield the ticks to skip among those that were fired before the pause (statemachine/runs/ticks/misfires.py)."""
    if resume.skip_missed:
        yield from (run.due_ms for run in fired if run.first_release_ms <= resume.now_ms)
        return
    missed_before_ms = resume.now_ms - round(job.misfire_grace_s * 1000)
    missed = [run for run in fired if resume.paused_ms < run.first_release_ms < missed_before_ms]
    latest_ms = max((run.due_ms for run in missed), default=None)
    for run in missed:
        has_newer = run.due_ms != latest_ms or is_unfired_tick_missed(job, run, unfired_ms, resume.now_ms)
        if reason_to_skip(job, late_ms=resume.now_ms - run.first_release_ms, is_latest=not has_newer):
            yield run.due_ms


def _skips(view: ReadView, plan: Plan, first_ms: int, resume: Resume) -> list[FireSkip]:
    """Return the ranges to skip among the ticks that have no record (node/scheduling/ticker.py)."""
    job = plan.job
    now_ms = resume.now_ms
    if resume.skip_missed:
        until_ms = plan.timeline.due_until_ms(now_ms)
        return [] if until_ms < first_ms else [skip_range(plan.timeline.ticks, first_ms, until_ms, SkipReason.PAUSED)]
    pause = Interruption(kind="cluster_paused", since_ms=resume.paused_ms)
    if is_only_backlogged(
        job,
        release_ms=plan.timeline.due_ms(first_ms),
        now_ms=now_ms,
        interruptions=[*view.cluster_pauses(), *view.outages(), pause],
        previous=view.last_tick_run(job.job_id, first_ms - 1),
    ):
        return []
    account = account_ticks(plan, expected_ms=first_ms, now_ms=now_ms, until_ms=now_ms, runs_max=1)
    return [skip for skip in account.skips if reason_code(skip.reason) == SkipReason.MISFIRE]
