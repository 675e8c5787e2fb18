"""The `timeout_s` of a job whose definition has none."""

from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Job

SHORT_TIMEOUT_S = 60.0
LONG_TIMEOUTS_S = dict.fromkeys(("command", "container", "kubernetes"), 3600.0)
"""Default timeouts by target type. The other types have the short one, as all types had before 0.7.0."""


def default_timeout_s(target_type: str, replaced: tuple[str, float] | None = None) -> float:
    """Return the timeout of a definition that has none. `replaced` is the target type and timeout of the stored job.

    A job keeps the short timeout, so that a definition which relied on it can be applied again without a change.
    """
    if replaced == (target_type, SHORT_TIMEOUT_S):
        return SHORT_TIMEOUT_S
    return LONG_TIMEOUTS_S.get(target_type, SHORT_TIMEOUT_S)


def timeout_of(request: JobRequest, replaced: Job | None = None) -> float:
    """Return the timeout that a request gives a new job, or the next version of `replaced`."""
    stored = None if replaced is None else (replaced.target_type, replaced.timeout_s)
    return request.timeout_s or default_timeout_s(str(request.target.__struct_config__.tag), stored)
