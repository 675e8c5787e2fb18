"""Plans: jobs with their timelines and excluded days, and a cache for them."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from msgspec import structs

from node.cron.schedule import ScheduleSpec, uses_hash
from node.policy.default_grace import with_short_default_grace
from node.policy.excluded_days import FOREVER_MS, ExcludedDays, excluded_days, next_allowed
from node.policy.moved_ticks import MovingSpec
from node.policy.timeline import Timeline, earlier_spec, has_jitter, spec_of, timeline_of
from statemachine.model.records import Job
from statemachine.model.targets import NoopTarget
from statemachine.model.timing import timing_digest, timing_of
from statemachine.queries.due_index import DueTick
from statemachine.queries.read_view import ReadView

PLANS_KEPT_MAX = 8_192
"""Timings with a cached plan. One that is dropped only costs reading a job again."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Plan:
    """All that decides a job's ticks."""

    job: Job
    """The job without its target, args, labels and notify settings, which can be large.

    In a plan from the cache, it may have nothing but the job's timing (statemachine/model/timing.py).
    """
    timeline: Timeline
    excluded: ExcludedDays | None = None
    """The days on which the job's calendars excluded ticks when the plan was last refreshed."""


def make_plan(view: ReadView, job: Job) -> Plan:
    """Return a stored job's plan. Raise InvalidSchedule if this build cannot evaluate it."""
    slim = structs.replace(job, target=NoopTarget(), args=b"", labels={}, notify=None)
    return Plan(job=slim, timeline=calendar_timeline(view, job), excluded=_excluded_ticks(view, job))


def calendar_timeline(view: ReadView, job: Job) -> Timeline:
    """Return a job's timeline with the days that can shorten its jitter."""
    timeline = timeline_of(job)
    return timeline._replace(excluded=excluded_days_of(view, job)) if has_jitter(job) else timeline


def planned_due_ms(view: ReadView, job: Job, tick_ms: int) -> int:
    """Return when one tick of a job is due."""
    return calendar_timeline(view, job).due_ms(tick_ms) if has_jitter(job) else tick_ms


def with_grace_at(plan: Plan, now_ms: int) -> Plan:
    """Return the plan for ticks that are fired now. The long default grace ends at `ends_at` and at an excluded day."""
    job = plan.job
    has_ended = job.ends_at_ms is not None and job.ends_at_ms < now_ms
    if job.has_long_default_grace and (has_ended or (plan.excluded is not None and plan.excluded.excludes(now_ms))):
        return replace(plan, job=with_short_default_grace(job))
    return plan


def _excluded_ticks(view: ReadView, job: Job) -> ExcludedDays | None:
    """Return the excluded days. Each earlier schedule has its own calendars, and its own zone to read them in."""
    excluded = excluded_days_of(view, job)
    if excluded is None or not job.earlier_schedules:
        return excluded
    earlier = [
        (_days_of(view, one.exclude_calendars, earlier_spec(one)), one.until_ms + 1) for one in job.earlier_schedules
    ]
    return ExcludedDays.in_sequence([*earlier, (excluded, FOREVER_MS)])


def excluded_days_of(view: ReadView, job: Job) -> ExcludedDays | None:
    """Return the days that the job currently excludes, or None if it has no calendars and no moves."""
    return _days_of(view, job.exclude_calendars, spec_of(job)) if job.exclude_calendars or job.moves else None


def _days_of(view: ReadView, names: Sequence[str], spec: ScheduleSpec) -> ExcludedDays:
    if isinstance(spec, MovingSpec) and spec.direction is not None:
        return spec.excluded_days()  # A tick must be skipped on exactly the days from which it moves.
    early_ms = spec.moves.early_ms if isinstance(spec, MovingSpec) else ()
    return excluded_days(tuple(filter(None, map(view.calendar, names))), spec.tz, ticks_ms=early_ms)


def next_tick_to_run(view: ReadView, job: Job) -> int | None:
    """Return the tick of a job's next run. It is in the past if it waits for its jitter or is overdue."""
    if job.deleted_ms is not None:
        return None
    now_ms = view.clock_ms() or 0
    tick_ms = view.upcoming_ms(job, calendar_timeline(view, job).due_until_ms(now_ms) if has_jitter(job) else now_ms)
    if tick_ms is None or not (job.exclude_calendars or job.moves):
        return tick_ms
    return next_allowed(timeline_of(job).ticks, _excluded_ticks(view, job), tick_ms - 1)


class PlanCache:
    """Cache of plans by the digest of their timing, so that jobs with the same timing share one."""

    def __init__(self) -> None:
        self._plans: dict[bytes, Plan] = {}

    def plan(self, view: ReadView, tick: DueTick) -> Plan | None:
        """Return the plan for a tick, or None if its job had to be read, and is deleted or has another version."""
        timing = tick.timing
        if timing not in self._plans:
            job = view.job(tick.job_id)
            if job is None or job.deleted_ms is not None or job.version != tick.version:
                return None
            timing = timing_digest(job)  # A row from before cluster version 8 has none.
            if not timing:
                return make_plan(view, job)
            if timing not in self._plans:
                self._store(timing, make_plan(view, timing_of(job)))
        plan = self._plans[timing]
        if plan.job.jitter_s or uses_hash(plan.job.expressions):  # These depend on the job's ID.
            return make_plan(view, structs.replace(plan.job, job_id=tick.job_id))
        # A calendar's change applies to every tick that has not fired yet.
        if plan.job.exclude_calendars and plan.excluded is not _excluded_ticks(view, plan.job):
            plan = self._plans[timing] = make_plan(view, plan.job)
        return plan

    def _store(self, timing: bytes, plan: Plan) -> None:
        if len(self._plans) >= PLANS_KEPT_MAX:
            self._plans.clear()
        self._plans[timing] = plan
