"""Compute where an updated or resumed job continues, and which ticks that skips.

A tick with a future release time can be scheduled again. A tick with a past release time is either fired late or
recorded in a skipped range; it is never dropped.
"""

from __future__ import annotations

from collections.abc import Set
from itertools import islice, zip_longest
from math import inf

from msgspec import json
from msgspec.structs import replace

from node.base.durations import parse_duration, terms_of
from node.cron.rfc3339 import parse_run_at
from node.cron.schedule import InvalidSchedule, Schedule, instant_text, stable_jitter_ms
from node.interface.errors import Conflict, Invalid, Quarantined
from node.interface.jobs import ResumeFrom
from node.policy.misfire import skip_range, without_recorded
from node.policy.plans import is_earlier_tick, make_plan, spec_of
from node.policy.validation import Before, has_same_ticks
from statemachine.model.limits import ARCHIVE_AFTER_MS, BURST_AHEAD_MAX_MS, CLOCK_SKEW_MAX_MS, DAY_S
from statemachine.model.records import FINAL_STATES, EarlierSchedule, Job, RunState, SkipReason
from statemachine.protocol.commands import FireSkip
from statemachine.queries.read_view import ReadView

PAUSE_DAYS_MAX = 3660
EARLIER_SCHEDULES_MAX = 8
RUNS_READ_MAX = 1_000


def read_before(view: ReadView, job: Job, rejected_ms: int | None = None) -> Before:
    """Read a job's state before a change. On a retry, `rejected_ms` is the first tick of the rejected command."""
    if job.quarantine is not None:
        raise Quarantined
    first_ms = view.first_unrecorded_ms(job.job_id)
    if first_ms is None and _may_restart(view, job):
        first_ms = job.stopped_ms
    return Before(
        job=job,
        unrecorded_ms=first_ms,
        recorded_ms=frozenset() if first_ms is None else view.recorded_ticks(job.job_id, first_ms),
        settled_ms=None if rejected_ms is None else view.skipped_until_ms(job.job_id, rejected_ms),
    )


def _may_restart(view: ReadView, job: Job) -> bool:
    """Return whether `max_runs` has stopped a schedule while one of the counted runs still waits.

    If that run never executes, the ticks since the stop are due after all. The job's next version must therefore start
    at the stop, where the limit stops it again.
    """
    if job.stopped_ms is None or job.run_at_ms is not None:
        return False
    return any(
        run.state is not RunState.RUNNING or run.destination_wait or run.fan_out
        for run in islice(view.stored_runs_of_job(job.job_id), RUNS_READ_MAX)
        if run.budget_id is not None and run.state not in (*FINAL_STATES, RunState.RETRYING) and not run.retries
    )


def with_due_ticks(job: Job, before: Before, now_ms: int) -> tuple[Job, FireSkip | None]:
    """Return an updated job that first fires the ticks that are already due, and the range to record as skipped.

    The range is the old time of a moved one-off job. Raises Conflict if too many schedules still have due ticks.
    """
    old, first_ms = before.job, before.unrecorded_ms
    job = _with_earlier_limits(job, before, now_ms)
    is_new_schedule = not has_same_ticks(spec_of(job), old)
    keeps_ticks = None in (old.run_at_ms, job.run_at_ms)
    if is_new_schedule and keeps_ticks and old.paused_ms is not None:
        # The old schedule keeps the ticks of the pause so far, including those that the pause withdrew.
        job, first_ms = _starting_now(job, now_ms), resume_point(before, "paused_at", now_ms)[0]
    if first_ms is None:
        return job, None
    earlier = [one for one in old.earlier_schedules or () if one.until_ms >= first_ms]
    if is_new_schedule:
        if keeps_ticks:
            after_ms, until_ms = earlier[-1].until_ms if earlier else first_ms - 1, max(now_ms, job.ticks_after_ms)
            if old.run_at_ms is not None and first_ms <= old.run_at_ms and not is_earlier_tick(old, old.run_at_ms):
                after_ms = min(after_ms, old.run_at_ms - 1)  # It may have been set in the past.
            if after_ms < until_ms:
                earlier.append(EarlierSchedule(after_ms, until_ms, json.encode(spec_of(old))))
        elif not earlier or (first_ms == old.run_at_ms and not is_earlier_tick(old, first_ms)):
            # A one-off job can be due at one of these ticks, and then gets its own record.
            recorded_ms = before.recorded_ms if job.run_at_ms is None else before.recorded_ms | {job.run_at_ms}
            plan = make_plan(old)
            until_ms = (old.paused_ms or now_ms) - plan.jitter_ms
            skip = skipped_range(plan.ticks, first_ms, until_ms, SkipReason.SUPERSEDED, recorded_ms)
            if earlier:  # The old time is no longer a tick, so the job cannot continue from it.
                job = replace(job, earlier_schedules=tuple(earlier))
                next_ms = make_plan(job).due_ticks.next(first_ms)
                job = replace(job, first_due_ms=min(filter(None, (next_ms, job.first_due_ms)), default=None))
            return job, skip
    if not earlier:
        return job, None
    if len(earlier) > EARLIER_SCHEDULES_MAX:
        message = "too many earlier schedules still have due ticks; let them run, or pause and resume to drop them"
        raise Conflict.of_field("schedule", message)
    return replace(
        job, earlier_schedules=tuple(earlier), first_due_ms=min(first_ms, job.first_due_ms or first_ms)
    ), None


