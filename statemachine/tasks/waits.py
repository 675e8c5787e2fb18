"""Check the runs that wait in a task's queue, and find out why they wait."""

from statemachine.dispatch.dispatcher import skip_if_obsolete
from statemachine.model.records import Job, Run, Team, Wait
from statemachine.model.tasks import Task, is_at_quota
from statemachine.runs.abort import abort_run
from statemachine.runs.lifecycle import rows_of
from statemachine.store.apply_context import ApplyContext
from statemachine.store.tasks import QueueRow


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
    return job, run


def task_wait(run: Run, task: Task, team: Team | None, held: int, now_ms: int, *, has_worker: bool) -> Wait:
    """Return the obstacle of a due run in a task's queue. `held` counts the team's claims and detached runs."""
    if task.paused_ms is not None:
        return Wait(cause="task_paused", at_ms=now_ms, about=_describe(run))
    if not task.room:
        return Wait(cause="task_concurrency", at_ms=now_ms, about=_describe(run), limit=task.max_concurrent or 0)
    if team is not None and is_at_quota(team, held):
        return Wait(cause="team_quota", at_ms=now_ms, limit=team.max_concurrent or 0, used=held)
    return Wait(cause="task_workers_busy" if has_worker else "no_task_worker", at_ms=now_ms, about=_describe(run))


def _describe(run: Run) -> str:
    application, task, queue = run.lane[2:].decode().split("\0")
    return f"task {task} of application {application}" + (queue and f" in queue {queue}")
