"""Describe a task to people: its health, its rates and the causes of its dead runs."""

import re

from statemachine.history.task_results import MINUTE_MS
from statemachine.model.health import Health
from statemachine.model.job_spec import LATE_DEFAULT_S
from statemachine.model.limits import CAUSE_LENGTH_MAX, TASK_RATE_MINUTES
from statemachine.model.records import UNAVAILABLE
from statemachine.model.tasks import Task
from statemachine.queries.task_index import Backlog

_CRASH = "The task's process "
_EXCEPTION = re.compile(r"((?:[\w<>]{1,64}\.){0,8}_?[A-Z]\w{0,63})(?::| \(|$)", re.ASCII)


def health_of_task(task: Task, backlog: Backlog) -> Health:
    """Return the first health that applies, as for a job."""
    if task.paused_ms is not None:
        return "paused"
    if task.last_failure is not None and task.last_failure.at_ms > (task.last_success_ms or 0):
        return "failing"
    if backlog.runs and backlog.age_ms > 1000 * LATE_DEFAULT_S:
        return "late"
    return "new" if task.last_success_ms is None else "healthy"


def rates_per_minute(task: Task, now_ms: int) -> tuple[float, float]:
    """Return the attempts that succeeded and that failed per minute, over the last five to six minutes."""
    first = now_ms // MINUTE_MS - TASK_RATE_MINUTES
    minutes = [one for one in task.minutes if one.number >= first]
    length = now_ms / MINUTE_MS - first
    succeeded, failed = sum(one.succeeded for one in minutes), sum(one.failed for one in minutes)
    return round(succeeded / length, 1), round(failed / length, 1)


def cause_in_task(cause: str, error: str) -> str:
    """Return the exception type at the start of a dead run's error, or else its ordinary cause.

    The dead list itself cannot group by it, because its causes come from a fixed vocabulary.
    """
    if error.startswith(_CRASH):
        return "process ended"
    match = _EXCEPTION.match(error.removeprefix(f"{UNAVAILABLE}: "))
    return cause if match is None else match[1][-CAUSE_LENGTH_MAX:]
