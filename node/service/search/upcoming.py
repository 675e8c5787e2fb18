"""Upcoming starts: runs that were created ahead or await a retry, merged with computed future ticks."""

import heapq
from collections.abc import AsyncIterator, Iterator
from itertools import islice

from node.cron.schedule import InvalidSchedule
from node.interface.errors import Invalid
from node.interface.jobs import Upcoming
from node.policy.excluded_days import next_allowed
from node.policy.plans import Plan, make_plan
from node.service.core.paging import in_turns, invalid_cursor
from statemachine.model.records import Job, RunState
from statemachine.queries.read_view import ReadView

UPCOMING = "upcoming"
"""The list name that cursors are bound to."""
JOBS_MAX = 20_000
"""Jobs examined per page: those with a tick before the page's last item, or all jobs of the requested team."""
TICKS_MAX = 200_000
"""Rows of the tick index read per page for a team that has more than JOBS_MAX jobs."""
RUNS_MAX = 20_000
"""Runs examined from each source: timers, claims and the ready queue."""
NOT_STARTED = frozenset({RunState.SCHEDULED, RunState.QUEUED, RunState.CLAIMED, RunState.RETRYING})

Key = tuple[int, str]


def key_of(place: str | None) -> Key | None:
    """Parse a cursor position. Raise Malformed."""
    if place is None:
        return None
    at_text, _, name = place.partition(":")
    if not at_text.isdigit():
        raise invalid_cursor()
    return int(at_text), name


def place_of(item: Upcoming) -> str:
    at_ms, name = item.key
    return f"{at_ms}:{name}"


async def upcoming(
    view: ReadView, *, now_ms: int, until_ms: int, team: str | None, after: Key | None, limit: int
) -> list[Upcoming]:
    """Return the starts in (now_ms, until_ms] that follow `after`, in order. Raise Invalid for too many jobs."""
    since_ms = now_ms + 1 if after is None else after[0]
    runs = sorted([item async for item in _runs(view, since_ms, until_ms, team)], key=lambda item: item.key)
    runs = [item for item in runs if after is None or item.key > after]
    found: list[Upcoming] = []
    async for tick in _ticks(view, since_ms, until_ms, team):
        while runs and runs[0].key <= tick.key:
            found.append(runs.pop(0))
        if after is None or tick.key > after:
            found.append(tick)
        if len(found) >= limit:
            return found[:limit]
    return [*found, *runs][:limit]


async def _runs(view: ReadView, since_ms: int, until_ms: int, team: str | None) -> AsyncIterator[Upcoming]:
    names: dict[str, str] = {}
    async for run_id in in_turns(dict.fromkeys(_pending_run_ids(view, until_ms))):
        run = view.run(run_id)
        if run is None or run.state not in NOT_STARTED or team not in (None, run.team):
            continue
        at_ms = run.release_ms if run.retry_at_ms is None else run.retry_at_ms
        if since_ms <= at_ms <= until_ms:
            if run.job_id not in names:
                job = view.job(run.job_id)
                names[run.job_id] = "" if job is None else job.name
            yield Upcoming(
                at_ms=at_ms, due_ms=run.due_ms, job_id=run.job_id, name=names[run.job_id], team=run.team, run=run
            )


def _pending_run_ids(view: ReadView, until_ms: int) -> Iterator[str]:
    """Yield the IDs of runs that may not have started. Each has a timer, is claimed, or is queued."""
    yield from (timer.run_id for timer in view.timers_until(until_ms, RUNS_MAX))
    yield from islice(view.claimed_run_ids(), RUNS_MAX)
    yield from islice(view.waiting_run_ids(), RUNS_MAX)


async def _ticks(view: ReadView, since_ms: int, until_ms: int, team: str | None) -> AsyncIterator[Upcoming]:
    """Yield ticks that have no run yet, by start time. A job's plan is built only once its next tick is reached."""
    heap: list[tuple[int, str, int, Plan]] = []
    examined = 0
    async for due_ms, job in _jobs(view, until_ms, team):
        if heap and heap[0][0] < due_ms:
            async for tick in in_turns(_pop_before(heap, due_ms, until_ms)):
                yield tick
        examined += 1
        if examined > JOBS_MAX:
            raise _too_many(JOBS_MAX)
        plan = _plan(view, job)
        if plan is not None:
            _push(heap, plan, max(due_ms - 1, plan.timeline.due_until_ms(since_ms - 1)), until_ms)
    async for tick in in_turns(_pop_before(heap, until_ms + 1, until_ms)):
        yield tick


async def _jobs(view: ReadView, until_ms: int, team: str | None) -> AsyncIterator[tuple[int, Job]]:
    """Yield (next tick, job) in tick order."""
    if team is None or view.team_use(team).jobs > JOBS_MAX:
        scanned = 0
        async for tick in in_turns(view.due_until(until_ms)):
            if (scanned := scanned + 1) > TICKS_MAX:
                raise _too_many(TICKS_MAX)
            if team in (None, tick.team):
                job = view.job(tick.job_id)
                assert job is not None, "a job that is due must exist"
                yield tick.due_ms, job
        return
    due: list[tuple[int, str]] = []
    async for job in in_turns(view.jobs_after(team)):
        next_ms = view.next_run_ms(job.job_id)
        if next_ms is not None and next_ms <= until_ms:
            due.append((next_ms, job.job_id))
    async for next_ms, job_id in in_turns(sorted(due)):
        job = view.job(job_id)
        assert job is not None, "a listed job must exist"
        yield next_ms, job


def _too_many(limit: int) -> Invalid:
    return Invalid.of_field("within", f"more than {limit} jobs have ticks in that period; shorten it or filter by team")


def _plan(view: ReadView, job: Job) -> Plan | None:
    try:
        return make_plan(view, job)
    except InvalidSchedule:
        return None  # written by another version, so it cannot be evaluated


def _push(heap: list[tuple[int, str, int, Plan]], plan: Plan, after_ms: int, until_ms: int) -> None:
    tick_ms = next_allowed(plan.timeline.ticks, plan.excluded, after_ms)
    if tick_ms is not None and (at_ms := plan.timeline.due_ms(tick_ms)) <= until_ms:
        heapq.heappush(heap, (at_ms, plan.job.job_id, tick_ms, plan))


def _pop_before(heap: list[tuple[int, str, int, Plan]], before_ms: int, until_ms: int) -> Iterator[Upcoming]:
    while heap and heap[0][0] < before_ms:
        at_ms, job_id, tick_ms, plan = heapq.heappop(heap)
        _push(heap, plan, tick_ms, until_ms)
        yield Upcoming(at_ms=at_ms, due_ms=tick_ms, job_id=job_id, name=plan.job.name, team=plan.job.team)
