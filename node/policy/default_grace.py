"""The `misfire_grace_s` of a job whose definition has none. See "Missed ticks" in docs/concepts/policies.md.

An apply cannot evaluate a schedule, so the node stores the result in the job. It depends on the definition alone, which
keeps a repeated PUT from changing the job.
"""

from msgspec.structs import replace

from node.cron.schedule import Schedule
from statemachine.model.job_spec import GRACE_DEFAULT_MAX_S, GRACE_DEFAULT_MIN_S
from statemachine.model.records import Job


def default_grace_s(schedule: Schedule, policy: str, window_s: float | None) -> float:
    """Return half the schedule's shortest gap, within the limits.

    The other policies run a missed tick anyway. With a long grace, `run_once` would run that one and the next.
    """
    if policy != "skip" or (gap_s := schedule.shortest_gap_s) is None:
        return GRACE_DEFAULT_MIN_S
    longest_s = GRACE_DEFAULT_MAX_S if window_s is None else min(window_s, GRACE_DEFAULT_MAX_S)
    return max(min(gap_s / 2, longest_s), GRACE_DEFAULT_MIN_S)


def missing_grace_s(job: Job, schedule: Schedule) -> float | None:
    """Return the default grace of a job that was saved without it before cluster version 8, or else None."""
    if job.has_long_default_grace or job.own_grace_s is not None:
        return None
    grace_s = default_grace_s(schedule, job.misfire_policy, job.misfire_window_s)
    return None if grace_s == GRACE_DEFAULT_MIN_S else grace_s


def with_short_default_grace(job: Job) -> Job:
    """Return the job with the shortest default, unless it has a grace of its own. Cluster version 7 can store that."""
    grace_s = GRACE_DEFAULT_MIN_S if job.has_long_default_grace else job.misfire_grace_s
    return replace(job, misfire_grace_s=grace_s, has_long_default_grace=False, has_own_short_grace=False)
