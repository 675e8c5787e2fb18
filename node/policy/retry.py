"""Retry backoff."""

from collections.abc import Callable

from statemachine.model.limits import RETRY_AFTER_MAX_S
from statemachine.model.records import Job

_EXPONENT_MAX = 64


def backoff_s(job: Job, attempt: int, random: Callable[[], float]) -> float:
    """Return the delay in seconds after failure number `attempt`, counted from 1.

    The delay is base * multiplier ** (attempt - 1), capped at the job's maximum, plus a random fraction of up to
    `backoff_jitter` so that jobs that failed together do not retry together.
    """
    exponent = min(max(attempt - 1, 0), _EXPONENT_MAX)
    delay_s = min(job.backoff_base_s * job.backoff_multiplier**exponent, job.backoff_max_s)
    return delay_s * (1 + job.backoff_jitter * random())


def retry_at_ms(
    job: Job, attempt: int, *, now_ms: int, retry_after_s: float | None, random: Callable[[], float]
) -> int:
    """Return the time of the next attempt. A target's Retry-After can extend the backoff, up to RETRY_AFTER_MAX_S."""
    delay_s = backoff_s(job, attempt, random)
    if retry_after_s is not None:
        delay_s = max(delay_s, min(max(retry_after_s, 0.0), RETRY_AFTER_MAX_S))
    return now_ms + round(delay_s * 1000)
