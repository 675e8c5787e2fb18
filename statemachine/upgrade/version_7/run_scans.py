"""Version 7 has no index of a job's unfinished runs and no walk, so it looks only at the job's newest runs."""

from collections.abc import Iterable, Iterator
from itertools import chain, islice

from msgspec.structs import replace

from statemachine.dead.index import groups_prefix
from statemachine.dead.redrives import redriven_run_ids
from statemachine.jobs.completed import record_completion
from statemachine.jobs.delete import remove_idle_job, remove_job
from statemachine.model.limits import DISPATCH_MAX, HISTORY_READS_MAX
from statemachine.model.records import FINAL_STATES, GroupTurn, Job, Run, RunState, has_concurrency_limit
from statemachine.runs.groups import index_turn
from statemachine.runs.overlap.admission import count_if_active
from statemachine.runs.release import release_run
from statemachine.runs.supersede import is_superseded, supersede
from statemachine.store.apply_context import ApplyContext
from statemachine.store.schedule_cursor import request_completion_check

SCAN_MAX = 1000
"""Newest scheduled runs, and as many other runs, that a scan reads."""
SCAN_MIN = 32
"""Replaces SCAN_MAX for the rest of the apply once a team has used HISTORY_READS_MAX."""
FEW_RUNS = 8
"""A completed job with fewer runs has all of them checked, so its deletion need not look for runs to supersede."""
REDEFINED_ROWS_MAX = 32
"""Number of a job's newest scheduled and other runs that a change or deletion supersedes immediately."""


def adapt_runs(ctx: ApplyContext, job: Job, before: Job) -> None:
    """Apply a new limit, group or target to the newest runs of an edited job."""
    if has_concurrency_limit(job) and not has_concurrency_limit(before):
        mark_active_runs(ctx, job, due_only=False)
    if job.group not in (None, before.group):
        _count_attempts_in_group(ctx, job)
    if (job.target, job.run_on) != (before.target, before.run_on):
        for run in _oldest_first(ctx, job, RunState.RETRYING):
            release_run(ctx, run)


def mark_active_runs(ctx: ApplyContext, job: Job, *, due_only: bool) -> None:
    """Index the job's newest released runs as active."""
    for run in _scan(ctx, job):
        count_if_active(ctx, run, due_only=due_only)


def _count_attempts_in_group(ctx: ApplyContext, job: Job) -> None:
    for run in _scan(ctx, job):
        if run.state in (RunState.CLAIMED, RunState.RUNNING) and run.turn is None and run.fan_out is None:
            turn = GroupTurn(group=str(job.group), job_version=job.version, ready_ms=run.release_ms)
            ctx.put_run(counted := replace(run, turn=turn))
            index_turn(ctx, counted, 1)


def skip_timed_runs(ctx: ApplyContext, job: Job) -> None:
    """Skip the newest runs of a deleted job that wait for a release or a retry, unless it was quarantined."""
    if job.quarantine is None:
        for run in _oldest_first(ctx, job, RunState.SCHEDULED, RunState.RETRYING):
            supersede(ctx, run)


def supersede_redefined(ctx: ApplyContext) -> int:
    """Supersede the newest queued runs of the jobs that this apply has changed. Return their part of DISPATCH_MAX."""
    job_ids = (job_id for job_id in sorted(ctx.redefined) if not ctx.is_quarantined(job_id))
    run_ids = chain.from_iterable(_newest_and_queued_ids(ctx, job_id) for job_id in job_ids)
    used = 0
    for run_id in ctx.each(list(islice(run_ids, DISPATCH_MAX // 2))):
        run = ctx.listed_run(run_id)
        if _is_outdated(ctx, run) and used < DISPATCH_MAX // 2:
            used += 1 + ctx.extra_weight(run)
            supersede(ctx, run)
    return used


def _newest_and_queued_ids(ctx: ApplyContext, job_id: str) -> Iterator[str]:
    """Yield a job's newest runs, and its older ones while they are queued, so that they change lanes together."""
    for scheduled in (True, False):
        others = 0
        for _, run_id, _ in ctx.rows(job_id).newest(scheduled=scheduled):
            if (run := ctx.run(run_id)) is not None:
                yield run.run_id
            others += run is None or not _is_outdated(ctx, run)
            if others == REDEFINED_ROWS_MAX:
                break


def _is_outdated(ctx: ApplyContext, run: Run) -> bool:
    return run.state is RunState.QUEUED and not run.parked and is_superseded(ctx, run)


def remove_if_finished(ctx: ApplyContext, job: Job) -> bool:
    """Delete an ended job if its newest runs have finished and none is in the dead list. Return whether they have."""
    is_idle = _has_few_runs_all_finished(ctx, job)
    if not is_idle and not has_finished_newest_runs(ctx, job):
        return False
    if not ctx.transaction.has_prefix(groups_prefix(job.team, job.job_id), db=ctx.tables.dead_groups):
        record_completion(ctx, job)
        (remove_idle_job if is_idle else remove_job)(ctx, job, is_completed=True)
    return True


def _has_few_runs_all_finished(ctx: ApplyContext, job: Job) -> bool:
    run_ids = list(islice(ctx.rows(job.job_id).run_ids(), FEW_RUNS))
    if len(run_ids) == FEW_RUNS or _is_over_budget(ctx, job):
        return False
    return all(run.state in FINAL_STATES for run in _load(ctx, job, run_ids))


def has_finished_newest_runs(ctx: ApplyContext, job: Job) -> bool:
    """Return whether the job's newest and redriven runs have finished. A busy apply leaves that to a later one."""
    if _is_over_budget(ctx, job):
        request_completion_check(ctx, job.job_id)
        return False
    redriven = redriven_run_ids(ctx.transaction, ctx.tables, job.job_id, SCAN_MAX)
    return all(run.state in FINAL_STATES for run in chain(_scan(ctx, job), _load(ctx, job, redriven)))


def _oldest_first(ctx: ApplyContext, job: Job, *states: RunState) -> list[Run]:
    return [run for run in _scan(ctx, job) if run.state in states][::-1]


def _scan(ctx: ApplyContext, job: Job) -> Iterator[Run]:
    """Yield the job's newest scheduled runs and then its newest other runs, each newest first."""
    limit = SCAN_MIN if _is_over_budget(ctx, job) else SCAN_MAX
    rows = (
        row for scheduled in (True, False) for row in islice(ctx.rows(job.job_id).newest(scheduled=scheduled), limit)
    )
    return _load(ctx, job, (run_id for _, run_id, _ in rows if ctx.run(run_id) is not None))


def _load(ctx: ApplyContext, job: Job, run_ids: Iterable[str]) -> Iterator[Run]:
    for run_id in run_ids:
        ctx.history_reads[job.team] += 1
        if (run := ctx.run(run_id)) is not None:
            yield run


def _is_over_budget(ctx: ApplyContext, job: Job) -> bool:
    return ctx.history_reads[job.team] >= HISTORY_READS_MAX
