"""Plans: jobs with their timelines and excluded days, and a cache for them."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from msgspec import structs

from node.cron.schedule import ScheduleSpec
from node.policy.default_grace import missing_grace_s, with_short_default_grace
from node.policy.excluded_days import FOREVER_MS, ExcludedDays, excluded_days, next_allowed
from node.policy.moved_ticks import MovingSpec
from node.policy.timeline import Timeline, earlier_spec, has_jitter, spec_of, timeline_of
from statemachine.model.records import Job
from statemachine.model.targets import NoopTarget
from statemachine.queries.read_view import ReadView

PLANS_KEPT_MAX = 50_000
PLANS_TURNOVER = 8
"""A full cache is emptied once it has refused this many times its size. Evicting at once would leave no hit if a few
more jobs take turns than fit.
"""


@dataclass(frozen=True, kw_only=True, slots=True)
class Plan:
    """All that decides a job's ticks."""

    job: Job
    """The job without its target, args, labels and notify settings, which can be large."""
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
    """Cache of plans by job and version."""

    def __init__(self) -> None:
        self._plans: dict[str, Plan] = {}
        self._refused = 0

    def plan(self, view: ReadView, job_id: str, version: int) -> Plan | None:
        """Return the plan for a job version, or None if the job was deleted or has another version."""
        cached = self._plans.get(job_id)
        if cached is not None and cached.job.version == version:
            return self._refresh_exclusions(view, cached)
        job = view.job(job_id)
        if job is None or job.deleted_ms is not None or job.version != version:
            return None
        plan = make_plan(view, job)
        self._store(plan)
        return plan

    def _refresh_exclusions(self, view: ReadView, plan: Plan) -> Plan:
        """Refresh the exclusions, because a calendar change applies to every tick that has not fired yet."""
        if not plan.job.exclude_calendars:
            return plan
        excluded = _excluded_ticks(view, plan.job)
        if plan.excluded is not excluded:
            plan = make_plan(view, plan.job)
            self._store(plan)
        return plan

    def _store(self, plan: Plan) -> None:
        if plan.job.run_at_ms is not None:  # A one-off job fires once, and would only crowd out recurring ones.
            return
        if missing_grace_s(plan.job, plan.timeline.ticks) is not None:  # The leader adds it without a new version.
            return
        if len(self._plans) < PLANS_KEPT_MAX or plan.job.job_id in self._plans:
            self._plans[plan.job.job_id] = plan
            return
        self._refused += 1
        if self._refused >= PLANS_TURNOVER * PLANS_KEPT_MAX:
            self._plans.clear()
            self._refused = 0
