"""The service of the dead list: group, list and dismiss dead runs."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Unpack

from node.archive.selection import FIRST, Newest, Selection, bound_at
from node.interface.dead_runs import DeadFilter, DeadGroups
from node.interface.errors import Conflict, FieldError, Invalid, NotFound, Unavailable
from node.interface.paging import Page, PageOptions, Read
from node.interface.responses import DismissedResponse
from node.service.core.base import BaseService, Dependencies
from node.service.core.paging import SEARCH_S, decode_cursor, encode_cursor, in_turns, invalid_cursor, take_page
from node.service.core.proposer import expect_ok, in_slices, later_part
from node.service.search.history import RunHistory, before_cursor, node_runs_of
from node.service.tasks.dead_groups import groups_before, is_selected_by_task, merged_groups, task_target
from statemachine.dead.causes import cause_of, dead_run_of, error_of, is_summary
from statemachine.dead.index import GroupKey, groups_prefix
from statemachine.model.records import Run, RunState
from statemachine.protocol.commands import GROUP_KEY_BYTES_MAX, AnyReply, DismissReply, DismissRun, DismissRuns
from statemachine.queries.read_view import ReadView

DEAD = frozenset({RunState.DEAD})
RANGES_MAX = 2_000
"""Slices read to narrow a search: about 5 ms. With more, listed runs are frequent enough to search without."""
NODE_RUNS_PAGE = 500
TASK_GROUPS_PAGE = 200
DISMISS_S = 1.0
"""Time after which a bulk dismissal returns a cursor."""
TRIES_MAX = 5


class DeadRuns(BaseService):
    """The dead list. Methods raise NotFound for an unknown job. Bulk redrive is `Runs.redrive_dead`."""

    def __init__(self, deps: Dependencies, *, history: RunHistory) -> None:
        super().__init__(deps)
        self._history = history

    async def groups(self, where: DeadFilter, *, by_task: bool = False, **page: Unpack[PageOptions]) -> DeadGroups:
        """List the groups by job and cause, last failure first. `by_task` merges those of each task's jobs."""
        listing = "dead run groups"
        index, after, limit = await self._reads.start_page(listing, page)
        before = None if after is None else _key_in_cursor(after)
        async with self._reads.scan_at(index) as (view, read):
            where, dead, status = _with_team(view, where), view.dead_list, view.dead_list.status()
            groups = list(islice(dead.groups(where.team, where.job_id, before), limit + 1))
            tasks = {}
            if by_task and where.job_id is None and any(task_target(view, group.job_id) for group in groups):
                merged = await merged_groups(view, where.team)
                groups, tasks = list(islice(groups_before(view, where.team, merged, before), limit + 1)), merged.targets
            total = dead.count(where.team, where.job_id)
            jobs = [job for job in map(view.job, {group.job_id for group in groups}) if job is not None]
        cursor = encode_cursor(listing, groups[limit - 1].position.hex()) if len(groups) > limit else None
        return DeadGroups(
            page=Page(items=groups[:limit], next_cursor=cursor, read=read),
            job_names={job.job_id: job.name for job in jobs},
            deleted_job_ids=frozenset(job.job_id for job in jobs if job.deleted_ms is not None),
            tasks=tasks,
            total=total,
            as_of=status.stamp,
        )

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
        """Dismiss runs of a team, a job or a task that were dead at `as_of`, for a second or so. Idempotent."""
        with await self._reads.open() as (view, _):
            where = _with_team(view, where)
        if where.team is None:
            raise Invalid(errors=[FieldError(path="team", message="set team or job_id")])
        listing = f"dead runs of {where.job_id or where.team} to dismiss"
        start, dismissed = _key_in_cursor(decode_cursor(listing, cursor) or ""), 0
        if where.application is not None:
            dismissed, end = await self._dismiss_of_tasks(where, as_of, start)
            return DismissedResponse(
                dismissed=dismissed, next_cursor=(end and encode_cursor(listing, end.hex())) or None
            )
        deadline_s = self._clock.monotonic() + DISMISS_S
        while True:
            command = DismissRuns(
                now_ms=self._clock.wall_ms(),
                team=where.team,
                job_id=where.job_id,
                cause=where.cause,
                as_of=as_of,
                start=start,
            )
            with later_part(is_later=dismissed > 0):
                reply = _check(await self._proposer.propose(command))
            dismissed += reply.dismissed
            if reply.start is None:
                return DismissedResponse(dismissed=dismissed, next_cursor=None)
            start = reply.start
            if self._clock.monotonic() >= deadline_s:
                return DismissedResponse(dismissed=dismissed, next_cursor=encode_cursor(listing, start.hex()))

    async def _dismiss_of_tasks(self, where: DeadFilter, as_of: int, start: bytes) -> tuple[int, bytes | None]:
        """Dismiss the selected ones among the team's next few groups. Return their runs, and where to go on."""
        assert where.team is not None
        prefix = groups_prefix(where.team)
        with await self._reads.open() as (view, _):
            keys = list(islice(view.dead_list.group_keys(prefix, start), TASK_GROUPS_PAGE + 1))
            selected = [key for key in keys[:TASK_GROUPS_PAGE] if _is_group_selected(view, where, key)]
        dismissed = await in_slices(partial(self._dismiss_group, as_of=as_of), selected)
        return sum(dismissed), keys[-1].encode().removeprefix(prefix) if len(keys) > TASK_GROUPS_PAGE else None

    async def _dismiss_group(self, key: GroupKey, *, as_of: int) -> int:
        where = DeadFilter(job_id=key.job_id, cause=key.cause)
        dismissed, cursor = 0, None
        while True:
            done = await self.dismiss_many(where, as_of=as_of, cursor=cursor)
            dismissed, cursor = dismissed + done.dismissed, done.next_cursor
            if cursor is None:
                return dismissed


def _is_group_selected(view: ReadView, where: DeadFilter, key: GroupKey) -> bool:
    last = view.dead_list.slice_before(key)
    is_of_job = where.job_id in (None, key.job_id)
    return is_of_job and last is not None and is_selected_by_task(view, where, key.job_id, key.cause, last.error)


def _with_team(view: ReadView, where: DeadFilter) -> DeadFilter:
    """Return the filter with the team of its job. Raise NotFound if the job is unknown or has another team."""
    if where.task is not None and where.application is None:
        raise Invalid.of_field("task", "requires application")
    if where.job_id is None:
        if where.cause is not None and where.application is None:
            raise Invalid(errors=[FieldError(path="cause", message="requires job_id or application")])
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
        where = _with_team(view, where)
        cause = where.cause if where.application is None else None  # An exception type is no cause in the index.
        prefix = b"" if where.team is None else groups_prefix(where.team, where.job_id, cause)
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
            runs += [run async for run in in_turns(found) if _is_selected(view, where, run)]
        runs, is_full = take_page(runs, limit)
        if is_full:
            return Newest(runs, runs[-1].run_id), read
        cut_at = cut_at and _next_end(ranges, cut_at)
    return Newest(runs, cut_at), read


def _is_selected(view: ReadView, where: DeadFilter, run: Run) -> bool:
    if not view.dead_list.is_listed(run):
        return False
    if where.application is None:
        return where.cause in (None, cause_of(run))
    return is_selected_by_task(view, where, run.job_id, cause_of(run), error_of(run))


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
