"""The overview service: counts, time series and the load forecast."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from heapq import nsmallest
from itertools import islice
from typing import Literal, NamedTuple
from zlib import crc32

from node.archive.selection import bound_at
from node.base.clock import rfc3339
from node.cron.schedule import InvalidSchedule, Schedule, compile_schedule, stable_jitter_ms
from node.interface.paging import Consistency, Read
from node.interface.responses import IntervalResponse
from node.policy.excluded_days import ExcludedDays
from node.policy.plans import excluded_days_of, spec_of
from node.service.core.base import BaseService, Dependencies
from node.service.core.paging import TURN, in_turns
from statemachine.history.activity import LAST_DAY, LAST_HOUR, Interval, combined, percentile_ms
from statemachine.model.health import Health
from statemachine.model.records import Run, RunState
from statemachine.queries.read_view import ReadView

RESOLUTIONS = {"1h": LAST_HOUR, "24h": LAST_DAY}
RUNNING_ROWS_MAX = 100_000
RUNNING_LOADED_MAX = 20_000
"""Claims and timers, and due runs among them, that are read to count the running runs."""
FORECAST_MINUTES = 24 * 60
FORECASTS_KEPT_MAX = 256
REUSE_FACTOR = 50
"""A forecast is reused for this many times as long as it took, so refreshing it costs at most 2% of a core."""
REUSE_MINUTES_MAX = 10

SAMPLE_JOBS = 10_000
IDS_MAX = 2_000_000
"""Job IDs that the sample is drawn from, oldest first: a few seconds of reading."""
WORK_MAX = 400_000
"""Minutes with a start, summed over the distinct schedules: about a second."""
WORK_S_MAX = 5.0
"""A limit for schedules that are unusually expensive."""

Period = Literal["1h", "24h"]
FORECAST_STEP_MS = 60_000
OVERVIEW_LISTED_MAX = 10


@dataclass(frozen=True, kw_only=True, slots=True)
class OverviewView:
    """Current counts and recent activity. See OverviewResponse for the fields."""

    jobs: int
    jobs_by_health: Mapping[Health, int]
    running: int
    has_more_running: bool
    longest_running: Sequence[Run]
    queued: int | None
    dead: int
    step_ms: int
    intervals: Sequence[IntervalResponse]
    total: IntervalResponse
    read: Read


@dataclass(frozen=True, kw_only=True, slots=True)
class Forecast:
    """The scheduled starts in each minute from `start_ms` on, extrapolated if `jobs_examined` is below `jobs`."""

    start_ms: int
    runs: Sequence[int]
    jobs: int
    jobs_examined: int


@dataclass
class _Cached:
    """The latest forecast for a team. Requests that arrive while it is computed wait for the lock."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    forecast: Forecast | None = None
    reuse: range = range(0)
    """The wall times, in milliseconds, at which it can be reused."""


class Overview(BaseService):
    """Summaries of one team or, for a `team` of None, of the whole cluster."""

    def __init__(self, deps: Dependencies) -> None:
        super().__init__(deps)
        self._cached = lru_cache(FORECASTS_KEPT_MAX)(lambda team: _Cached())

    async def get(
        self, *, team: str | None = None, period: Period = "1h", consistency: Consistency = "linearizable"
    ) -> OverviewView:
        """Return the current counts, and the time series of the last `period`."""
        resolution = RESOLUTIONS[period]
        async with self._reads.scan_at(await self._reads.read_index(consistency)) as (view, read):
            now_ms = self._clock.wall_ms()
            running, has_more_running = await _running(view, team, now_ms)
            longest = nsmallest(OVERVIEW_LISTED_MAX, running, key=running.__getitem__)
            series = view.activity(resolution, team, now_ms)
            return OverviewView(
                jobs=view.counters().jobs if team is None else view.team_use(team).jobs,
                jobs_by_health=view.job_index().health_counts(team),
                running=len(running),
                has_more_running=has_more_running,
                longest_running=[run for run_id in longest if (run := view.run(run_id))],
                queued=view.queued_runs(team, now_ms),
                dead=view.dead_list.count(team),
                step_ms=resolution.step_ms,
                intervals=[_statistics(interval) for interval in series],
                total=_statistics(_total_of(series)),
                read=read,
            )

    async def forecast(
        self, *, team: str | None = None, consistency: Consistency = "linearizable"
    ) -> tuple[Forecast, Read]:
        """Return the scheduled starts of the next 24 hours. One that was expensive is reused for some minutes."""
        index, cached = await self._reads.read_index(consistency), self._cached(team)
        async with cached.lock, self._reads.scan_at(index) as (view, read):
            now_ms = self._clock.wall_ms()
            start_ms = now_ms - now_ms % FORECAST_STEP_MS + FORECAST_STEP_MS
            if cached.forecast is None or now_ms not in cached.reuse:
                cached.forecast = await forecast_of(view, team, start_ms, FORECAST_MINUTES + REUSE_MINUTES_MAX)
                reuse_ms = min((self._clock.wall_ms() - now_ms) * REUSE_FACTOR, REUSE_MINUTES_MAX * FORECAST_STEP_MS)
                cached.reuse = range(now_ms, now_ms + reuse_ms)
            forecast = cached.forecast
        passed = (start_ms - forecast.start_ms) // FORECAST_STEP_MS
        return replace(forecast, start_ms=start_ms, runs=forecast.runs[passed : passed + FORECAST_MINUTES]), read


class _Group(NamedTuple):
    """The settings that determine the minutes in which a job starts."""

    schedule: Schedule
    excluded: ExcludedDays | None
    jitter_minutes: int


