"""Read runs from LMDB and from the archive as one history.

One read view gives both the runs in LMDB and the list of files, so a run that is being archived is in at least one of
them. Cursors are run ids, which archiving and compaction do not change.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace

from node.archive.selection import END, FIRST, Newest, Selection, TickEntry, bound_at
from node.interface.errors import NotFound, Unavailable
from node.interface.paging import Consistency, Read
from node.interface.shared_limit import SharedLimit
from node.policy.pending_reasons import with_pending_reason
from node.service.core.base import BaseService, Dependencies
from node.service.core.paging import SEARCH_S, in_turns, invalid_cursor, take_page
from node.service.search.archive_search import SEARCHES_MAX, search
from node.service.search.run_search import LONG_SEARCHES_MAX, find_runs, job_test, labelled_jobs
from statemachine.history.retention import RetentionRule, ended_ms, retention_rule
from statemachine.model.history_files import HistoryFile
from statemachine.model.limits import DAY_S
from statemachine.model.records import FINAL_STATES, Job, Run, RunKind, RunState
from statemachine.queries.read_view import ReadView
from statemachine.store.keys import node_runs_prefix, parse_run_id

REQUEST_S_MAX = 10.0
"""Time after which a request that still has no result fails."""
S3_WAIT_S = 1.0
"""Time that a page which has newer runs waits for those in S3."""
COUNT_PAGE = 1_000
"""Runs read at once to apply `keep_runs`."""
CREATED_MARGIN_MS = DAY_S * 1000
"""No run ends before its job was created. This margin allows for wrong clocks."""


class RunHistory(BaseService):
    """The runs of both tiers. Methods raise Unavailable if a file cannot be read, and Overloaded."""

    def __init__(self, deps: Dependencies, *, keep_days: float) -> None:
        super().__init__(deps)
        self._keep_days = keep_days
        self._searches = SharedLimit("concurrent searches of the history archive", SEARCHES_MAX)
        self._long_searches = SharedLimit("concurrent long searches for runs", LONG_SEARCHES_MAX)

    async def get(self, run_id: str, consistency: Consistency = "linearizable") -> tuple[Run, Read]:
        """Return a run, with the reason why it is waiting if it is. Raise NotFound."""
        with await self._reads.open(consistency) as (view, read):
            if (run := view.run(run_id)) is not None:
                return with_pending_reason(view, run), read
            if (key := parse_run_id(run_id)) is None or view.job(key.job_id) is None:
                raise NotFound.of("run", run_id)
            selection, files = self._files(view, Selection.of_run(key.job_id, run_id))
            retries_min = view.current_retries_min(run_id)
        async with _time_limit():
            runs, _ = await self._search(files, selection, 1)
            if not runs or runs[0].retries < retries_min or await self._expired(runs):
                raise NotFound.of("run", run_id)
        return runs[0], read

    async def newest(self, selection: Selection, limit: int, index: int) -> tuple[Newest, Read]:
        """Return up to `limit` selected runs, as of the log index `index` or later. Raise NotFound for the job."""
        async with _time_limit():
            page, archived, read = await self._read_tiers(selection, limit, index)
            expired = await self._expired(archived) if archived else []
            if expired and selection.job_id is not None:
                # Only `keep_runs` gets here. It has expired all older runs too, so do not page through them.
                page, _, read = await self._read_tiers(selection, limit, index, archived_after=expired[0])
        return Newest([run for run in page.runs if run.run_id not in expired], page.cut_at), read

    async def fill_page(self, selection: Selection, limit: int, index: int) -> tuple[Newest, Read]:
        """Like `newest`, but continue for up to SEARCH_S if labels or retention have left the page empty."""
        started_s = self._clock.monotonic()
        page, read = await self.newest(selection, limit, index)
        while not page.runs and page.cut_at and self._clock.monotonic() - started_s < SEARCH_S:
            page, _ = await self.newest(replace(selection, before_id=page.cut_at), COUNT_PAGE, index)
        return page if len(page.runs) <= limit else Newest(page.runs[:limit], page.runs[limit - 1].run_id), read

    async def _read_tiers(
        self, selection: Selection, limit: int, index: int, archived_after: str = ""
    ) -> tuple[Newest, list[Run], Read]:
        """Return a page without regard to `keep_runs`, and those of its runs that are not in LMDB."""
        is_one_job = selection.job_id is not None and not (
            selection.team or selection.node or selection.labels or selection.application or selection.only_retried
        )
        async with AsyncExitStack() as stack:
            if is_one_job:
                view, read = stack.enter_context(self._reads.open_at(index))
            else:
                view, read = await stack.enter_async_context(self._reads.scan_at(index))
            if selection.job_id is not None and view.job(selection.job_id) is None:
                raise NotFound.of("job", selection.job_id)
            if is_one_job:
                recent = _runs_of_job(view, selection, limit)
            else:
                recent = await find_runs(view, selection, limit, self._clock, self._long_searches)
            runs = {run.run_id: with_pending_reason(view, run) async for run in in_turns(recent.runs)}
            from_id = max(selection.from_id, recent.cut_at or FIRST, archived_after + "\0")
            rest, files = self._files(view, replace(selection, from_id=from_id))
            if files and selection.labels and selection.job_id is None:
                rest = replace(rest, job_ids=await labelled_jobs(view, selection))
        found, cut_at = await self._search_or_cut(files, rest, limit, runs)
        cut_at = max(cut_at or "", recent.cut_at or "")
        archived: set[str] = set()
        if found:
            with self._reads.open_at(0) as (view, _):
                has_job = job_test(view, selection)
                for run in (run for run in found if has_job(run.job_id)):
                    if (stored := view.run(run.run_id)) is None:
                        if run.state is not RunState.DEAD or run.retries >= view.current_retries_min(run.run_id):
                            archived.add(runs.setdefault(run.run_id, run).run_id)
                    elif selection.matches(stored):  # a redrive may have changed it
                        runs[run.run_id] = with_pending_reason(view, stored)
        newest_first = (runs[run_id] for run_id in sorted(runs, reverse=True) if run_id >= cut_at)
        items, is_full = take_page(newest_first, limit)
        page = Newest(items, items[-1].run_id if is_full else cut_at or None)
        return page, [run for run in items if run.run_id in archived], read

    def _files(self, view: ReadView, selection: Selection) -> tuple[Selection, list[HistoryFile]]:
        """Return the selection limited to its job's retention, and the files that may have such runs."""
        if selection.job_id is not None and (job := view.job(selection.job_id)) is not None:
            ended_from_ms = max(self.retention(view, job).after_ms, job.created_ms - CREATED_MARGIN_MS)
            selection = replace(selection, ended_from_ms=ended_from_ms)
        if selection.states and selection.states.isdisjoint(FINAL_STATES):
            return selection, []
        first_ms, last_ms = selection.due_range_ms
        files = view.history_files(first_ms, last_ms + 1)
        return selection, [file for file in files if file.ended_ms >= selection.ended_from_ms]

    # --- Retention. A file is deleted only when all of its runs have expired, so each read applies the current rules.

    async def _expired(self, archived: Sequence[Run]) -> list[str]:
        """Return the ids of the runs that retention would have deleted from LMDB. Both lists are newest first."""
        oldest_ids = {run.job_id: run.run_id for run in archived}
        with self._reads.open_at(0) as (view, _):
            rules = {job_id: self.retention(view, job) for job_id in oldest_ids if (job := view.job(job_id))}
        kept_from = dict.fromkeys(rules, FIRST)
        for job_id, rule in rules.items():
            if rule.runs is not None:
                kept_from[job_id] = await self._nth_newest(job_id, oldest_ids[job_id], rule.runs)
        return [
            run.run_id
            for run in archived
            if run.run_id < kept_from.get(run.job_id, END) or ended_ms(run) < rules[run.job_id].after_ms
        ]

    async def _nth_newest(self, job_id: str, from_id: str, count: int) -> str:
        """Return the id of the job's `count`-th newest run, or `from_id` if that run is older."""
        before_id: str | None = END
        while before_id is not None and count > 0:
            selection = Selection(job_id=job_id, from_id=from_id, before_id=before_id)
            (runs, before_id), _, _ = await self._read_tiers(selection, min(count, COUNT_PAGE), 0)
            count -= sum(run.kind is not RunKind.NODE for run in runs)  # Node runs expire with their parent.
            await asyncio.sleep(0)
        return before_id or from_id

    def retention(self, view: ReadView, job: Job) -> RetentionRule:
        """Return the history that a job keeps now."""
        now_ms = view.clock_ms()
        if now_ms is None or job.quarantine is not None or view.scheduling().is_restored:
            return RetentionRule(after_ms=0, runs=None)
        return retention_rule(job, view.team(job.team), self._keep_days, now_ms, view.clock_gaps())

    # --- The archive

    async def _search(self, files: list[HistoryFile], selection: Selection, limit: int) -> Newest:
        if not files or selection.job_ids == ():
            return Newest([])
        async with self._searches.wait_and_hold():
            return await search(self._deps.archive, self._clock, files, lambda query: query.newest(selection, limit))

    async def _search_or_cut(
        self, files: list[HistoryFile], selection: Selection, limit: int, recent_ids: Iterable[str]
    ) -> Newest:
        """Like `_search`, but if S3 is slow or fails, end the page after the runs that do not need it."""
        remote_ms = [file.until_ms for file in files if file.store and not self._deps.archive.cache.path_of(file)]
        if remote_ms and (from_id := bound_at(max(remote_ms) + 1)) < selection.before_id:
            with suppress(TimeoutError, Unavailable):
                return await asyncio.wait_for(self._search(files, selection, limit), S3_WAIT_S)
            local = [file for file in files if bound_at(file.until_ms) >= from_id]
            runs, cut_at = await self._search(local, replace(selection, from_id=max(from_id, selection.from_id)), limit)
            ids = [run_id for run_id in recent_ids if run_id >= from_id] + [run.run_id for run in runs]
            if cut_at or ids:
                return Newest(runs, cut_at or min(ids))
        return await self._search(files, selection, limit)

    async def ticks(
        self, files: list[HistoryFile], job_ids: tuple[str, ...], first_ms: int, last_ms: int
    ) -> dict[str, list[TickEntry]]:
        """Return `Query.ticks`, including expired records that are still in a file."""
        async with _time_limit(), self._searches.wait_and_hold():
            store = self._deps.archive
            return await search(store, self._clock, files, lambda query: query.ticks(job_ids, first_ms, last_ms))


