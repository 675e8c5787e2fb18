"""The load forecast: scheduled starts per minute, from a stratified sample of the jobs that are due in the period.

Jobs are counted in the `due` index by the minute of their next tick, so jobs that start together are never missed. A
job that runs often has its next tick soon, so the first minutes get most of the sample. The cost depends on the jobs
that are due, not on all jobs.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from heapq import heappush, heappushpop, merge
from itertools import count, islice, repeat
from typing import NamedTuple

from node.cron.schedule import InvalidSchedule, Schedule
from node.interface.jobs import FORECAST_STEP_MS, Forecast
from node.policy.excluded_days import ExcludedDays
from node.policy.plans import excluded_days_of
from node.policy.timeline import due_ms_of, schedule_of
from node.service.core.paging import in_turns
from statemachine.queries.due_index import DueIndex, DueTick
from statemachine.queries.read_view import ReadView
from statemachine.store.keys import bucket_of

SAMPLE_JOBS = 10_000
"""Jobs whose schedules are evaluated. Up to this number, the forecast is exact."""
EXACT_ROWS = 200_000
"""Rows of the `due` index that are read before any are skipped. One due time may use an eighth of those left."""
SAMPLE_ROWS = 1_000
"""The rows from which a larger burst is estimated, to about 3%."""
FEW_ROWS = 8
"""Rows of one due time that are always counted exactly."""
WORK_MAX = 400_000
"""Minutes with a start, summed over the distinct schedules: about a second."""
WORK_S_MAX = 5.0
"""A limit for schedules that are unusually expensive, and for jobs that are not in the page cache."""


@dataclass(kw_only=True, slots=True)
class _Stratum:
    """The jobs whose next tick is in one minute of the forecast, or before it if `minute` is -1."""

    minute: int
    size: float = 0.0
    sample: list[tuple[int, str]] = field(default_factory=list)
    """A heap of (-bucket, job ID) that keeps the lowest buckets."""

    @property
    def distance(self) -> int:
        """A number from 1 up. The stratum's share of the sample is inversely proportional to it."""
        return self.minute + 2

    def add(self, job_id: str, bucket: int, *, weight: float, sample_max: int) -> None:
        self.size += weight
        (heappush if len(self.sample) < sample_max else heappushpop)(self.sample, (-bucket, job_id))

    def sampled_ids(self) -> Iterator[str]:
        return (job_id for _, job_id in sorted(self.sample, reverse=True))


class _Group(NamedTuple):
    """The settings that determine the minutes in which a job starts."""

    schedule: Schedule
    excluded: ExcludedDays | None
    jitter_minutes: int


async def forecast_of(view: ReadView, team: str | None, start_ms: int, minutes: int) -> Forecast:
    """Count the starts in each of the `minutes` from `start_ms`, which is a whole minute."""
    strata = await _strata(view, team, start_ms, minutes)
    clock = asyncio.get_running_loop().time
    deadline_s = clock() + WORK_S_MAX
    starts: dict[_Group, list[tuple[int, int]]] = {}
    examined: list[list[_Group | None]] = [[] for _ in strata]
    work = 0
    async for _, number, job_id in in_turns(await _sample(strata)):
        examined[number].append(group := _group_of(view, job_id))
        if group is not None and group not in starts:
            starts[group] = [item async for item in in_turns(_starts(group, start_ms, minutes))]
            work += len(starts[group])
        if work >= WORK_MAX or clock() >= deadline_s:
            break
    runs = [0.0] * minutes
    sizes: defaultdict[_Group, float] = defaultdict(float)
    for stratum, groups in zip(strata, examined, strict=True):
        if not groups:  # A limit was reached, so only the next tick of these jobs is known.
            runs[max(stratum.minute, 0)] += stratum.size
        for group in filter(None, groups):
            sizes[group] += stratum.size / len(groups)
    async for group, size in in_turns(sizes.items()):
        for minute, ticks in starts[group]:
            runs[minute] += ticks * size
    jobs = round(sum(stratum.size for stratum in strata))
    return Forecast(start_ms=start_ms, runs=list(map(round, runs)), jobs=jobs, jobs_examined=sum(map(len, examined)))


