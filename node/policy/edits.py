"""Append an edit to a job's timeline. An edit applies to future ticks, and takes away none whose time has come."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice, zip_longest

from msgspec import json
from msgspec.structs import replace

from node.cron.schedule import RULE_SHIFT_MAX_MS, InvalidSchedule, instant_text
from node.interface.errors import Conflict, Invalid
from node.policy.move_edits import with_calendars, with_open_moves
from node.policy.timeline import earlier_spec, period_of, spec_of, timeline_of
from statemachine.model.limits import (
    ARCHIVE_AFTER_MS,
    BURST_AHEAD_MAX_MS,
    CLOCK_SKEW_MAX_MS,
    EARLIER_SCHEDULES_MAX,
    TIME_MS_MAX,
)
from statemachine.model.records import FINAL_STATES, EarlierSchedule, Job, Run, RunState, has_same_timeline
from statemachine.protocol.commands import PutJob
from statemachine.queries.read_view import ReadView
from statemachine.store.keys import run_id_of

RUNS_READ_MAX = 1_000
FIRED_STAYS_MS = CLOCK_SKEW_MAX_MS + 5_000
"""An edit of moved ticks leaves alone the fired ticks that are due this soon. The apply checks the first 15 s."""
TOO_MANY_SCHEDULES = "too many earlier schedules still have due ticks; let them run, or pause and resume to drop them"


def with_timeline(view: ReadView, job: Job, old: Job) -> Job:
    """Return the admitted `job`, which replaces `old`, with its timeline and cursor. Raise Invalid or Conflict."""
    edit_ms = _edit_ms(view, old, job.updated_ms)
    if job.move_ticks or old.moves:
        job = with_calendars(view, job, old.moves)
        if not has_same_timeline(job, old):
            edit_ms = max(edit_ms, _last_imminent_ms(view, old, job.updated_ms))
            job = with_open_moves(view, job, old, edit_ms)
    stored_ms = _under_current_rules(view, old, _cursor_ms(view, old), edit_ms)
    cursor_ms = min(stored_ms, _first_undue_ms(view, old, edit_ms))
    earlier = [_relaxed(one, job) for one in _unfired_parts(old, cursor_ms, edit_ms)]
    after_ms = edit_ms
    if job.run_at_ms is not None and job.run_at_ms != old.run_at_ms:
        _check_new_run_at(view, old, job.run_at_ms, earlier, job.updated_ms)
        after_ms = min(edit_ms, job.run_at_ms - 1)
        earlier = [one for one in earlier if not _is_run_at_of(old, one)]  # The work has moved.
    *earlier, current = _merged([*earlier, _as_schedule(job, after_ms, TIME_MS_MAX)])
    if len(earlier) > EARLIER_SCHEDULES_MAX:
        raise Conflict.of_field("schedule", TOO_MANY_SCHEDULES)
    job = replace(job, earlier_schedules=tuple(earlier) or None, ticks_after_ms=current.after_ms)
    if after_ms < edit_ms:  # A `run_at` in the past.
        cursor_ms = min(cursor_ms, after_ms + 1)
    start_ms = min(one.after_ms for one in (*earlier, current))
    first_ms = timeline_of(job).ticks.next(max(cursor_ms - 1, start_ms))
    if first_ms is not None and first_ms < stored_ms and _ran_under_old_rules(view, job, old, first_ms):
        first_ms = timeline_of(job).ticks.next(first_ms)
    if stored_ms <= edit_ms and stored_ms != old.run_at_ms:
        first_ms = min(first_ms or stored_ms, stored_ms)  # It stays a tick, even if the zone's rules have changed.
    return replace(job, first_due_ms=first_ms)


def calendar_edit(view: ReadView, old: Job, now_ms: int) -> PutJob:
    """Return the edit that gives a job that moves ticks the present days of its calendars. Raise as `with_timeline`."""
    unpaused = replace(old, paused_ms=None, pause_reason=None, paused_by=None, paused_until_ms=None, interruptions=())
    unsigned = replace(unpaused, updated_by=None, change=None, restored_version=None, stopped_ms=None)
    job = replace(unsigned, version=old.version + 1, updated_ms=now_ms)
    return PutJob(now_ms=now_ms, job=with_timeline(view, job, old), expected_version=old.version)


def _last_imminent_ms(view: ReadView, old: Job, now_ms: int) -> int:
    """Return the last fired tick whose run may start before an edit reaches its node, or else `now_ms`."""
    fired_ms = view.recorded_ticks(old.job_id, now_ms)
    return max((tick_ms for tick_ms in fired_ms if tick_ms <= now_ms + FIRED_STAYS_MS), default=now_ms)


def _edit_ms(view: ReadView, old: Job, now_ms: int) -> int:
    """Return the time from which the edit applies. A node whose clock is ahead may have settled later ticks already."""
    skipped_until_ms = view.skipped_until_ms(old.job_id, now_ms)
    return max(now_ms, old.ticks_after_ms, skipped_until_ms or 0)


def _first_undue_ms(view: ReadView, old: Job, edit_ms: int) -> int:
    """Return the time from which ticks count as unfired at the edit, even if they have a run."""
    try:
        undue_ms = timeline_of(old).due_until_ms(edit_ms) + 1
    except InvalidSchedule:  # An edit is the way to repair such a job.
        return edit_ms + 1
    is_settled = undue_ms <= old.ticks_after_ms and not old.earlier_schedules
    if undue_ms > edit_ms or is_settled or view.skipped_until_ms(old.job_id, undue_ms) is not None:
        return edit_ms + 1
    return undue_ms


def _cursor_ms(view: ReadView, job: Job) -> int:
    """Return the job's first unrecorded tick, or TIME_MS_MAX if it has none.

    The ticks since a stop by `max_runs` count while one of the counted runs still waits. If that run never executes,
    they are due after all.
    """
    cursor_ms = view.first_unrecorded_ms(job.job_id)
    if cursor_ms is not None:
        return cursor_ms
    if job.stopped_ms is not None and any(map(_may_refund, islice(view.stored_runs_of_job(job.job_id), RUNS_READ_MAX))):
        return job.stopped_ms
    return TIME_MS_MAX


def _under_current_rules(view: ReadView, job: Job, cursor_ms: int, edit_ms: int) -> int:
    """Return the cursor or, if new time zone rules have moved its tick to before the edit, that tick."""
    if job.run_at_ms is not None or not edit_ms < cursor_ms <= edit_ms + RULE_SHIFT_MAX_MS:
        return cursor_ms
    try:
        tick_ms = timeline_of(job).ticks.counterpart(cursor_ms)
    except InvalidSchedule:
        return cursor_ms
    if tick_ms > edit_ms or view.recorded_ticks(job.job_id, tick_ms) or view.skipped_until_ms(job.job_id, tick_ms):
        return cursor_ms
    return tick_ms


def _ran_under_old_rules(view: ReadView, job: Job, old: Job, tick_ms: int) -> bool:
    """Return whether a future tick is only the new time of the last one, after a change of the zone's rules."""
    if not job.updated_ms < tick_ms <= job.updated_ms + RULE_SHIFT_MAX_MS or spec_of(job) != spec_of(old):
        return False
    last = next(view.tick_index().records_until(old.job_id, tick_ms), None)
    if last is None or (job.updated_ms if last.run is None else last.run.first_release_ms) > job.updated_ms:
        return False
    fired_by = view.job_version(old.job_id, last.job_version)
    is_same_schedule = fired_by is not None and spec_of(fired_by) == spec_of(job)
    return is_same_schedule and last.due_ms < timeline_of(job).ticks.counterpart(last.due_ms) == tick_ms


