"""Limits on the number of active runs of one job."""

from __future__ import annotations

from statemachine.model.job_spec import OverlapPolicy
from statemachine.model.records import Job


def has_concurrency_limit(job: Job) -> bool:
    """Return whether the job's runs must be checked for overlap before they are queued.

    This includes `catch_up` jobs, whose newer ticks wait behind the missed ones.
    """
    return job.overlap_policy != "allow" or job.max_concurrent is not None or job.misfire_policy == "catch_up"


def concurrency_limit(job: Job, policy: OverlapPolicy) -> int | None:
    """Return the maximum number of active runs under this policy, or None for no limit."""
    if job.max_concurrent is not None:
        return job.max_concurrent
    return None if policy == "allow" else 1
