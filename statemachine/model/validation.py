"""Job validation in the state machine: the last check before a job is stored.

The API rejects more, with better messages. This module checks the declared limits and what the state machine relies on.
"""

from __future__ import annotations

import re

from statemachine.model.fields import limit_errors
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

_JOB_ID = re.compile(JOB_ID_PATTERN, re.ASCII)


def job_error(job: Job) -> str | None:
    """Return a message about the first invalid field, or None if the job is valid."""
    if errors := limit_errors(job):
        path, message = errors[0]
        return f"job.{path[:NAME_LENGTH_MAX]} {message}"  # the path may end in a map key of any length
    field = _invalid_field(job)
    return None if field is None else f"job.{field} is invalid"


def _invalid_field(job: Job) -> str | None:
    calendars, expressions = job.exclude_calendars, job.expressions
    validity = (
        ("job_id", _JOB_ID.fullmatch(job.job_id)),
        # NUL separates the parts of a key.
        ("name", "\0" not in job.name),
        ("team", "\0" not in job.team),
        ("exclude_calendars", not calendars or len({c for c in calendars if c and "\0" not in c}) == len(calendars)),
        (
            "expressions",
            len(expressions) <= SCHEDULES_MAX and max(map(len, ("", *expressions))) <= EXPRESSION_LENGTH_MAX,
        ),
        ("tz", len(job.tz) <= WORD_LENGTH_MAX),
        ("args", len(job.args) <= ARGS_BYTES_MAX),
        # Only quarantine, DeleteJob and PauseJob set these fields; PutJob must not.
        ("quarantine", job.quarantine is None),
        ("deleted_ms", job.deleted_ms is None),
        ("paused_ms", job.paused_ms is None and job.pause_reason is None),
    )
    for field, is_valid in validity:
        if not is_valid:
            return field
    for field in ("created_ms", "updated_ms", "starts_at_ms", "ends_at_ms", "first_due_ms", "run_at_ms"):
        if not 0 <= (getattr(job, field) or 0) <= TIME_MS_MAX:
            return field
    return None
