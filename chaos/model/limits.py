"""Calendars and `max_runs`, which keep ticks from running. See "Ticks" and "Update a job"."""

from collections.abc import Iterator
from math import inf

from chaos.history.lifetimes import Lifetime
from chaos.model.job import Job
from chaos.model.ticks import Tick
from chaos.model.timeline import Version
from chaos.model.uncertainty import Span


def may_be_excluded(job: Job, at_ms: int, time: Span, decided: Span) -> bool:
    """Return whether a calendar may have excluded a tick. A new one "applies to future ticks"."""
    definitions = job.timeline.definitions(min(time.earliest_s, decided.earliest_s), time.latest_s)
    return any(job.calendars.may_be_excluded(one, at_ms, *decided) for one in definitions)


def excluded_ticks_do_not_run(job: Job) -> Iterator[str]:
    """Rule: a removal "also applies to unfired ones", so any definition until the call may allow the tick."""
    for life in job.runs:
        if (tick := job.tick_of(life)) and life.is_called:
            fired_s = job.uncertainty.decided(job.records[tick.at_ms].created_s).earliest_s
            definitions = job.timeline.definitions(tick.time.earliest_s, life.start_s + job.step_s)
            if not any(job.calendars.may_be_allowed(one, tick.at_ms, fired_s, life.start_s) for one in definitions):
                yield f"{life} ran on an excluded day"


def may_be_beyond_max_runs(job: Job, tick: Tick) -> bool:
    """Return whether earlier ticks, executed or still unfinished, may have used up `max_runs` at a tick's time."""
    runs = (one for one in job.records.values() if one.run.until_ms is None and one.run.due_ms != tick.at_ms)
    earlier = [one for one in runs if one.due_s < tick.time.latest_s]
    for version in job.timeline.during(tick.time.earliest_s, max(tick.time.latest_s, tick.due.latest_s)):
        has_tick = "schedule" in tick.kinds or version.definition.run_at_ms == tick.at_ms
        if version.definition.max_runs is None or not has_tick:
            continue
        since_s = _limited_since(job, version).earliest_s
        used = [one for one in earlier if _may_count(job, one) and job.ended(one).latest_s >= since_s]
        unfinished = [one for one in earlier if job.ended(one).latest_s >= tick.time.earliest_s - job.step_s]
        if len({*used, *unfinished}) >= _runs_allowed(job, version):
            return True
    return False


def max_runs_is_not_exceeded(job: Job) -> Iterator[str]:
    """Rule: "`max_runs` ends it after that many ticks have executed since the limit was set"."""
    executed = [(tick, one) for one in job.records.values() if (tick := job.tick_of(one)) and _counts(job, one)]
    for tick, record in executed:
        start_s = min(one.start_s for one in job.parts(record) if one.is_called)
        versions = job.timeline.during(tick.time.earliest_s, start_s + job.step_s)
        if all(_runs_allowed(job, version) < _count(job, version, executed, tick) for version in versions):
            yield f"{record} executed beyond max_runs"


def _count(job: Job, version: Version, executed: list[tuple[Tick, Lifetime]], last: Tick) -> int:
    """Count the executed ticks up to `last` that came after a version's limit was set."""
    since = _limited_since(job, version)
    since_s = -inf if since is job.timeline.created else since.latest_s
    return sum(since_s < tick.time.earliest_s and tick.time <= last.time for tick, _ in executed)


def _limited_since(job: Job, version: Version) -> Span:
    return job.timeline.since(version, lambda one: one.definition.max_runs is None)


def _runs_allowed(job: Job, version: Version) -> float:
    """Return a version's `max_runs`, less the `runs_used` that the job was created with if they still count."""
    if version.definition.max_runs is None:
        return inf
    if job.creation is None or _limited_since(job, version) is not job.timeline.created:
        return version.definition.max_runs
    return version.definition.max_runs - job.creation.runs_used


def _may_count(job: Job, record: Lifetime) -> bool:
    """A run that is dead counts even without a call: "one success, one dead run and one skip leave one run"."""
    return any(
        job.may_have_executed(one.attempts) or (one.end and one.end.state == "dead") for one in job.parts(record)
    )


def _counts(job: Job, record: Lifetime) -> bool:
    """Rule: "Ticks that were only refused do not count"."""
    ends = (one.call_end for life in job.parts(record) for one in life.attempts if one.call)
    return any(end is not None and not end.is_rate_limit for end in ends)