async def _strata(view: ReadView, team: str | None, start_ms: int, minutes: int) -> list[_Stratum]:
    """Return the jobs that may start in the period, by their next tick. A few jobs are all returned, as one stratum."""
    if (view.counters().jobs if team is None else view.team_use(team).jobs) <= SAMPLE_JOBS:
        stratum = _Stratum(minute=-1)
        async for job_id in in_turns(view.job_index().by_id(team)):
            stratum.add(job_id, bucket_of(job_id), weight=1.0, sample_max=SAMPLE_JOBS)
        return [stratum]
    strata: dict[tuple[int, bool], _Stratum] = {}
    seen = 0
    async for row, weight in in_turns(_due_rows(view, start_ms + minutes * FORECAST_STEP_MS - 1)):
        if team in (None, row.team):
            minute, offset_ms = divmod(row.due_ms - start_ms, FORECAST_STEP_MS)
            # Bursts are at whole minutes, where they would hide the few jobs that run every few seconds.
            key = max(minute, -1), offset_ms == 0
            stratum = strata.get(key) or strata.setdefault(key, _Stratum(minute=key[0]))
            seen += 1
            sample_max = SAMPLE_JOBS if seen <= SAMPLE_JOBS else SAMPLE_JOBS // stratum.distance + 1
            stratum.add(row.job_id, row.bucket, weight=weight, sample_max=sample_max)
    return list(strata.values())


def _due_rows(view: ReadView, until_ms: int) -> Iterator[tuple[DueTick, float]]:
    """Yield rows of the `due` index, each with the number of rows that it stands for."""
    index = view.due_index()
    rows_left = EXACT_ROWS
    at_ms = index.next_instant_ms(-1, until_ms)
    while at_ms is not None:
        sample = index.sample(at_ms, SAMPLE_ROWS)
        estimate = len(sample.ticks) * sample.weight
        if estimate < rows_left // 8 or _has_few_ticks(index, at_ms):
            for tick in index.until(at_ms, after=(at_ms, 0, "")):
                rows_left -= 1
                yield tick, 1.0
        else:
            yield from zip(sample.ticks, repeat(sample.weight))
        at_ms = index.next_instant_ms(at_ms, until_ms)


def _has_few_ticks(index: DueIndex, at_ms: int) -> bool:
    return len(list(index.until(at_ms, FEW_ROWS + 1, (at_ms, 0, "")))) <= FEW_ROWS


async def _sample(strata: Sequence[_Stratum]) -> list[tuple[int, int, str]]:
    """Return up to SAMPLE_JOBS of (rank, number of the stratum, job ID), so that any prefix is a sample too."""
    turns = [
        zip(count(0, stratum.distance), repeat(number), stratum.sampled_ids())
        async for number, stratum in in_turns(enumerate(strata))
    ]
    return [item async for item in in_turns(islice(merge(*turns), SAMPLE_JOBS))]


def _group_of(view: ReadView, job_id: str) -> _Group | None:
    """Return the job's group, or None if it will not run."""
    job = view.job(job_id)
    if job is None or job.paused_ms is not None or job.quarantine is not None:
        return None
    if job.max_runs is not None and view.next_run_ms(job_id) is None:
        return None
    try:
        schedule = schedule_of(job)
    except InvalidSchedule:
        return None  # written by another version, so it cannot be evaluated
    tick_ms = view.next_run_ms(job_id) if job.jitter_s else None
    jitter_ms = 0 if tick_ms is None else due_ms_of(job, tick_ms) - tick_ms
    return _Group(schedule, excluded_days_of(view, job), jitter_ms // FORECAST_STEP_MS)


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
