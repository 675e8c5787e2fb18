"""How long a run waits after a failure. See "Failures and refusals" in docs/concepts/delivery.md.

The model rejects an early retry. A late one may lack something that jobs share, so each harness judges that.
"""

from collections.abc import Iterator
from itertools import pairwise
from typing import NamedTuple, Protocol

from chaos.history.events import Finished
from chaos.history.lifetimes import Attempt
from chaos.model.job import Job
from chaos.model.uncertainty import Span


class Settings(Protocol):
    """Any form of a job's definition."""

    @property
    def backoff_base_s(self) -> float: ...
    @property
    def backoff_multiplier(self) -> float: ...
    @property
    def backoff_max_s(self) -> float: ...
    @property
    def backoff_jitter(self) -> float: ...


class Backoff(NamedTuple):
    """A job's backoff settings alone."""

    backoff_base_s: float
    backoff_multiplier: float
    backoff_max_s: float
    backoff_jitter: float


def delay(settings: Settings, failures: int, retry_after_s: float = 0.0) -> Span:
    """Return the bounds on the wait after a run's failure number `failures`, counted from 1 or from its redrive."""
    backoff_s = min(settings.backoff_base_s * settings.backoff_multiplier ** (failures - 1), settings.backoff_max_s)
    return Span(max(backoff_s, retry_after_s), max(backoff_s * (1 + settings.backoff_jitter), retry_after_s))


def no_retry_is_early(job: Job) -> Iterator[str]:
    """Rule: "The backoff grows with each failure or 429, and starts again after a redrive"."""
    for life in job.lives:
        failures = 0
        for attempt, retry in pairwise(one for one in life.attempts if one.call or _has_failed(one)):
            failures += _has_failed(attempt)
            if early_s := _early_s(job, attempt, failures, retry):
                yield f"{life} was retried {early_s:.3f} s early after failure {failures}"


def _has_failed(attempt: Attempt) -> bool:
    """A loss "neither waits for nor increases the backoff", and nor does an attempt that was never sent."""
    if attempt.is_lost or attempt.is_unsent or attempt.report is None:
        return False
    return attempt.is_retried or _is_reported_failure(attempt)


def _is_reported_failure(attempt: Attempt) -> bool:
    report = attempt.report
    return isinstance(report, Finished) and report.outcome in ("failed", "timed_out") and not report.is_unsent


def _early_s(job: Job, attempt: Attempt, failures: int, retry: Attempt) -> float:
    """Return by how much a retry certainly came too soon after a call that its node reported as failed, or 0."""
    end, call = attempt.call_end, retry.call
    if end is None or call is None or not _is_reported_failure(attempt):
        return 0.0
    first, *later = job.timeline.definitions(attempt.claim.at_s - job.step_s, call.at_s)
    if any((one.target, one.run_on) != (first.target, first.run_on) for one in later):
        return 0.0  # "A new target or `run_on`, such as a corrected URL, ends the wait".
    wait_s = min(delay(one, failures, end.retry_after_s).earliest_s for one in (first, *later))
    # A target can learn of a timeout after the node has reported it.
    failed_s = min(end.at_s, attempt.reported_s)
    early_s = failed_s + wait_s - call.at_s
    return early_s if early_s > job.uncertainty.timer_error_s(failed_s, call.at_s) else 0.0
