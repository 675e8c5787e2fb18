"""Compute where a resumed job continues, and which ticks that skips. See "Pause and resume" in policies.md."""

from typing import NamedTuple

from msgspec.structs import replace

from node.base.durations import parse_duration, terms_of
from node.cron.rfc3339 import parse_run_at
from node.cron.schedule import InvalidSchedule
from node.interface.errors import Invalid
from node.interface.jobs import ResumeFrom
from node.policy.skipped_ranges import skipped_range
from node.policy.timeline import due_ms_of, timeline_of
from statemachine.model.limits import DAY_S
from statemachine.model.records import Job, SkipReason
from statemachine.protocol.commands import FireSkip
from statemachine.queries.read_view import ReadView

PAUSE_DAYS_MAX = 3660


class ResumePoint(NamedTuple):
    """A resumed job's next tick, if it has one, and the range that is skipped to get there."""

    first_due_ms: int | None
    skip: FireSkip | None = None


def pause_end_ms(text: str, tz: str, now_ms: int) -> int:
    """Return the end of a pause, given as a duration or as a time, by default in the zone `tz`. Raise Invalid."""
    try:
        until_ms = now_ms + round(parse_duration(text) * 1000) if terms_of(text) else parse_run_at(text, tz)
    except InvalidSchedule, ValueError, OverflowError:
        raise Invalid.of_field(
            "until", "the end of a pause must be a duration such as 2h, or a time such as 2030-01-01T09:00:00Z"
        ) from None
    if not now_ms < until_ms <= now_ms + PAUSE_DAYS_MAX * DAY_S * 1000:
        raise Invalid.of_field("until", f"a pause must end in the future, and within {PAUSE_DAYS_MAX} days")
    return until_ms


def timed_resume_from(job: Job) -> ResumeFrom:
    """Return where a job continues when its pause runs out. A job that was still catching up must lose no tick."""
    if job.misfire_policy != "catch_up" or job.first_due_ms is None:
        return "now"
    is_behind = due_ms_of(job, job.first_due_ms) < (job.paused_ms or 0)
    return "paused_at" if is_behind else "now"


def resume_point(view: ReadView, job: Job, since: ResumeFrom, now_ms: int) -> ResumePoint:
    """Return where a paused job continues. From `paused_at`, its cursor stays, and the misfire policy applies."""
    if job.paused_ms is None:
        return ResumePoint(None)
    if since == "paused_at":
        return ResumePoint(job.first_due_ms)
    cursor_ms = job.stopped_ms if job.first_due_ms is None else job.first_due_ms
    if cursor_ms is None:
        return ResumePoint(None)
    until_ms = _skips_until_ms(job, now_ms)
    if until_ms < cursor_ms:
        return ResumePoint(job.first_due_ms)
    ticks = timeline_of(job).ticks
    next_ms = ticks.next(until_ms)
    spared_ms = view.recorded_ticks(job.job_id, cursor_ms)
    if job.run_at_ms is not None and cursor_ms <= job.run_at_ms <= until_ms:
        # No resume skips a `run_at`, not even among the ticks of the schedule that it has replaced.
        next_ms = job.run_at_ms
        spared_ms |= {job.run_at_ms}
        if not ticks.count_between(job.run_at_ms, until_ms):
            until_ms = job.run_at_ms - 1
    # The ticks behind a stop by `max_runs` have not become due, so they get no record.
    return ResumePoint(next_ms, skipped_range(ticks, job.first_due_ms, until_ms, SkipReason.PAUSED, spared_ms))


def _skips_until_ms(job: Job, now_ms: int) -> int:
    """Return the time up to which a plain resume skips the ticks of the job's schedules."""
    # A pause that has run out skips no tick from its end on, however late the resume is.
    ended_ms = now_ms if job.paused_until_ms is None else min(now_ms, job.paused_until_ms - 1)
    if job.run_at_ms is None:
        return timeline_of(job).due_until_ms(ended_ms)
    if not job.earlier_schedules:
        return -1
    return timeline_of(replace(job, jitter_s=0)).due_until_ms(ended_ms)  # The `run_at` may wait, but hides no tick.
