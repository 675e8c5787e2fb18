"""The misfire policy: whether a missed tick still runs. See "Missed ticks" in docs/concepts/policies.md.

The ticker asks about the ticks that it fires late, and the state machine about those that were fired ahead.
"""

from statemachine.model.records import Job, SkipReason

MISSED = SkipReason.MISFIRE.value
NOT_LATEST = f"{MISSED}: only the latest missed tick runs"
TOO_OLD = f"{MISSED}: older than misfire_window_s"


def reason_to_skip(job: Job, *, late_ms: int, is_latest: bool) -> str | None:
    """Return the reason to skip a missed tick that was due `late_ms` ago, or None if it runs.

    `is_latest` says that no later tick of the job is missed too.
    """
    if job.misfire_policy == "skip":
        return MISSED
    window_ms = misfire_window_ms(job)
    if window_ms is not None and late_ms > window_ms:
        return TOO_OLD
    if job.misfire_policy == "run_once" and not is_latest:
        return NOT_LATEST
    return None


def misfire_window_ms(job: Job) -> int | None:
    """Return the age up to which a tick may run, or None for any. A tick within its grace is not missed at all."""
    if job.misfire_window_s is None:
        return None
    return round(1000 * max(job.misfire_window_s, job.misfire_grace_s))