async def forecast_of(view: ReadView, team: str | None, start_ms: int, minutes: int) -> Forecast:
    """Count the starts in each of the `minutes` from `start_ms`, which is a whole minute."""
    jobs = view.counters().jobs if team is None else view.team_use(team).jobs
    due = await _due_jobs(view, team, start_ms + minutes * FORECAST_STEP_MS) if jobs > SAMPLE_JOBS else None
    jobs, sample = (jobs, await _sample(view, team, jobs)) if due is None else (len(due), due)
    clock = asyncio.get_running_loop().time
    deadline_s = clock() + WORK_S_MAX
    starts: dict[_Group, list[tuple[int, int]]] = {}
    members: Counter[_Group] = Counter()
    examined = work = 0
    async for job_id in in_turns(sample):
        examined += 1
        if (group := _group_of(view, job_id)) is not None:
            members[group] += 1
            if group not in starts:
                starts[group] = [item async for item in in_turns(_starts(group, start_ms, minutes))]
                work += len(starts[group])
        if work >= WORK_MAX or clock() >= deadline_s:
            break
    runs = [0] * minutes
    async for group, size in in_turns(members.items()):
        for minute, count in starts[group]:
            runs[minute] += count * size
    scale = jobs / max(examined, 1)
    return Forecast(start_ms=start_ms, runs=[round(count * scale) for count in runs], jobs=jobs, jobs_examined=examined)


async def _due_jobs(view: ReadView, team: str | None, until_ms: int) -> list[str] | None:
    """Return the IDs of the jobs with a tick by then, or None if there are many. A sample could miss a few."""
    rows = [row async for row in in_turns(view.due_until(until_ms, SAMPLE_JOBS + 1))]
    job_ids = [row.job_id for row in rows if team in (None, row.team)]
    return None if len(rows) > SAMPLE_JOBS else sorted(job_ids, key=lambda job_id: crc32(job_id.encode()))


async def _sample(view: ReadView, team: str | None, jobs: int) -> list[str]:
    """Return about SAMPLE_JOBS job IDs in the order of a hash, so that any prefix is a sample too, on every node."""
    threshold = 2**32 * SAMPLE_JOBS // max(min(jobs, IDS_MAX), 1)
    job_ids = islice(view.job_index().by_id(team), IDS_MAX)
    found = []
    async for chunk in in_turns(iter(lambda: list(islice(job_ids, TURN)), [])):
        found += [(rank, job_id) for job_id in chunk if (rank := crc32(job_id.encode())) < threshold]
    return [job_id for _, job_id in sorted(found)]


def _group_of(view: ReadView, job_id: str) -> _Group | None:
    """Return the job's group, or None if it will not run."""
    job = view.job(job_id)
    if job is None or job.paused_ms is not None or job.quarantine is not None:
        return None
    if job.max_runs is not None and view.next_run_ms(job_id) is None:
        return None
    try:
        schedule = compile_schedule(spec_of(job), job_id)
    except InvalidSchedule:
        return None  # written by another version, so it cannot be evaluated
    return _Group(schedule, excluded_days_of(view, job), stable_jitter_ms(job_id, job.jitter_s) // FORECAST_STEP_MS)


def _starts(group: _Group, start_ms: int, minutes: int) -> Iterator[tuple[int, int]]:
    """Yield (minute, starts) for each minute with a tick."""
    first_ms = start_ms - group.jitter_minutes * FORECAST_STEP_MS
    ticks = group.schedule.between(first_ms - 1, first_ms + minutes * FORECAST_STEP_MS - 1, minutes + 1)
    listed = Counter([(tick_ms - first_ms) // FORECAST_STEP_MS for tick_ms in ticks]) if len(ticks) <= minutes else None
    for minute in range(minutes) if listed is None else listed:
        at_ms = first_ms + minute * FORECAST_STEP_MS
        if group.excluded is not None and group.excluded.excluded_until(at_ms) is not None:
            yield minute, 0
        elif listed is None:
            yield minute, group.schedule.count_between(at_ms - 1, at_ms + FORECAST_STEP_MS - 1)
        else:
            yield minute, listed[minute]


async def _running(view: ReadView, team: str | None, now_ms: int) -> tuple[dict[str, int], bool]:
    """Return the start times of the running runs by ID, and whether a limit ended the search."""
    started_ms: dict[str, int] = {}
    loaded, future_id = 0, bound_at(now_ms + 1)
    async for row, run_id in in_turns(enumerate(view.run_index().unfinished((RunState.RUNNING,)))):
        if row == RUNNING_ROWS_MAX or loaded == RUNNING_LOADED_MAX:
            return started_ms, True
        if run_id is not None and run_id < future_id and run_id not in started_ms:
            loaded += 1
            if (run := view.run(run_id)) and run.state is RunState.RUNNING and team in (None, run.team):
                started_ms[run_id] = run.started_ms or run.release_ms
    return started_ms, False


def _total_of(series: list[Interval]) -> Interval:
    measured = [interval.activity for interval in series if interval.activity is not None]
    queued = max((interval.queued for interval in series if interval.queued is not None), default=None)
    return Interval(series[0].start_ms, combined(measured) if measured else None, queued)


def _statistics(interval: Interval) -> IntervalResponse:
    if (activity := interval.activity) is None:
        return IntervalResponse(start_at=rfc3339(interval.start_ms))
    return IntervalResponse(
        start_at=rfc3339(interval.start_ms),
        succeeded=activity.succeeded,
        dead=activity.dead,
        retried=activity.retried,
        skipped=activity.skipped,
        cancelled=activity.cancelled,
        start_delay_p50_ms=percentile_ms(activity.delays, 50),
        start_delay_p99_ms=percentile_ms(activity.delays, 99),
        queued_max=interval.queued,
    )