def _may_refund(run: Run) -> bool:
    """Return whether a run counts against `max_runs`, but may still end without executing."""
    if run.budget_id is None or run.retries or run.state in (*FINAL_STATES, RunState.RETRYING):
        return False
    return run.state is not RunState.RUNNING or run.destination_wait is not None or run.fan_out is not None


def _unfired_parts(old: Job, cursor_ms: int, edit_ms: int) -> Iterator[EarlierSchedule]:
    """Yield the parts of the old timeline that have a tick from the cursor up to the edit."""
    current = _as_schedule(old, old.ticks_after_ms if old.earlier_schedules else cursor_ms - 1, edit_ms)
    for one in (*(old.earlier_schedules or ()), current):
        after_ms = max(one.after_ms, cursor_ms - 1)
        with suppress(InvalidSchedule):
            if period_of(old.seed, one).schedule.between(after_ms, one.until_ms, 1):
                yield one._replace(after_ms=after_ms)


def _as_schedule(job: Job, after_ms: int, until_ms: int) -> EarlierSchedule:
    spec = json.encode(spec_of(job))
    return EarlierSchedule(after_ms, until_ms, spec, job.jitter_s, job.exclude_calendars, job.max_runs)


def _relaxed(earlier: EarlierSchedule, job: Job) -> EarlierSchedule:
    """Apply a removed calendar and a higher `max_runs` to unfired ticks too.

    The limits thus never rise along the timeline, so a tick that `max_runs` stops is followed by none that it allows.
    """
    calendars = tuple([name for name in earlier.exclude_calendars if name in job.exclude_calendars])
    max_runs = None if earlier.max_runs is None or job.max_runs is None else max(earlier.max_runs, job.max_runs)
    return earlier._replace(exclude_calendars=calendars, max_runs=max_runs)


