"""The service of the dead list: group, list and dismiss dead runs."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from itertools import islice
from typing import Unpack

from msgspec.structs import replace as replace_fields

from node.archive.selection import FIRST, Newest, Selection, bound_at
from node.interface.dead_runs import CauseGroup, DeadFilter, DeadGroups, Grouping
from node.interface.errors import Conflict, FieldError, Invalid, NotFound, Unavailable
from node.interface.paging import Page, PageOptions, Read
from node.interface.responses import DismissedResponse
from node.service.core.base import BaseService, Dependencies
from node.service.core.paging import SEARCH_S, decode_cursor, encode_cursor, in_turns, invalid_cursor, take_page
from node.service.core.proposer import expect_ok, in_slices, later_part
from node.service.dead_groups import CauseSummaries, is_selected, prefix_of, selected_groups
from node.service.search.history import RunHistory, before_cursor, node_runs_of
from statemachine.dead.causes import cause_of, dead_run_of, is_summary
from statemachine.dead.index import GroupKey
from statemachine.model.limits import DISMISS_GROUPS_MAX, STAMP_MAX
from statemachine.model.records import Run, RunState
from statemachine.protocol.commands import GROUP_KEY_BYTES_MAX, AnyReply, DismissReply, DismissRun, DismissRuns
from statemachine.queries.read_view import ReadView

DEAD = frozenset({RunState.DEAD})
RANGES_MAX = 2_000
"""Slices read to narrow a search: about 5 ms. With more, listed runs are frequent enough to search without."""
NODE_RUNS_PAGE = 500
DISMISS_S = 1.0
"""Time after which a bulk dismissal returns a cursor."""
TRIES_MAX = 5


class DeadRuns(BaseService):
    """The dead list. Methods raise NotFound for an unknown job. Bulk redrive is `Runs.redrive_dead`."""

    def __init__(self, deps: Dependencies, *, history: RunHistory) -> None:
        super().__init__(deps)
        self._history = history
        self._summaries = CauseSummaries(self._clock)

    async def groups(self, where: DeadFilter, *, by: Grouping = "job", **page: Unpack[PageOptions]) -> DeadGroups:
        """List the groups, last failure first."""
        listing = "dead run groups"
        index, after, limit = await self._reads.start_page(listing, page)
        before = None if after is None else _key_in_cursor(after)
        async with self._reads.scan_at(index) as (view, read):
            where = _with_team(view, where)
            as_of = view.dead_list.status().stamp
            if by == "cause":
                merged = await self._summaries.of(view, where)
                groups = [group for group in merged if before is None or group.latest.position < before]
                total = sum(group.runs for group in merged)
            else:
                groups = await _groups_of_jobs(view, where, before, limit + 1)
                total = await self._count(view, where)
            jobs = [job for job in map(view.job, {group.latest.job_id for group in groups[:limit]}) if job is not None]
        cursor = encode_cursor(listing, groups[limit - 1].latest.position.hex()) if len(groups) > limit else None
        return DeadGroups(
            page=Page(items=groups[:limit], next_cursor=cursor, read=read),
            job_names={job.job_id: job.name for job in jobs},
            deleted_job_ids=frozenset(job.job_id for job in jobs if job.deleted_ms is not None),
            total=total,
            as_of=as_of,
        )

    async def _count(self, view: ReadView, where: DeadFilter) -> int:
        if where.is_narrowed:
            return sum(group.runs for group in await self._summaries.of(view, where))
        return view.dead_list.count(where.team, where.job_id)

    async def list(self, where: DeadFilter, **page: Unpack[PageOptions]) -> Page[Run]:
        """List the runs, newest first."""
        listing = "dead runs" if where.team is None else f"dead runs of {where.team}"
        index, after, limit = await self._reads.start_page(listing, page)
        before_id = before_cursor(Selection(), after).before_id
        (runs, cut_at), read = await listed_runs(self._deps, self._history, where, before_id, limit, index)
        return Page(items=runs, next_cursor=cut_at and encode_cursor(listing, cut_at), read=read)

    def is_dismissed(self, run: Run) -> bool:
        """Return whether a dead run has left the dead list, according to this node's replica."""
        if run.state is not RunState.DEAD or is_summary(run):
            return False
        with self._reads.open_at(0) as (view, _):
            return not view.dead_list.is_listed(run)

    async def dismiss(self, run_id: str, *, as_of: int | None = None) -> Run:
        """Dismiss a run, or the node runs of a parent. Idempotent. Raise Conflict unless it was dead at `as_of`."""
        for _ in range(TRIES_MAX):
            with await self._reads.open() as (view, _read):
                sequence = view.history_status().sequence
            run, _read = await self._history.get(run_id, "local")
            if run.state is not RunState.DEAD:
                raise Conflict(f"Run {run_id} is {run.state}; only dead runs can be dismissed.")
            dead = [dead_run_of(item) for item in (await self._listed_node_runs(run) if is_summary(run) else [run])]
            if as_of is not None and any(item.stamp > as_of for item in dead):
                raise Conflict(f"Run {run_id} has died since the list was read. Look at it again.")
            commands = [DismissRun(now_ms=self._clock.wall_ms(), run=item, sequence=sequence) for item in dead]
            replies = await in_slices(self._proposer.propose, commands)
            if all(reply.code != "version_conflict" for reply in replies):
                for reply in replies:
                    _check(reply)
                return run
        raise Unavailable("The history archive kept changing. Retry.")

    async def _listed_node_runs(self, parent: Run) -> Sequence[Run]:
        runs: tuple[Run, ...] = ()
        selection, cut_at = replace(node_runs_of(parent), states=DEAD), None
        while True:
            (found, cut_at), _ = await self._history.newest(before_cursor(selection, cut_at), NODE_RUNS_PAGE, 0)
            runs += tuple(run for run in found if not self.is_dismissed(run))
            if cut_at is None:
                return runs

    async def dismiss_many(self, where: DeadFilter, *, as_of: int, cursor: str | None = None) -> DismissedResponse:
        """Dismiss the selected runs that were dead at `as_of`, for a second or so. Idempotent."""
        with await self._reads.open() as (view, _):
            where = _with_team(view, where)
        if where.team is None:
            raise Invalid(errors=[FieldError(path="team", message="set team or job_id")])
        listing = f"dead runs of {where.job_id or where.team} to dismiss"
        start, dismissed = _key_in_cursor(decode_cursor(listing, cursor) or ""), 0
        deadline_s = self._clock.monotonic() + DISMISS_S
        while True:
            with later_part(is_later=dismissed > 0):
                reply = await self._dismiss_next(where, as_of, start)
            dismissed += reply.dismissed
            if reply.start is None:
                return DismissedResponse(dismissed=dismissed, next_cursor=None)
            start = reply.start
            if self._clock.monotonic() >= deadline_s:
                return DismissedResponse(dismissed=dismissed, next_cursor=encode_cursor(listing, start.hex()))

    async def _dismiss_next(self, where: DeadFilter, as_of: int, start: bytes) -> DismissReply:
        """Dismiss as much as one command can, from the group `start` on."""
        assert where.team is not None
        command = DismissRuns(now_ms=self._clock.wall_ms(), team=where.team, job_id=where.job_id, as_of=as_of)
        if not where.is_narrowed:
            return _check(await self._proposer.propose(replace_fields(command, start=start)))
        prefix = prefix_of(where)
        with await self._reads.open() as (view, _):
            keys = list(islice(view.dead_list.group_keys(prefix, start), DISMISS_GROUPS_MAX + 1))
            named = [key for key in keys[:DISMISS_GROUPS_MAX] if is_selected(view, where, key, as_of)]
        following = keys[-1].encode().removeprefix(prefix) if len(keys) > DISMISS_GROUPS_MAX else None
        if not named:
            await asyncio.sleep(0)  # A long search must not hold the event loop.
            return DismissReply(start=following)
        groups = tuple((key.job_id, key.cause) for key in named)
        reply = _check(await self._proposer.propose(replace_fields(command, cause=where.cause, groups=groups)))
        return replace_fields(reply, start=reply.start or following)


