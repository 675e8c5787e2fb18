"""The health that a job shows. No row says that a job waits for a cluster that is behind, so each read finds out."""

from statemachine.model.health import CLUSTER_BEHIND, CLUSTER_BEHIND_DETAIL, Health, late_threshold_ms
from statemachine.model.limits import STALL_MIN_MS
from statemachine.model.records import Job, JobError
from statemachine.queries.read_view import ReadView
from statemachine.store.keys import run_id_of


def current_health(view: ReadView, job: Job) -> tuple[Health, JobError | None]:
    """Return a job's health and, if only the cluster makes it late, the error that says so."""
    health = view.job_health(job)
    delay = _delay_by_cluster(view, job) if health in ("new", "healthy") else None
    return health if delay is None else "late", delay


def _delay_by_cluster(view: ReadView, job: Job) -> JobError | None:
    """Return an error if the cluster is behind, and has kept a tick of the job from starting within its threshold."""
    if view.behind_since_ms() is None or view.has_parked_runs(job.job_id):
        return None
    team = view.team(job.team)
    notify = job.notify or (None if team is None else team.notify)
    threshold_ms = round(max(late_threshold_ms(notify), STALL_MIN_MS))
    limit_ms = (view.clock_ms() or 0) - threshold_ms
    run = view.last_tick_run(job.job_id, limit_ms)
    if run is not None and view.is_tick_waiting(job.job_id, limit_ms):
        run_id, since_ms = run.run_id, run.release_ms
    elif (tick_ms := view.first_unrecorded_ms(job.job_id)) is not None:
        run_id, since_ms = run_id_of(job.job_id, tick_ms), max(tick_ms, job.updated_ms)
    else:
        return None
    if since_ms > limit_ms:
        return None
    return JobError(run_id=run_id, at_ms=since_ms + threshold_ms, reason=CLUSTER_BEHIND, detail=CLUSTER_BEHIND_DETAIL)
