"""Schedule previews: the next ticks, a description, and the effect of DST changes in the coming year."""

from collections.abc import Sequence

from msgspec.structs import replace

from node.cron.schedule import (
    CLOCK_CHANGE_HORIZON_MS,
    InvalidSchedule,
    Schedule,
    ScheduleSpec,
    parse_run_at,
    stable_jitter_ms,
)
from node.cron.zones import LAST_S
from node.interface.errors import Invalid
from node.interface.jobs import Preview
from node.policy.excluded_days import ExcludedDays
from node.policy.moved_ticks import check_movable
from node.policy.timeline import compile_ticks, with_moves_of
from node.policy.validation import field_error
from statemachine.model.records import Job

UNKNOWN_JOB = "preview"
"""Placeholder job id that seeds H fields when there is no job. The resulting ticks are only an example."""


def spec_to_preview(expressions: Sequence[str], tz: str, starts_at: str | None, job: Job | None) -> ScheduleSpec:
    """Return a schedule with the DST policies of `job`, if given. Raises Invalid for an invalid start time."""
    try:
        starts_at_ms = None if starts_at is None else parse_run_at(starts_at, tz, field="starts_at")
    except InvalidSchedule as error:
        raise Invalid(errors=[field_error(error)]) from error
    spec = ScheduleSpec(expressions=tuple(expressions), tz=tz, starts_at_ms=starts_at_ms)
    return spec if job is None else replace(spec, dst_gap=job.dst_gap, dst_fold=job.dst_fold)


def preview(
    spec: ScheduleSpec,
    *,
    from_ms: int,
    count: int,
    job: Job | None = None,
    excluded: ExcludedDays | None = None,
) -> Preview:
    """Preview the next `count` ticks after `from_ms` that are not excluded.

    If `job` is given, its id determines H fields and jitter. Raises Invalid if the schedule cannot be compiled.
    """
    try:
        schedule = compile_ticks(spec, UNKNOWN_JOB) if job is None else _schedule_for(job, spec)
    except InvalidSchedule as error:
        raise Invalid(errors=[field_error(error)]) from error
    excluded_ms: list[int] = []
    if excluded is None:
        ticks_ms = list(schedule.between(from_ms, LAST_S * 1000, count))
    else:
        ticks_ms, excluded_ms = _partition(schedule, excluded, from_ms, count)
    return Preview(
        ticks_ms=ticks_ms,
        excluded_ms=excluded_ms,
        description=schedule.describe(),
        special=[change.description for change in schedule.clock_changes(from_ms, from_ms + CLOCK_CHANGE_HORIZON_MS)],
        jitter_ms=0 if job is None else stable_jitter_ms(job.seed, job.jitter_s),
    )


def _schedule_for(job: Job, spec: ScheduleSpec) -> Schedule:
    """Compile the job's own schedule, or one that might replace it."""
    if type(spec) is ScheduleSpec:
        spec = with_moves_of(job, spec)
    if job.move_ticks is not None:
        check_movable(spec, job.seed)
    return compile_ticks(spec, job.seed)


def _partition(schedule: Schedule, excluded: ExcludedDays, at_ms: int, count: int) -> tuple[list[int], list[int]]:
    """Return the next `count` allowed ticks, and up to `count` excluded ticks that precede the last of them."""
    ticks_ms: list[int] = []
    excluded_ms: list[int] = []
    while len(ticks_ms) < count and (tick_ms := schedule.next(at_ms)) is not None:
        until_ms = excluded.excluded_until(tick_ms)
        if until_ms is None:
            ticks_ms.append(tick_ms)
            at_ms = tick_ms
        else:
            excluded_ms += schedule.between(tick_ms - 1, until_ms - 1, count - len(excluded_ms))
            at_ms = until_ms - 1
    return ticks_ms, excluded_ms
