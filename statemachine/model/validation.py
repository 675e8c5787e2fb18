"""Job validation in the state machine: the last check before a job is stored.

The API rejects more, with better messages. This module checks the declared limits and what the state machine relies on.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from statemachine.model.fields import ErrorAt, limit_errors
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
_TIMES = ("created_ms", "updated_ms", "starts_at_ms", "ends_at_ms", "first_due_ms", "run_at_ms")
_SET_BY_COMMANDS = ("quarantine", "deleted_ms", "paused_ms", "pause_reason")


def job_error(job: Job) -> str | None:
    """Return a message about the first invalid field, or None if the job is valid."""
    error = next(_errors(job), None)
    # The path may contain a map key of any length.
    return None if error is None else f"job.{error[0][:NAME_LENGTH_MAX]} {error[1]}"


def _errors(job: Job) -> Iterator[ErrorAt]:
    yield from limit_errors(job)
    if _JOB_ID.fullmatch(job.job_id) is None:
        yield "job_id", f"must match {JOB_ID_PATTERN}"
    # NUL separates the parts of a key.
    if "\0" in job.name:
        yield "name", "contains a NUL byte"
    if "\0" in job.team:
        yield "team", "contains a NUL byte"
    calendars = job.exclude_calendars
    if calendars and len({name for name in calendars if name and "\0" not in name}) < len(calendars):
        yield "exclude_calendars", "contains an invalid or duplicate name"
    if len(job.expressions) > SCHEDULES_MAX or max(map(len, job.expressions), default=0) > EXPRESSION_LENGTH_MAX:
        yield "expressions", "is too long"
    if len(job.tz) > WORD_LENGTH_MAX:
        yield "tz", "is too long"
    if len(job.args) > ARGS_BYTES_MAX:
        yield "args", "is too long"
    for name in _TIMES:
        if not 0 <= (getattr(job, name) or 0) <= TIME_MS_MAX:
            yield name, "is out of range"
    for name in _SET_BY_COMMANDS:
        if getattr(job, name) is not None:
            yield name, "cannot be set in a definition"
