"""Environment variables of command and container attempts, and the gRPC metadata that corresponds to them."""

import re
from collections.abc import Mapping
from typing import Any

from executor.base.interface import Assignment

RESERVED_PREFIX = "HORAE_"
VARIABLES_MAX = 128
NAME_CHARS_MAX = 128
VALUE_CHARS_MAX = 8192
SECRET_CHARS_MIN = 4
_NAME = re.compile(rf"[A-Za-z_][A-Za-z0-9_.-]{{0,{NAME_CHARS_MAX - 1}}}")


def attempt_variables(assignment: Assignment) -> dict[str, str]:
    """Return the HORAE_* variables, which identify the attempt (for deduplication) and hold its args as JSON."""
    return {
        "HORAE_RUN_ID": assignment.run_id,
        "HORAE_JOB_ID": assignment.job_id,
        "HORAE_ATTEMPT": str(assignment.attempt),
        "HORAE_DUE_AT": assignment.due_at,
        "HORAE_FENCE_TOKEN": str(assignment.fence_token),
        "HORAE_ARGS": assignment.args.decode(),
    }


def attempt_metadata(assignment: Assignment) -> dict[str, str]:
    """Return the gRPC metadata that identifies the attempt."""
    return {
        "horae-run-id": assignment.run_id,
        "horae-job-id": assignment.job_id,
        "horae-attempt": str(assignment.attempt),
        "horae-due-at": assignment.due_at,
        "horae-fence-token": str(assignment.fence_token),
        "idempotency-key": assignment.run_id,
    } | ({"traceparent": assignment.traceparent} if assignment.traceparent else {})


def variable_error(name: str, value: Any) -> str | None:
    """Return why a job may not set this variable, or None if it is valid."""
    if _NAME.fullmatch(name) is None:
        return f"is not a valid name; use up to {NAME_CHARS_MAX} letters, digits, _ . or -, not starting with a digit"
    if name.startswith(RESERVED_PREFIX):
        return f"uses the reserved prefix {RESERVED_PREFIX}; choose another name"
    if not isinstance(value, str) or "\0" in value:
        return "must be a string without NUL bytes"
    return f"is longer than {VALUE_CHARS_MAX} characters" if len(value) > VALUE_CHARS_MAX else None


def mask_values(text: str, given: Mapping[str, str]) -> str:
    """Mask the values of a job's variables in `text`, because Docker errors may repeat them.

    Values shorter than SECRET_CHARS_MIN are kept: they would match everywhere.
    """
    secrets = (value for value in given.values() if len(value) >= SECRET_CHARS_MIN)
    for value in sorted(secrets, key=len, reverse=True):
        text = text.replace(value, "***")
    return text
