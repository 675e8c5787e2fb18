"""Forecast the starts per minute from the jobs' schedules, at a bounded cost.

Jobs with the same ticks are evaluated once. If that is still too much work, a random sample is extrapolated.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple
from zlib import crc32

from node.cron.schedule import InvalidSchedule, Schedule, compile_schedule, stable_jitter_ms
from node.interface.overview import FORECAST_STEP_MS, Forecast
from node.policy.excluded_days import ExcludedDays
from node.policy.plans import excluded_days_of
from node.policy.validation import spec_of
from node.service.core.scans import TURN, in_turns
from statemachine.queries.read_view import ReadView

SAMPLE_JOBS = 10_000
IDS_MAX = 2_000_000
"""Job IDs that the sample is drawn from, oldest first: a few seconds of reading."""
WORK_MAX = 400_000
"""Minutes with a start, summed over the distinct schedules: about a second."""
WORK_S_MAX = 5.0
"""A limit for schedules that are unusually expensive."""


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
    job_ids = [job_id for _, _, job_id, entry in rows if team in (None, entry.team)]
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
