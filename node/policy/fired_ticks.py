"""Apply a changed calendar to the ticks that were fired ahead. Until a tick is due, it counts as unfired.

A burst is fired up to ten minutes ahead, and a run can wait a day for its jitter. If the calendars now decide otherwise
on such a tick, a rewind withdraws the job's undue runs, and the ticker fires them again.
"""

from collections.abc import Iterator
from itertools import islice

from node.policy.plans import Plan, make_plan
from statemachine.model.limits import TICKS_AHEAD_MAX, TIME_MS_MAX
from statemachine.model.records import Job, Run, RunState, SkipReason
from statemachine.protocol.commands import RescheduleItem
from statemachine.queries.read_view import ReadView
from statemachine.store.schedule_cursor import is_range

_UNSTARTED = (RunState.SCHEDULED, RunState.QUEUED, RunState.CLAIMED)


def calendar_rewind(view: ReadView, job: Job, now_ms: int) -> RescheduleItem | None:
    """Return the rewind that a job needs after a change of its calendars, or None. Raise InvalidSchedule."""
    if not job.exclude_calendars or job.moves is not None:  # A job that moves ticks gets an edit instead.
        return None
    if job.paused_ms or job.deleted_ms or job.quarantine or job.ticks_after_ms > now_ms:
        return None
    runs = list(_undue_runs(view, job, now_ms))
    # A ticker of 0.7.0 would give a tick the same jitter again, and so cause one rewind after another.
    if not runs or view.cluster_version() < 8:
        return None
    plan = make_plan(view, job)
    if not any(_is_outdated(view, plan, run, now_ms) for run in runs):
        return None
    stored_ms = view.first_unrecorded_ms(job.job_id)
    next_ms = min(runs[-1].due_ms, stored_ms or TIME_MS_MAX)
    if next_ms == stored_ms:  # The ticker is about to fire them again.
        return None
    return RescheduleItem(job_id=job.job_id, version=job.version, action="rewind", stored_ms=stored_ms, next_ms=next_ms)


def _undue_runs(view: ReadView, job: Job, now_ms: int) -> Iterator[Run]:
    """Yield the records that a rewind takes back, newest first (statemachine/runs/ticks/withdrawals.py)."""
    for record in islice(view.tick_index().records_until(job.job_id, TIME_MS_MAX), TICKS_AHEAD_MAX):
        run = record.run
        if run is None or is_range(run):
            return
        if run.is_withdrawn or run.reason == SkipReason.SUPERSEDED:
            continue
        if run.first_release_ms <= now_ms:
            return
        yield run


def _is_outdated(view: ReadView, plan: Plan, run: Run, now_ms: int) -> bool:
    assert plan.excluded is not None
    is_excluded = plan.excluded.excludes(run.due_ms)
    if run.reason == SkipReason.CALENDAR:
        has_lost_its_day = run.due_ms < now_ms and plan.excluded.excludes(now_ms)
        return not (is_excluded or has_lost_its_day or view.tick_index().is_used_up(plan.job))
    if run.state not in _UNSTARTED or run.retries or run.withdrawal is not None:
        return False
    return is_excluded or plan.timeline.due_ms(run.due_ms) < run.first_release_ms
