"""Record which fired ticks a job change withdraws, so that the change need not visit their runs."""

from __future__ import annotations

from operator import attrgetter

from statemachine.model.limits import CUTOFFS_KEPT_MAX
from statemachine.model.records import Cutoff, Job, Run, SkipReason
from statemachine.store.keys import is_tick

_times = attrgetter("expressions", "run_at_ms", "tz", "dst_gap", "dst_fold", "interval_mode", "jitter_s")
_bounds = attrgetter("starts_at_ms", "ends_at_ms", "exclude_calendars", "max_runs")


def next_cutoffs(before: Job, job: Job) -> tuple[Cutoff, ...]:
    """Return the cutoffs of `job`, the version that replaces `before`."""
    if job.paused_ms is not None and before.paused_ms is None:
        new = Cutoff(job.version, SkipReason.PAUSED.value, job.paused_ms, _kept_until_ms(before))
    elif job.change == "reschedule" or (_times(before), _bounds(before)) != (_times(job), _bounds(job)):
        new = Cutoff(job.version, SkipReason.SUPERSEDED.value, job.updated_ms, _kept_until_ms(job))
    else:
        return before.cutoffs or ()
    return (*(before.cutoffs or ()), new)[-CUTOFFS_KEPT_MAX:]


def _kept_until_ms(job: Job) -> int:
    """Return the time up to which no version schedules ticks again, so they stay even if a jitter still holds them.

    A `run_at` in the past lowers `ticks_after_ms` below the due ticks of the schedule that it replaced.
    """
    return job.ticks_after_ms if job.run_at_ms is None else max(job.ticks_after_ms, job.updated_ms)


def cutoff_reason(job: Job, run: Run, version: int) -> str | None:
    """Return the skip reason if a change after `version` has withdrawn the run's tick, or else None."""
    if run.retries or not is_tick(run):
        return None
    for cutoff in job.cutoffs or ():
        if (
            version < cutoff.version
            and not run.was_due_at(cutoff.released_after_ms)
            and run.due_ms > cutoff.due_after_ms
        ):
            return cutoff.reason
    return None
