"""Find the runs of the dead list in both tiers of the history."""

from __future__ import annotations

from dataclasses import replace

from node.archive.selection import FIRST, Newest, Selection, bound_at
from node.interface.dead_runs import DeadFilter
from node.interface.errors import FieldError, Invalid, NotFound
from node.interface.paging import Read
from node.service.core.base import Dependencies
from node.service.core.paging import SEARCH_S, in_turns, take_page
from node.service.search.history import RunHistory
from statemachine.dead.causes import cause_of
from statemachine.dead.index import groups_prefix
from statemachine.model.records import Run, RunState
from statemachine.queries.read_view import ReadView

DEAD = frozenset({RunState.DEAD})
RANGES_MAX = 2_000
"""Slices read to narrow a search: about 5 ms. With more, listed runs are frequent enough to search without."""


def with_team(view: ReadView, where: DeadFilter) -> DeadFilter:
    """Return the filter with the team of its job. Raise NotFound if the job is unknown or has another team."""
    if where.job_id is None:
        if where.cause is not None:
            raise Invalid(errors=[FieldError(path="cause", message="requires job_id")])
        return where
    job = view.job(where.job_id)
    if job is None or where.team not in (None, job.team):
        raise NotFound.of("job", where.job_id)
    return replace(where, team=job.team)


async def listed_runs(
    deps: Dependencies, history: RunHistory, where: DeadFilter, before_id: str, limit: int, index: int
) -> tuple[Newest, Read]:
    """Return the newest listed runs before a run id. Times without any are skipped, so dismissed runs cost little."""
    with deps.reads.open_at(index) as (view, read):
        where = with_team(view, where)
        prefix = b"" if where.team is None else groups_prefix(where.team, where.job_id, where.cause)
        due_ranges = view.dead_list.due_ranges(prefix, RANGES_MAX)
    ranges = [(FIRST, before_id)]
    if due_ranges is not None:
        ranges = [(bound_at(from_ms), bound_at(until_ms + 1)) for from_ms, until_ms in due_ranges]
    selection = Selection(job_id=where.job_id, team=where.team, states=DEAD, from_id=min(ranges, default=(FIRST,))[0])
    runs: list[Run] = []
    cut_at, deadline_s = _next_end(ranges, before_id), deps.clock.monotonic() + SEARCH_S
    while cut_at is not None and len(runs) < limit and deps.clock.monotonic() < deadline_s:
        (found, cut_at), _ = await history.newest(replace(selection, before_id=cut_at), limit, index)
        async with deps.reads.scan_at(index) as (view, _):
            is_listed = view.dead_list.is_listed
            runs += [run async for run in in_turns(found) if where.cause in (None, cause_of(run)) and is_listed(run)]
        runs, is_full = take_page(runs, limit)
        if is_full:
            return Newest(runs, runs[-1].run_id), read
        cut_at = cut_at and _next_end(ranges, cut_at)
    return Newest(runs, cut_at), read


def _next_end(ranges: list[tuple[str, str]], before_id: str) -> str | None:
    """Return the end of the last range of run ids that starts before `before_id`, but at most that id."""
    return max((min(end, before_id) for start, end in ranges if start < before_id), default=None)
