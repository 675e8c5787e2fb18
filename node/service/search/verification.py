"""The verification service. It divides the work into pages and reads the records, and node/verify judges them.

A page covers consecutive jobs and a span of time. One read view gives their definitions, their stored runs and the list
of files, so edits and archiving during the check cannot make a tick look lost.

An unreadable file fails the request. Otherwise a scheduled check would pass while the archive is down.
"""

from collections.abc import Iterable, Iterator
from itertools import chain, islice, takewhile
from typing import Annotated

import msgspec
from msgspec.structs import replace

from node.archive.selection import TickEntry
from node.base.clock import rfc3339
from node.interface.paging import Consistency, Read
from node.interface.responses import VerificationResponse
from node.interface.shared_limit import SharedLimit
from node.service.core.base import BaseService, Dependencies
from node.service.core.paging import in_turns, invalid_cursor
from node.service.core.reads import stored_job
from node.service.search.history import RunHistory
from node.verify.reconcile import Reconciliation, Tally
from node.verify.timeline import AHEAD_MS, Timeline, is_idle
from statemachine.model.history_files import DAY_MS, HistoryFile
from statemachine.model.limits import JOB_ID_LENGTH_MAX, TIME_MS_MAX
from statemachine.model.records import Job
from statemachine.queries.read_view import ReadView

PAGE_TICKS_MAX = 50_000
VERSION_TICKS = 50
"""Each job version counts as this many ticks, so a page has at most 1,000 jobs."""
PAGE_FILES_MAX = 256
"""History files that begin within a page's span of time."""
PAGE_SCAN_MAX = 20_000
"""Job ids read per page. Deleted jobs are not indexed by team."""
CHECKS_MAX = 4
"""Concurrent pages on one node. One team gets up to half."""

_Number = Annotated[int, msgspec.Meta(ge=0, le=TIME_MS_MAX)]
_JobId = Annotated[str, msgspec.Meta(max_length=JOB_ID_LENGTH_MAX, pattern=r"\A[ -~]*\Z")]
_Entries = dict[str, list[TickEntry]]


class _Position(msgspec.Struct, frozen=True, array_like=True):
    """The content of a cursor. The check covers the ticks in [`from_ms`, `to_ms`)."""

    from_ms: _Number
    to_ms: _Number
    at_ms: _Number
    """The start of the next page's span of time."""
    after_id: _JobId = ""
    last_id: _JobId | None = None
    """The last of the jobs that were checked only up to `at_ms`."""
    live_done: _Number = 0