async def _groups_of_jobs(view: ReadView, where: DeadFilter, before: bytes | None, limit: int) -> list[CauseGroup]:
    groups: list[CauseGroup] = []
    async for group in selected_groups(view, where, view.dead_list.groups(where.team, where.job_id, before)):
        groups.append(group)
        if len(groups) == limit:
            break
    return groups


def _with_team(view: ReadView, where: DeadFilter) -> DeadFilter:
    """Return the filter with the team of its job. Raise NotFound if the job is unknown or has another team."""
    if where.task is not None and where.application is None:
        raise Invalid.of_field("task", "requires application")
    if where.job_id is None:
        return where
    job = view.job(where.job_id)
    if job is None or where.team not in (None, job.team):
        raise NotFound.of("job", where.job_id)
    return replace(where, team=job.team)


async def listed_runs(
    deps: Dependencies,
    history: RunHistory,
    where: DeadFilter,
    before_id: str,
    limit: int,
    index: int,
    as_of: int = STAMP_MAX,
) -> tuple[Newest, Read]:
    """Return the newest listed runs before a run id. Times without any are skipped, so dismissed runs cost little."""
    with deps.reads.open_at(index) as (view, read):
        where = _with_team(view, where)
        due_ranges = view.dead_list.due_ranges(prefix_of(where), RANGES_MAX)
    ranges = [(FIRST, before_id)]
    if due_ranges is not None:
        ranges = [(bound_at(from_ms), bound_at(until_ms + 1)) for from_ms, until_ms in due_ranges]
    selection = Selection(job_id=where.job_id, team=where.team, states=DEAD, from_id=min(ranges, default=(FIRST,))[0])
    runs: list[Run] = []
    cut_at, deadline_s = _next_end(ranges, before_id), deps.clock.monotonic() + SEARCH_S
    while cut_at is not None and len(runs) < limit and deps.clock.monotonic() < deadline_s:
        (found, cut_at), _ = await history.newest(replace(selection, before_id=cut_at), limit, index)
        async with deps.reads.scan_at(index) as (view, _):
            runs += [run async for run in in_turns(found) if _is_selected(view, where, run, as_of)]
        runs, is_full = take_page(runs, limit)
        if is_full:
            return Newest(runs, runs[-1].run_id), read
        cut_at = cut_at and _next_end(ranges, cut_at)
    return Newest(runs, cut_at), read


def _is_selected(view: ReadView, where: DeadFilter, run: Run, as_of: int) -> bool:
    """Return whether a run is listed and its group is selected, so that an action takes what the group counts."""
    key = GroupKey(run.team, run.job_id, cause_of(run))
    return view.dead_list.is_listed(run, as_of) and is_selected(view, where, key, as_of)


def _next_end(ranges: list[tuple[str, str]], before_id: str) -> str | None:
    """Return the end of the last range of run ids that starts before `before_id`, but at most that id."""
    return max((min(end, before_id) for start, end in ranges if start < before_id), default=None)


def _check(reply: AnyReply) -> DismissReply:
    if reply.code == "illegal_state":
        raise Conflict("The run was redriven in the meantime. Look at it again.")
    expect_ok(reply)
    assert isinstance(reply, DismissReply)
    return reply


def _key_in_cursor(text: str) -> bytes:
    try:
        key = bytes.fromhex(text)
    except ValueError:
        raise invalid_cursor() from None
    if len(key) > GROUP_KEY_BYTES_MAX:
        raise invalid_cursor()
    return key
