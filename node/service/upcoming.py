"""What will start: runs that were made ahead of their time or wait for a retry, and the ticks after them, computed."""

from __future__ import annotations

import heapq
from collections.abc import AsyncIterator, Iterator
from itertools import islice

from msgspec.structs import replace

from node.cron.schedule import InvalidSchedule
from node.interface import Invalid, Malformed, Upcoming
from node.policy.misfire import next_allowed
from node.policy.plans import Plan, excluded_days_of
from node.policy.validation import make_plan
from node.service.core.scans import in_turns
from statemachine.model.records import Job, RunState
from statemachine.model.targets import NoopTarget
from statemachine.queries.read_view import ReadView

UPCOMING = "upcoming"
"""The name of the list that a cursor is of."""
JOBS_MAX = 20_000
"""Jobs that one page may have to look into: those whose next tick comes before its last item; all of a team's."""
RUNS_MAX = 20_000
"""Runs that are looked at: what nodes hold, what waits for room, and what has a timer, of each so many."""
NOT_STARTED = frozenset({RunState.SCHEDULED, RunState.QUEUED, RunState.CLAIMED, RunState.RETRYING})

Key = tuple[int, str]


def key_of(place: str | None) -> Key | None:
    """Raises Malformed."""
    if place is None:
        return None
    at_text, _, name = place.partition(":")
    if not at_text.isdigit():
        raise Malformed("The cursor is not valid; begin without one.")
    return int(at_text), name


def place_of(item: Upcoming) -> str:
    at_ms, name = item.key
    return f"{at_ms}:{name}"


async def upcoming(
    snapshot: ReadView, *, now_ms: int, until_ms: int, team: str | None, after: Key | None, limit: int
) -> list[Upcoming]:
    """What starts after `now_ms` until `until_ms`, in order, behind `after`. Raises Invalid when too many jobs have
    ticks in that time."""
    since_ms = now_ms + 1 if after is None else after[0]
    runs = sorted([item async for item in _runs(snapshot, since_ms, until_ms, team)], key=lambda item: item.key)
    runs = [item for item in runs if after is None or item.key > after]
    found: list[Upcoming] = []
    async for tick in _ticks(snapshot, since_ms, until_ms, team):
        while runs and runs[0].key <= tick.key:
            found.append(runs.pop(0))
        if after is None or tick.key > after:
            found.append(tick)
        if len(found) >= limit:
            return found[:limit]
    return [*found, *runs][:limit]


async def _runs(snapshot: ReadView, since_ms: int, until_ms: int, team: str | None) -> AsyncIterator[Upcoming]:
    names: dict[str, str] = {}
    async for run_id in in_turns(dict.fromkeys(_made(snapshot, until_ms))):
        run = snapshot.run(run_id)
        if run is None or run.state not in NOT_STARTED or team not in (None, run.team):
            continue
        at_ms = run.release_ms if run.retry_at_ms is None else run.retry_at_ms
        if since_ms <= at_ms <= until_ms:
            if run.job_id not in names:
                job = snapshot.job(run.job_id)
                names[run.job_id] = "" if job is None else job.name
            yield Upcoming(
                at_ms=at_ms, due_ms=run.due_ms, job_id=run.job_id, name=names[run.job_id], team=run.team, run=run
            )


def _made(snapshot: ReadView, until_ms: int) -> Iterator[str]:
    """Runs that may not have started; each of these stands in one of three places."""
    yield from (run_id for _, _, run_id, _ in snapshot.timers_until(until_ms, RUNS_MAX))
    live = [session for session in snapshot.sessions() if session.live]
    held = (run_id for one in live for run_id, _ in snapshot.claims_of(one.node, one.incarnation))
    yield from islice(held, RUNS_MAX)
    yield from islice(snapshot.waiting_run_ids(), RUNS_MAX)


async def _ticks(snapshot: ReadView, since_ms: int, until_ms: int, team: str | None) -> AsyncIterator[Upcoming]:
    """Ticks that have no run yet, in order of when their runs would start. A job is looked into only when its next tick
    comes before what is shown so far."""
    heap: list[tuple[int, str, int, Plan]] = []
    looked_into = 0
    async for due_ms, job in _jobs(snapshot, until_ms, team):
        if heap and heap[0][0] < due_ms:
            async for tick in in_turns(_pop_before(heap, due_ms, until_ms)):
                yield tick
        looked_into += 1
        if looked_into > JOBS_MAX:
            raise Invalid.of_field(
                "within", f"more than {JOBS_MAX} jobs have ticks in that time; choose a shorter one, or a team"
            )
        plan = _plan(snapshot, job)
        if plan is not None:
            _push(heap, plan, max(due_ms, since_ms - plan.jitter_ms) - 1, until_ms)
    async for tick in in_turns(_pop_before(heap, until_ms + 1, until_ms)):
        yield tick


async def _jobs(snapshot: ReadView, until_ms: int, team: str | None) -> AsyncIterator[tuple[int, Job]]:
    """(next tick, job), in order of the tick."""
    if team is None:
        async for due_ms, _, job_id, _ in in_turns(snapshot.due_until(until_ms)):
            job = snapshot.job(job_id)
            assert job is not None, "a job that is due must exist"
            yield due_ms, job
        return
    due: list[tuple[int, str]] = []
    async for job in in_turns(islice(snapshot.jobs_after(team), JOBS_MAX + 1)):
        next_ms = snapshot.next_run_ms(job.job_id)
        if next_ms is not None and next_ms <= until_ms:
            due.append((next_ms, job.job_id))
    async for next_ms, job_id in in_turns(sorted(due)):
        job = snapshot.job(job_id)
        assert job is not None, "a listed job must exist"
        yield next_ms, job


def _plan(snapshot: ReadView, job: Job) -> Plan | None:
    try:
        plan = make_plan(job)
    except InvalidSchedule:
        return None  # written by another version: what it means is not known here
    # Up to JOBS_MAX plans are held at once, so drop the fields that can be large.
    slim = replace(job, target=NoopTarget(), args=b"", labels={}, notify=None)
    return Plan(job=slim, ticks=plan.ticks, jitter_ms=plan.jitter_ms, excluded=excluded_days_of(snapshot, job))


def _push(heap: list[tuple[int, str, int, Plan]], plan: Plan, after_ms: int, until_ms: int) -> None:
    tick_ms = next_allowed(plan.ticks, plan.excluded, after_ms)
    if tick_ms is not None and tick_ms + plan.jitter_ms <= until_ms:
        heapq.heappush(heap, (tick_ms + plan.jitter_ms, plan.job.job_id, tick_ms, plan))


def _pop_before(heap: list[tuple[int, str, int, Plan]], before_ms: int, until_ms: int) -> Iterator[Upcoming]:
    while heap and heap[0][0] < before_ms:
        at_ms, job_id, tick_ms, plan = heapq.heappop(heap)
        _push(heap, plan, tick_ms, until_ms)
        yield Upcoming(at_ms=at_ms, due_ms=tick_ms, job_id=job_id, name=plan.job.name, team=plan.job.team)