class Verification(BaseService):
    """The reconciliation of ticks with the run history."""

    def __init__(self, deps: Dependencies, *, history: RunHistory) -> None:
        super().__init__(deps)
        self._history = history
        self._checks = SharedLimit("concurrent verifications", CHECKS_MAX)

    async def team_of(self, job_id: str) -> str:
        """Return the team of a job, even a deleted one. Raise NotFound."""
        with await self._reads.open() as (view, _):
            return stored_job(view, job_id).team

    async def page(
        self,
        *,
        team: str | None = None,
        job_id: str | None = None,
        from_ms: int | None = None,
        to_ms: int | None = None,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> tuple[VerificationResponse, Read]:
        """Check the next part of the ticks in [`from_ms`, `to_ms`), by default those of the last day.

        Raise Malformed for the cursor, Overloaded, or Unavailable if a history file cannot be read.
        """
        listing, tally = f"verification {team} {job_id}", Tally()
        index, place, _ = await self._reads.start_page(listing, {"cursor": cursor, "consistency": consistency})
        at = self._position(place, from_ms, to_ms)
        async with self._checks.wait_and_hold():
            async with self._reads.scan_at(index) as (view, read):
                total = 1 if job_id else view.counters().jobs if team is None else view.team_use(team).jobs
                ids = view.tick_index().job_ids(team, at.after_id) if job_id is None else iter([job_id])
                timelines, idle_ids, last_id, has_more = await self._next_jobs(view, ids, team, at)
                files = await _files(view, at.at_ms, at.to_ms - 1)
                last_ms = await _page_end_ms(timelines, files if timelines or idle_ids else [], at.at_ms, at.to_ms - 1)
                entries = await _stored(view, timelines, at.at_ms, last_ms)
            entries |= {idle_id: [] for idle_id in idle_ids}
            await self._add_archived(entries, files, at.at_ms, last_ms)
            async for timeline in in_turns(timelines):
                await self._reconcile(timeline, entries.pop(timeline.job.job_id), at, last_ms, tally)
            for idle_id in filter(entries.get, idle_ids):  # It has an archived record, although nothing was due.
                if (found := await self._read_job(idle_id, at.at_ms, last_ms)) is not None:
                    await self._reconcile(*found, at, last_ms, tally)
        live, is_whole = len(idle_ids) + sum(one.job.deleted_ms is None for one in timelines), last_ms == at.to_ms - 1
        done = at.live_done + live * (last_ms + 1 - at.from_ms) / max(at.to_ms - at.from_ms, 1)
        following: _Position | None = replace(at, at_ms=last_ms + 1, last_id=last_id)
        if is_whole:
            following = _Position(at.from_ms, at.to_ms, at.from_ms, last_id, None, round(done)) if has_more else None
        place = None if following is None else msgspec.json.encode(following).decode()
        body = VerificationResponse(
            from_at=rfc3339(at.from_ms),
            to_at=rfc3339(at.to_ms),
            jobs=len(timelines) + len(idle_ids) if is_whole else 0,
            due=tally.due,
            results=tally.results(),
            ran=tally.counts["ran"].total(),
            skipped=dict(tally.counts["skipped"]),
            backfilled=dict(+tally.backfilled),
            pending=dict(tally.counts["pending"]),
            unverifiable=dict(tally.counts["unverifiable"]),
            unaccounted=tally.counts["unaccounted"].total(),
            unaccounted_ranges=tally.listed["unaccounted"],
            unverifiable_ranges=tally.listed["unverifiable"],
            progress=1.0 if following is None else round(min(done / max(total, 1), 0.99), 4),
            next_cursor=self._reads.scan_cursor(listing, place),
        )
        return body, read

    def _position(self, text: str | None, from_ms: int | None, to_ms: int | None) -> _Position:
        now_ms = self._clock.wall_ms()
        if text is None:
            to_ms = now_ms if to_ms is None else min(max(to_ms, 0), now_ms)
            from_ms = min(max(to_ms - DAY_MS if from_ms is None else from_ms, 0), to_ms)
            return _Position(from_ms, to_ms, from_ms)
        try:
            at = msgspec.json.decode(text, type=_Position)
        except msgspec.DecodeError:
            raise invalid_cursor() from None
        if not at.from_ms <= at.at_ms <= at.to_ms <= now_ms + DAY_MS:  # Counting ticks for millennia would stall.
            raise invalid_cursor()
        return at

    async def _next_jobs(
        self, view: ReadView, ids: Iterator[str], team: str | None, at: _Position
    ) -> tuple[list[Timeline], list[str], str, bool]:
        """Return the page's timelines, the ids of its idle jobs, the last id read, and whether more ids follow."""
        timelines: list[Timeline] = []
        idle_ids: list[str] = []
        last_id, cost, index = at.after_id, 0, view.tick_index()
        async for scanned, job_id in in_turns(enumerate(ids)):
            is_full = cost >= PAGE_TICKS_MAX if at.last_id is None else job_id > at.last_id
            if is_full or (at.last_id is None and scanned == PAGE_SCAN_MAX):
                return timelines, idle_ids, last_id, True
            jobs = len(timelines) + len(idle_ids)
            if scanned > 2 * PAGE_SCAN_MAX or jobs * VERSION_TICKS > 2 * PAGE_TICKS_MAX + VERSION_TICKS:
                raise invalid_cursor()  # No page has named so many jobs.
            last_id, job = job_id, stored_job(view, job_id)
            if team not in (None, job.team) or (job.deleted_ms or TIME_MS_MAX) + AHEAD_MS < at.from_ms:
                continue
            if is_idle(index, job, at.at_ms, at.to_ms - 1):
                idle_ids.append(job_id)
                cost += VERSION_TICKS
            else:
                timelines.append(timeline := await self._timeline(view, job))
                cost += VERSION_TICKS * len(timeline.versions) + await _ticks([timeline], at.at_ms, at.to_ms - 1)
        return timelines, idle_ids, last_id, False

    async def _timeline(self, view: ReadView, job: Job) -> Timeline:
        timeline = Timeline(view, job, self._history.retention(view, job), self._clock.wall_ms())
        await _finish(timeline.compile())
        return timeline

    async def _add_archived(self, entries: _Entries, files: list[HistoryFile], first_ms: int, last_ms: int) -> None:
        files = [file for file in files if file.from_ms <= last_ms]
        if files and entries:
            job_ids = tuple(sorted(entries))
            for job_id, archived in (await self._history.ticks(files, job_ids, first_ms, last_ms)).items():
                entries[job_id] += archived

    async def _reconcile(
        self, timeline: Timeline, entries: list[TickEntry], at: _Position, last_ms: int, tally: Tally
    ) -> None:
        """Check one job. A skipped range is checked by the page in which it begins, which must read all of it."""
        first_ms, job_id = at.at_ms, timeline.job.job_id
        ranges = [one for one in entries if one.last_ms > one.due_ms and one.last_ms >= first_ms]
        ranges = [one for one in ranges if one.due_ms >= first_ms or first_ms == at.from_ms]
        whole = min([first_ms, *(one.due_ms for one in ranges)]), max([last_ms, *(one.last_ms for one in ranges)])
        if whole != (first_ms, last_ms):
            if (found := await self._read_job(job_id, *whole)) is None:
                return
            timeline, entries = found
        await _finish(Reconciliation(timeline, first_ms, last_ms, tally).run(entries, whole))

    async def _read_job(self, job_id: str, first_ms: int, last_ms: int) -> tuple[Timeline, list[TickEntry]] | None:
        """Read one job and its records from a new view. Return None if retention has just removed the deleted job."""
        async with self._reads.scan_at(0) as (view, _):
            if (job := view.job(job_id)) is None:
                return None
            timeline, files = await self._timeline(view, job), await _files(view, first_ms, last_ms)
            entries = await _stored(view, [timeline], first_ms, last_ms)
        await self._add_archived(entries, files, first_ms, last_ms)
        return timeline, entries[job_id]


async def _finish(steps: Iterable[None]) -> None:
    async for _ in in_turns(steps):
        pass


async def _ticks(timelines: list[Timeline], first_ms: int, last_ms: int) -> int:
    counts = chain.from_iterable(timeline.counts(first_ms, last_ms) for timeline in timelines)
    return sum([count async for count in in_turns(counts)])


async def _files(view: ReadView, first_ms: int, last_ms: int) -> list[HistoryFile]:
    """Return the files with runs in the span, or with a skipped range that may reach into it."""
    return [file async for file in in_turns(view.history_files(None, last_ms + 1)) if file.ended_ms >= first_ms]


async def _page_end_ms(timelines: list[Timeline], files: list[HistoryFile], first_ms: int, last_ms: int) -> int:
    """Return the time up to which the jobs fit in one page."""
    starts_ms = sorted(file.from_ms for file in files if file.from_ms > first_ms)
    if len(starts_ms) > PAGE_FILES_MAX:
        last_ms = starts_ms[PAGE_FILES_MAX] - 1
    first_ms = max(first_ms, min((timeline.job.created_ms for timeline in timelines), default=0))
    while last_ms > first_ms and (ticks := await _ticks(timelines, first_ms, last_ms)) > PAGE_TICKS_MAX:
        last_ms = first_ms + (last_ms - first_ms) * PAGE_TICKS_MAX // (ticks + ticks // 10)
    return last_ms


async def _stored(view: ReadView, timelines: list[Timeline], first_ms: int, last_ms: int) -> _Entries:
    """Return each job's records in LMDB for the span, and those before it that may be a range which reaches into it."""
    entries, index = _Entries(), view.tick_index()
    async for timeline in in_turns(timelines):
        job = timeline.job
        start_ms = first_ms
        for previous in islice(index.records_until(job.job_id, first_ms - 1), 1):
            # A range can contain the runs that an earlier version fired ahead of time.
            ahead_ms = AHEAD_MS + round(1000 * max(version.jitter_s for version in timeline.versions))
            start_ms = max(previous.due_ms - (0 if job.version == 1 else ahead_ms), 0)
        records = takewhile(lambda record: record.due_ms <= last_ms, index.records_after(job.job_id, start_ms - 1))
        entries[job.job_id] = [TickEntry.of(record.run) async for record in in_turns(records) if record.run]
        backfilled = index.backfill_successes(job.job_id, first_ms, last_ms)
        entries[job.job_id] += [TickEntry.of(run) async for run in in_turns(backfilled) if run]
    return entries