def _merged(schedules: Sequence[EarlierSchedule]) -> list[EarlierSchedule]:
    """Join equal neighbours, so that an edit of other fields does not lengthen the timeline."""
    merged: list[EarlierSchedule] = []
    for one in schedules:
        is_continued = bool(merged) and merged[-1]._replace(after_ms=one.after_ms, until_ms=one.until_ms) == one
        if is_continued and merged[-1].until_ms == one.after_ms:
            merged[-1] = merged[-1]._replace(until_ms=one.until_ms)
        else:
            merged.append(one)
    return merged


def _is_run_at_of(job: Job, earlier: EarlierSchedule) -> bool:
    return job.run_at_ms is not None and earlier_spec(earlier).run_at_ms == job.run_at_ms


# A new `run_at`


def _check_new_run_at(
    view: ReadView, old: Job, run_at_ms: int, unfired: Sequence[EarlierSchedule], now_ms: int
) -> None:
    """Raise Invalid if the time is or has been a tick of the job.

    A time has only one run. Two ticks would share it, and a later move would take the work of both. If the run has been
    archived or pruned, Fire would create it again with the same ID.
    """
    run = view.run(run_id_of(old.job_id, run_at_ms))
    if run is not None and run.state is RunState.CANCELLED:
        raise Invalid.of_field("run_at", f"the run at {instant_text(run_at_ms)} was cancelled; use another time")
    if any(period_of(old.seed, one).has_tick(run_at_ms) for one in unfired):
        message = f"the job still has to run its tick of {instant_text(run_at_ms)}; use another time"
        raise Invalid.of_field("run_at", message)
    if view.skipped_until_ms(old.job_id, run_at_ms) is not None:
        raise Invalid.of_field("run_at", f"the run at {instant_text(run_at_ms)} was already skipped; use a later time")
    if run_at_ms <= now_ms and _may_have_fired(view, old, run_at_ms, now_ms):
        message = f"the job may already have run at {instant_text(run_at_ms)}; use a future time, or `horae job run`"
        raise Invalid.of_field("run_at", message)


def _may_have_fired(view: ReadView, old: Job, at_ms: int, now_ms: int) -> bool:
    history = view.job_history(old.job_id)
    assert history is not None
    # A version also fires ticks that are due after it is replaced. Fire reuses their runs, unless they are archived.
    may_be_archived = at_ms < now_ms + CLOCK_SKEW_MAX_MS - ARCHIVE_AFTER_MS
    ahead_ms = BURST_AHEAD_MAX_MS + CLOCK_SKEW_MAX_MS if may_be_archived else 0
    if history.versions[0].version > 1 and at_ms <= history.from_ms + ahead_ms:
        return True  # The definitions of that time are no longer stored.
    try:
        for job, successor in zip_longest(history.versions, history.versions[1:]):
            until_ms = now_ms if successor is None else successor.updated_ms + ahead_ms
            if job.ticks_after_ms < at_ms <= until_ms and timeline_of(job).current.has_tick(at_ms):
                return True
    except InvalidSchedule:  # This node may not know the time zone.
        return True
    return False