def _with_earlier_limits(job: Job, before: Before, now_ms: int) -> Job:
    """Return a job whose new calendars and `max_runs` drop no tick that was already due."""
    old = before.job
    first_ms = before.unrecorded_ms if old.paused_ms is None else resume_point(before, "paused_at", now_ms)[0]
    if old.paused_ms is None and (first_ms or now_ms) >= now_ms:
        return replace(job, calendars_added=None, earlier_max_runs=None)
    known = dict.fromkeys(old.exclude_calendars, 0) | dict(old.calendars_added or ())
    calendars = tuple((name, at_ms) for name in job.exclude_calendars if (at_ms := known.get(name, now_ms)))
    limits = tuple(
        (until_ms, limit)
        for until_ms, limit in (*(old.earlier_max_runs or ()), (now_ms, old.max_runs))
        if (limit or inf) > (job.max_runs or inf) and until_ms >= (first_ms or 0)
    )
    if len(limits) > EARLIER_SCHEDULES_MAX:
        message = "too many earlier limits still have due ticks; let them run, or pause and resume to drop them"
        raise Conflict.of_field("max_runs", message)
    return replace(job, calendars_added=calendars or None, earlier_max_runs=limits or None)


def _starting_now(job: Job, now_ms: int) -> Job:
    """Return a paused job whose new schedule starts at the edit instead of the pause."""
    if job.run_at_ms is not None:
        return job
    after_ms = max(job.ticks_after_ms, now_ms)
    return replace(job, ticks_after_ms=after_ms, first_due_ms=make_plan(job).ticks.next(after_ms))


def check_new_run_at(view: ReadView, before: Before, run_at_ms: int | None, now_ms: int) -> None:
    """Raise Invalid if an update sets `run_at` to one of the job's past ticks.

    The tick's run may have been archived or pruned. Fire would then create it again, with the same id.
    """
    if run_at_ms is None or run_at_ms > now_ms or run_at_ms == before.job.run_at_ms:
        return
    if _may_have_fired(view, before, run_at_ms, now_ms):
        message = f"the job may already have run at {instant_text(run_at_ms)}; use a future time, or `horae job run`"
        raise Invalid.of_field("run_at", message)


def _may_have_fired(view: ReadView, before: Before, at_ms: int, now_ms: int) -> bool:
    history = view.job_history(before.job.job_id)
    assert history is not None
    # A version also fires ticks that are due after it is replaced. Fire reuses their runs, unless archived.
    may_be_archived = at_ms < now_ms + CLOCK_SKEW_MAX_MS - ARCHIVE_AFTER_MS
    ahead_ms = BURST_AHEAD_MAX_MS + CLOCK_SKEW_MAX_MS if may_be_archived else 0
    if history.versions[0].version > 1 and at_ms <= history.from_ms + ahead_ms:
        return True  # The definitions of that time are no longer stored.
    for job, successor in zip_longest(history.versions, history.versions[1:]):
        until_ms = now_ms - stable_jitter_ms(job.job_id, job.jitter_s) if successor is None else successor.updated_ms
        if successor is None and before.unrecorded_ms is not None:
            until_ms = min(until_ms, before.unrecorded_ms - 1)
        elif successor is not None and may_be_archived:
            until_ms = successor.updated_ms + ahead_ms
        stayed_paused = job.paused_ms is not None and job.paused_ms < at_ms and (successor or job).paused_ms is not None
        is_kept = successor is not None and bool(successor.earlier_schedules)
        if (is_kept or not stayed_paused) and job.ticks_after_ms < at_ms <= until_ms:
            try:
                if make_plan(job).ticks.next(at_ms - 1) == at_ms:
                    return True
            except InvalidSchedule:  # This node may not know the time zone.
                return True
    return False


