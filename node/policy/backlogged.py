"""Tell a tick that has only waited for Horae to work through a burst from one that is missed."""

from collections.abc import Iterable

from statemachine.model.limits import REPAIR_UNFIRED_AFTER_MS
from statemachine.model.records import Interruption, Job, Run, SkipReason

RECOVERY_MS = 10_000
"""Time after an interruption that still counts as part of it, while sessions are opened and buckets assigned."""


def is_only_backlogged(
    job: Job, *, release_ms: int, now_ms: int, interruptions: Iterable[Interruption], previous: Run | None
) -> bool:
    """Return whether a tick is beyond its grace period only because the cluster had other ticks to fire.

    That is not so if the grace ran out during the cluster's `interruptions` or the job's own, before the job was
    created, resumed or rescheduled, or while the run of its `previous` tick was waiting. Nor is it after an hour, when
    a tick counts as stuck.
    """
    grace_ms = round(job.misfire_grace_s * 1000)
    interrupted_ms = sum(
        max(min((one.until_ms or now_ms) + RECOVERY_MS, now_ms) - max(one.since_ms, release_ms), 0)
        for one in (*interruptions, *job.interruptions)
        if one.kind != "job_paused" or (one.until_ms or now_ms) > release_ms  # A resumed job needs no recovery.
    )
    if previous is not None and previous.reason == SkipReason.PAUSED:
        previous = None  # A late resume wrote this record, which never waited.
    changed_ms = job.created_ms if job.change in ("edit", "describe") else job.updated_ms
    blocked_until_ms = max(changed_ms, 0 if previous is None else _waited_until_ms(previous, now_ms))
    is_stuck = now_ms - release_ms > grace_ms + REPAIR_UNFIRED_AFTER_MS
    return max(interrupted_ms, blocked_until_ms - release_ms) <= grace_ms and not is_stuck


def _waited_until_ms(run: Run, now_ms: int) -> int:
    """Return when a run first started, or ended without starting, or `now_ms` if it still waits."""
    times_ms = (*(attempt.started_ms for attempt in run.attempts), run.started_ms, run.finished_ms)
    return next((at_ms for at_ms in times_ms if at_ms is not None), now_ms)
