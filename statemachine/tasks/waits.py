"""Decide how long a run may wait in its task's queue, and find out why it waits."""

from __future__ import annotations

from statemachine.dispatch.dispatcher import skip_if_obsolete
from statemachine.misfires import has_worker, is_outdated, may_misfire
from statemachine.model.limits import REFUSED_MS_MAX
from statemachine.model.records import NO_WORKER_MISFIRE, Job, Run, Team, Wait
from statemachine.model.tasks import Task, is_at_quota
from statemachine.model.transitions import Transition
from statemachine.runs.abort import abort_run
from statemachine.runs.lifecycle import change, rows_of, skip
from statemachine.runs.overlap import awaits_catching_up, catch_up
from statemachine.store.apply_context import ApplyContext
from statemachine.store.tasks import QueueRow, task_key_of


def current_run(ctx: ApplyContext, row: QueueRow) -> tuple[Job, Run] | None:
    """Return the job and the run of a row if the run may start as it is. Otherwise update, skip or abort it."""
    if ctx.is_quarantined(row.run_id):
        abort_run(ctx, row.run_id)
    run = ctx.run(row.run_id)
    if run is not None:
        ctx.charge_bulk(run.team, run)
    if run is None or next(rows_of(run), None) != ("task_queue", row.key, b""):
        ctx.transaction.delete(row.key, db=ctx.tables.task_queue)
        return None
    if skip_if_obsolete(ctx, run):
        return None
    job = ctx.job(run.job_id)
    assert job is not None, "the runs of a deleted job are superseded"
    had_no_worker = run.due_ms < ctx.tasks[row.task].returned_ms or not has_worker(ctx, row.task)
    if had_no_worker and is_outdated(ctx, job, run):
        skip(ctx, run, NO_WORKER_MISFIRE)
        return None
    if job.misfire_policy == "catch_up" and may_misfire(run) and not run.catch_up:
        # An absence that is too short for `has_worker` to notice still leaves the task idle.
        was_idle = had_no_worker or not ctx.tasks[row.task].running
        is_missed = was_idle and ctx.now_ms - run.first_release_ms(job) > job.misfire_grace_s * 1000
        if is_missed or awaits_catching_up(ctx, run):  # A newer tick in the queue must not overtake the missed ones.
            catch_up(ctx, run)
            return None
    return job, run


def end_if_abandoned(ctx: ApplyContext, run: Run, since_ms: int) -> bool:
    """End a run as dead if it has waited for a day since `since_ms` in which its task had no worker."""
    task = ctx.tasks[task_key_of(run)]
    if task.running or max(since_ms, task.seen_ms) > ctx.age_cutoff_ms(REFUSED_MS_MAX):
        return False
    attempt = run.attempts[-1].attempt if run.attempts else run.attempt
    reason = f"no_task_worker: no worker asked for {_describe(run)} for a day"
    change(ctx, run, Transition.EXHAUST, reason=reason, attempt=attempt, finished_ms=ctx.now_ms)
    return True


def task_wait(run: Run, task: Task, team: Team | None, held: int, now_ms: int, *, has_worker: bool) -> Wait:
    """Return the obstacle of a due run in a task's queue. `held` counts the team's claims and detached runs."""
    if task.is_full:
        return Wait(cause="task_concurrency", at_ms=now_ms, about=_describe(run), limit=task.max_concurrent or 0)
    if team is not None and is_at_quota(team, held):
        return Wait(cause="team_quota", at_ms=now_ms, limit=team.max_concurrent or 0, used=held)
    return Wait(cause="task_workers_busy" if has_worker else "no_task_worker", at_ms=now_ms, about=_describe(run))


def _describe(run: Run) -> str:
    application, task, _ = run.lane[2:].decode().split("\0")
    return f"task {task} of application {application}"
