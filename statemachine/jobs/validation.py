"""Job validation in the state machine: the last check before a job is stored.

The API rejects more, with better messages. This module checks the declared limits and what the state machine relies on.
"""

import re
from operator import attrgetter

from statemachine.model.fields import ErrorAt, limit_errors
from statemachine.model.job_spec import JobSpec
from statemachine.model.limits import (
    ARGS_BYTES_MAX,
    EXPRESSION_LENGTH_MAX,
    JOB_ID_PATTERN,
    NAME_LENGTH_MAX,
    SCHEDULES_MAX,
    TIME_MS_MAX,
    WORD_LENGTH_MAX,
)
from statemachine.model.records import Job
from statemachine.model.targets import APPLICATION_NAME, QUEUE_NAME, TASK_NAME, TaskTarget

_JOB_ID = re.compile(JOB_ID_PATTERN, re.ASCII)
_TIME_FIELDS = ("created_ms", "updated_ms", "starts_at_ms", "ends_at_ms", "first_due_ms", "run_at_ms")
_times_of = attrgetter(*_TIME_FIELDS)


def job_error(job: Job) -> str | None:
    """Return a message about the first invalid field, or None if the job is valid."""
    if errors := limit_errors(job) or (type(job.target) is TaskTarget and task_errors(job, job.target)):
        path, message = errors[0]
        return f"job.{path[:NAME_LENGTH_MAX]} {message}"  # the path may end in a map key of any length
    field = _invalid_field(job)
    return None if field is None else f"job.{field} is invalid"


def task_errors(job: JobSpec, target: TaskTarget) -> list[ErrorAt]:
    """Return the errors in a job that are specific to its task target."""
    message = "cannot be used with a task target, which runs on the application's workers; remove it"
    return [
        *APPLICATION_NAME.errors("target.application", target.application),
        *TASK_NAME.errors("target.task", target.task),
        *(() if target.queue is None else QUEUE_NAME.errors("target.queue", target.queue)),
        *((name, message) for name in ("run_on", "all_nodes") if getattr(job, name)),
    ]


def _invalid_field(job: Job) -> str | None:
    calendars, expressions = job.exclude_calendars, job.expressions
    if not _JOB_ID.fullmatch(job.job_id):
        return "job_id"
    if "\0" in job.name or "\0" in job.team:  # NUL separates the parts of a key.
        return "name" if "\0" in job.name else "team"
    if calendars and len({name for name in calendars if name and "\0" not in name}) != len(calendars):
        return "exclude_calendars"
    for expression in expressions:
        if len(expression) > EXPRESSION_LENGTH_MAX or len(expressions) > SCHEDULES_MAX:
            return "expressions"
    if len(job.tz) > WORD_LENGTH_MAX:
        return "tz"
    if len(job.args) > ARGS_BYTES_MAX:
        return "args"
    # Only the state machine sets these fields; PutJob must not.
    if job.quarantine is not None or job.deleted_ms is not None:
        return "deleted_ms" if job.quarantine is None else "quarantine"
    if job.paused_ms is not None or job.pause_reason is not None or job.paused_by is not None or job.interruptions:
        return "paused_ms"
    if job.paused_until_ms is not None or job.updated_by is not None or job.change is not None:
        return "change"
    for at_ms in _times_of(job):
        if at_ms is not None and not 0 <= at_ms <= TIME_MS_MAX:
            return _TIME_FIELDS[_times_of(job).index(at_ms)]
    return None