def _runs_of_job(view: ReadView, selection: Selection, limit: int) -> Newest:
    """Return the runs in LMDB of a selection that has only a job, states and a range."""
    first_ms, last_ms = selection.due_range_ms
    before_id = selection.before_id
    page = view.runs_of_job(str(selection.job_id), selection.states, first_ms, last_ms + 1, before_id, limit)
    runs = [run for run in page.items if selection.from_id <= run.run_id < before_id and selection.matches(run)]
    return Newest(runs, page.next_key if page.next_key and page.next_key > selection.from_id else None)


def node_runs_of(parent: Run) -> Selection:
    prefix = node_runs_prefix(parent.run_id)
    return Selection(job_id=parent.job_id, from_id=prefix, before_id=prefix + "g")  # Hex digits follow the prefix.


def before_cursor(selection: Selection, run_id: str | None) -> Selection:
    """Limit a selection to the runs before the run id in a cursor. Raise Malformed."""
    if run_id is None:
        return selection
    if parse_run_id(run_id) is None:
        raise invalid_cursor()
    return replace(selection, before_id=min(selection.before_id, run_id))


@asynccontextmanager
async def _time_limit() -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(REQUEST_S_MAX):
            yield
    except TimeoutError:
        raise Unavailable("The search of the history archive timed out. Narrow the time range, or retry.") from None