def pause_end_ms(text: str, tz: str, now_ms: int) -> int:
    """Return the end of a pause, given as a duration or as a time, by default in the zone `tz`. Raise Invalid."""
    try:
        until_ms = now_ms + round(parse_duration(text) * 1000) if terms_of(text) else parse_run_at(text, tz)
    except (InvalidSchedule, ValueError, OverflowError):
        raise Invalid.of_field(
            "until", "the end of a pause must be a duration such as 2h, or a time such as 2030-01-01T09:00:00Z"
        ) from None
    if not now_ms < until_ms <= now_ms + PAUSE_DAYS_MAX * DAY_S * 1000:
        raise Invalid.of_field("until", f"a pause must end in the future, and within {PAUSE_DAYS_MAX} days")
    return until_ms


def timed_resume_from(before: Before) -> ResumeFrom:
    """Return where a job continues when its pause runs out. A job that was still catching up must lose no tick."""
    job, first_ms = before.job, before.unrecorded_ms
    is_behind = first_ms is not None and first_ms + job.jitter_s * 1000 < (job.paused_ms or 0)
    return "paused_at" if is_behind and job.misfire_policy == "catch_up" else "now"


def resume_point(before: Before, since: ResumeFrom, now_ms: int) -> tuple[int | None, FireSkip | None]:
    """Return a paused job's next tick, if it has one, and the range that is skipped to get there.

    From `now`, the ticks released during the pause are skipped. From `paused_at`, the misfire policy handles them.
    A pause that has run out skips no tick from its end on, however late the resume is. No resume skips a `run_at`.
    """
    if before.job.paused_ms is None:
        return None, None
    plan = make_plan(before.job)
    run_at_ms = before.job.run_at_ms
    has_schedule = run_at_ms is None or bool(before.job.earlier_schedules)
    if since == "now" and has_schedule:
        until_ms = before.job.paused_until_ms
        released_ms = (now_ms if until_ms is None else min(now_ms, until_ms - 1)) - plan.jitter_ms
        if run_at_ms is not None and before.unrecorded_ms is not None and before.unrecorded_ms <= run_at_ms:
            released_ms = min(released_ms, run_at_ms - 1)
        first_ms = before.job.first_due_ms  # The ticks behind a stop by `max_runs` have not become due.
        skip = skipped_range(plan.due_ticks, first_ms, released_ms, SkipReason.PAUSED, before.recorded_ms)
        if before.job.earlier_schedules and before.unrecorded_ms is not None:
            # With a longer jitter, or after the pause's end, some of their ticks are not released yet.
            after_ms = min(before.unrecorded_ms - 1, before.job.ticks_after_ms)
            return plan.due_ticks.next(max(released_ms, after_ms, before.settled_ms or 0)), skip
        return plan.ticks.next(max(released_ms, before.floor_ms)), skip
    first_ms = plan.due_ticks.next(before.since_ms(now_ms, plan.jitter_ms))
    return min((at_ms for at_ms in (first_ms, before.unrecorded_ms) if at_ms is not None), default=None), None


def skipped_range(
    ticks: Schedule, first_ms: int | None, until_ms: int, reason: SkipReason, recorded_ms: Set[int]
) -> FireSkip | None:
    """Return the ticks from `first_ms` (itself a tick) to `until_ms` as one range, or None if there are none."""
    if first_ms is None or first_ms > until_ms:
        return None
    return without_recorded(ticks, skip_range(ticks, first_ms, until_ms, reason), recorded_ms)
