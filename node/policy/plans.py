"""Plans: jobs with their compiled schedules, and a cache for them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain

from msgspec import json, structs

from node.cron.schedule import Schedule, ScheduleSpec, compile_schedule, stable_jitter_ms
from node.policy.excluded_days import ExcludedDays, excluded_days
from statemachine.model.limits import TIME_MS_MAX
from statemachine.model.records import Job
from statemachine.model.targets import NoopTarget
from statemachine.queries.read_view import ReadView

PLANS_KEPT_MAX = 50_000


@dataclass(frozen=True, kw_only=True, slots=True)
class Plan:
    """A job with its compiled schedule and the jitter added to each release time."""

    job: Job
    ticks: Schedule
    jitter_ms: int
    excluded: ExcludedDays | None = None
    """Days that the job's calendars excluded when the plan was last refreshed."""

    @property
    def due_ticks(self) -> Schedule:
        """The ticks to fire: those that were due under the job's earlier schedules, and then its own."""
        return _SplicedSchedule(self.job, self.ticks) if self.job.earlier_schedules else self.ticks


class _SplicedSchedule(Schedule):
    """Several schedules, each with the period (after_ms, until_ms] in which it applies."""

    def __init__(self, job: Job, own: Schedule) -> None:
        vars(self).update(vars(own))
        self._parts = _earlier_parts(job)
        if job.run_at_ms is None:
            self._parts.append((own, self._parts[-1][2], TIME_MS_MAX))
        elif not is_earlier_tick(job, job.run_at_ms):  # A one-off time can lie among the earlier ticks.
            self._parts.append((own, -1, TIME_MS_MAX))

    def next(self, after_ms: int) -> int | None:
        return min(self.between(after_ms, TIME_MS_MAX, 1), default=None)

    def between(self, after_ms: int, until_ms: int, limit: int) -> Sequence[int]:
        parts = (ticks.between(low, high, limit) for ticks, low, high in self._within(after_ms, until_ms))
        return sorted(chain.from_iterable(parts))[:limit]

    def count_between(self, after_ms: int, until_ms: int) -> int:
        return sum(ticks.count_between(low, high) for ticks, low, high in self._within(after_ms, until_ms))

    def _within(self, after_ms: int, until_ms: int) -> Iterator[tuple[Schedule, int, int]]:
        for ticks, low_ms, high_ms in self._parts:
            if max(after_ms, low_ms) < min(until_ms, high_ms):
                yield ticks, max(after_ms, low_ms), min(until_ms, high_ms)


def _earlier_parts(job: Job) -> list[tuple[Schedule, int, int]]:
    return [
        (compile_schedule(json.decode(spec, type=ScheduleSpec), job.job_id), after_ms, until_ms)
        for after_ms, until_ms, spec in job.earlier_schedules or ()
    ]


def is_earlier_tick(job: Job, at_ms: int) -> bool:
    """Return whether one of the job's earlier schedules has a due tick at this time."""
    return any(low < at_ms <= high and ticks.next(at_ms - 1) == at_ms for ticks, low, high in _earlier_parts(job))


def make_plan(job: Job) -> Plan:
    """Return a stored job with its compiled schedule. Raises InvalidSchedule if this version cannot parse it."""
    return Plan(
        job=job,
        ticks=compile_schedule(spec_of(job), job.job_id),
        jitter_ms=stable_jitter_ms(job.job_id, job.jitter_s),
    )


def spec_of(job: Job) -> ScheduleSpec:
    """Return the schedule fields of a stored job."""
    return ScheduleSpec(
        expressions=job.expressions,
        run_at_ms=job.run_at_ms,
        tz=job.tz,
        dst_gap=job.dst_gap,
        dst_fold=job.dst_fold,
        starts_at_ms=job.starts_at_ms,
        ends_at_ms=job.ends_at_ms,
        interval_mode=job.interval_mode,
    )


def excluded_days_of(view: ReadView, job: Job) -> ExcludedDays | None:
    """Return the days that the job's calendars currently exclude, or None if it has no calendars."""
    if not job.exclude_calendars:
        return None
    found = [view.calendar(name) for name in job.exclude_calendars]
    return excluded_days(tuple([calendar for calendar in found if calendar is not None]), job.tz)


class PlanCache:
    """Cache of plans by job and version. When it is full, the older half is evicted.

    Cached jobs omit the target, args, labels and notify settings, which can be large and do not affect ticks.
    """

    def __init__(self) -> None:
        self._plans: dict[str, Plan] = {}

    def plan(self, view: ReadView, job_id: str, version: int) -> Plan | None:
        """Return the plan for a job version, or None if the job was deleted or has another version."""
        cached = self._plans.get(job_id)
        if cached is not None and cached.job.version == version:
            return self._refresh_exclusions(view, cached)
        job = view.job(job_id)
        if job is None or job.deleted_ms is not None or job.version != version:
            return None
        plan = make_plan(structs.replace(job, target=NoopTarget(), args=b"", labels={}, notify=None))
        self._store(plan)
        return self._refresh_exclusions(view, plan)

    def _refresh_exclusions(self, view: ReadView, plan: Plan) -> Plan:
        """Refresh the exclusions, because a calendar change applies to every tick that has not fired yet."""
        if not plan.job.exclude_calendars:
            return plan
        excluded = excluded_days_of(view, plan.job)
        if plan.excluded is not excluded:
            plan = replace(plan, excluded=excluded)
            self._store(plan)
        return plan

    def _store(self, plan: Plan) -> None:
        if plan.job.run_at_ms is not None:  # A one-off job fires once, and would only evict recurring ones.
            return
        if len(self._plans) >= PLANS_KEPT_MAX:
            for old in list(self._plans)[: PLANS_KEPT_MAX // 2]:
                del self._plans[old]
        self._plans[plan.job.job_id] = plan
