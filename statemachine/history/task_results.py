"""Sum up the results of a task's jobs in its own record, and alert its owner once for all of its calls."""

from collections.abc import Sequence

from msgspec.structs import replace

from statemachine.model.health import follows_health, is_failure, job_error_of
from statemachine.model.job_spec import Notify, NotifyEvent
from statemachine.model.limits import TASK_RATE_MINUTES, TASK_RECOVERY_MS
from statemachine.model.records import Job, RollupEntry, RunState
from statemachine.model.targets import TaskTarget
from statemachine.model.tasks import Minute, Task, TaskAlert, is_call, task_job_name
from statemachine.store.apply_context import ApplyContext
from statemachine.store.tasks import task_key_for

MINUTE_MS = 60_000


def count_results(ctx: ApplyContext, job: Job, entries: Sequence[RollupEntry]) -> None:
    """Add the entries of a job with a task target to its task."""
    key = task_key_for(job)
    task = ctx.tasks[key]
    for entry in entries:
        if entry.kind == "ended" and entry.state is RunState.SUCCEEDED:
            task = replace(_counted(ctx, task, 1, 0), last_success_ms=entry.at_ms)
        elif is_failure(entry):
            failure = job_error_of(entry.run_id, entry.at_ms, entry.reason, entry.detail)
            task = replace(_counted(ctx, task, 0, 1), last_failure=failure)
    ctx.tasks.changed[key] = task


def _counted(ctx: ApplyContext, task: Task, succeeded: int, failed: int) -> Task:
    number = ctx.now_ms // MINUTE_MS
    minutes = [one for one in task.minutes if number - TASK_RATE_MINUTES <= one.number <= number]
    current = minutes.pop() if minutes and minutes[-1].number == number else Minute(number)
    return replace(task, minutes=(*minutes, Minute(number, current.succeeded + succeeded, current.failed + failed)))


def alerts_by_task(job: Job, notify: Notify) -> bool:
    """Return whether the job is a call whose settings ask for one alert per incident."""
    return is_call(job) and follows_health(notify)


def is_repeated_alert(ctx: ApplyContext, job: Job, event: NotifyEvent) -> bool:
    """Note that a call has cause for an event. Return whether its task's incident makes the event needless."""
    key = task_key_for(job)
    alert = ctx.tasks[key].alert
    if event not in ("dead", "unhealthy"):
        return event == "recovered"
    ctx.tasks.update(key, alert=TaskAlert(job.job_id if alert is None else alert.job_id, ctx.now_ms))
    return alert is not None


def end_incident(ctx: ApplyContext, job: Job) -> str | None:
    """Note a success. If that ends the task's incident, return the ID of the call that began it."""
    key = task_key_for(job)
    alert = ctx.tasks[key].alert
    if alert is None or abs(ctx.now_ms - alert.last_ms) < TASK_RECOVERY_MS:
        return None
    ctx.tasks.update(key, alert=None)
    return alert.job_id


def task_name_of(job: Job) -> str:
    assert isinstance(job.target, TaskTarget)
    return task_job_name(job.target.application, job.target.task)
