"""The times of one-off jobs that are put by name. A name runs once for each time that its caller states."""

from datetime import UTC, datetime, timedelta

from msgspec.structs import replace

from node.base.clock import rfc3339
from node.interface.jobs import JobName, JobPut
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import WAITING_STATES, Job
from statemachine.model.targets import TaskTarget
from statemachine.queries.read_view import ReadView
from statemachine.store.keys import run_id_of

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def with_current_time(request: JobRequest, now_ms: int, stored: Job | None) -> tuple[JobRequest, int | None]:
    """Return the request with a task's past time replaced, and that past time.

    Such a call is due now, and neither late nor ahead of those that wait. Its stated time only identifies it.
    """
    stated_ms = _stated_ms(request)
    if stated_ms is None:
        return request, None
    if stored is not None and stored.run_at_ms is not None and stated_ms in (stored.run_at_ms, stored.requested_ms):
        return replace(request, run_at=rfc3339(stored.run_at_ms)), stored.requested_ms
    if stated_ms >= now_ms:
        return request, None
    return replace(request, run_at=rfc3339(now_ms)), stated_ms


def _stated_ms(request: JobRequest) -> int | None:
    """Return the time of a task's one-off, if it has an offset. Validation reports what is wrong with any other."""
    if type(request.target) is not TaskTarget or request.run_at is None or request.finished:
        return None
    try:
        return max((datetime.fromisoformat(request.run_at) - _EPOCH) // timedelta(milliseconds=1), 1)
    except ValueError, TypeError:
        return None


def with_remembered_time(job: Job, put: JobPut, stored: Job | None) -> Job:
    """Mark an admitted job that would leave nothing behind for a repeated put to compare with.

    A task's delay is a new time whenever it is sent, so there is nothing to remember.
    """
    is_by_name = isinstance(put.job, JobName) or (stored is not None and stored.is_put_by_name)
    is_delayed_call = type(job.target) is TaskTarget and put.request.run_in is not None
    deletes_itself = job.run_at_ms is not None and job.after_completion == "delete"
    return replace(job, is_put_by_name=is_by_name and deletes_itself and not is_delayed_call)


def is_waiting(view: ReadView, job: Job) -> bool:
    """Return whether a one-off is neither running nor finished."""
    if job.run_at_ms is None:
        return False
    run = view.run(run_id_of(job.job_id, job.run_at_ms))
    return view.first_unrecorded_ms(job.job_id) is not None or (run is not None and run.state in WAITING_STATES)
