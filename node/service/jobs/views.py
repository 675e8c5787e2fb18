"""A job with its status, and the result of a write that changed nothing."""

from node.base.isolation import contain
from node.interface.errors import (
    AlreadyDeleted,
)
from node.interface.jobs import (
    JobCreated,
    JobView,
)
from node.policy.health import current_health
from node.policy.make_up import report_missed
from node.policy.pending_reasons import with_waiting_cause
from node.policy.plans import next_tick_to_run, planned_due_ms
from node.service.notifications import failures_of
from statemachine.model.records import (
    Job,
)
from statemachine.queries.read_view import ReadView


def job_view(view: ReadView, job: Job) -> JobView:
    """Return a live or deleted job with its status."""
    is_finished = False
    try:
        tick_ms = next_tick_to_run(view, job)
        if _is_stopped_by_max_runs(view, job, tick_ms):
            tick_ms = None
            is_finished = True
        else:
            is_finished = tick_ms is None and view.first_unrecorded_ms(job.job_id) is None
        next_ms = None if tick_ms is None else planned_due_ms(view, job, tick_ms)
    except Exception as error:  # One broken job must not fail every list that contains it.
        contain("schedule", f"job {job.job_id}", error)
        next_ms = tick_ms = None
    stats = view.job_stats(job.job_id)
    health, delay = current_health(view, job)
    cause = delay or view.last_error(job.job_id, health, stats)
    return JobView(
        job=job,
        next_run_ms=next_ms,
        next_tick_ms=tick_ms,
        stats=stats,
        health=health,
        last_error=with_waiting_cause(view, cause),
        missed=None if cause is None or cause.missed is None else report_missed(view, job, cause.missed),
        notification_failures=failures_of(view, job),
        runs_used=view.runs_used(job),
        finished=is_finished,
        previous_success_ms=view.previous_success_ms(job),
    )


def _is_stopped_by_max_runs(view: ReadView, job: Job, tick_ms: int | None) -> bool:
    """Return whether Fire will stop before the job's next tick. An edit gives even such a job a cursor."""
    if job.max_runs is None or not view.tick_index().is_used_up(job):
        return False
    cursor_ms = view.first_unrecorded_ms(job.job_id)
    return cursor_ms is not None and (tick_ms is None or tick_ms >= cursor_ms)


def unchanged(view: ReadView, job: Job) -> JobCreated:
    next_ms = job_view(view, job).next_run_ms
    return JobCreated(job_id=job.job_id, version=job.version, next_run_ms=next_ms, created=False)


def repeated(view: ReadView, job_id: str, *, has_completed: bool = False) -> JobCreated:
    """Return the result of a repeated write. Raise AlreadyDeleted if the job is gone without having done its work."""
    job = view.job(job_id)
    if job is None and has_completed:
        raise AlreadyDeleted("A job of this name has already run at this time and was deleted. Use another run_at.")
    if job is None or not (job.deleted_ms is None or has_completed or job.is_completed):
        raise AlreadyDeleted
    return unchanged(view, job)
