"""What a node answers from its own copy of the state.

A linearizable read waits for a barrier and then opens a NEW snapshot: one opened before may be of before. A local read
says how old it may be.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager

from node.base.isolation import contain
from node.interface import (
    ANONYMOUS,
    ANY_JOB,
    CALLER,
    LIST_LIMIT_DEFAULT,
    Consistency,
    JobFilter,
    JobPage,
    JobSort,
    JobView,
    NotFound,
    Read,
    RunPage,
    Unauthorized,
    Unavailable,
)
from node.interface.shared_limit import SharedLimit
from node.policy.misfire import next_allowed
from node.policy.pending_reasons import with_pending_reason
from node.policy.plans import excluded_days_of
from node.policy.validation import make_plan
from node.service.core.cursors import dead_of, decode_cursor, encode_cursor, runs_of
from node.service.core.job_listing import cursor_of, find_jobs, place_of
from node.service.core.scans import in_turns, take_page
from node.session.quorum_probe import QuorumProbe
from raftlog.base.errors import LogError
from statemachine.model.records import Job, Run, RunState
from statemachine.queries.read_view import ReadView, RunsPage
from statemachine.reader import StateReader

BARRIER_TIMEOUT_S = 5.0
SCANS_MAX = 32
"""Snapshots held across an await. Each takes one of LMDB's reader slots, which the node's own loops need too."""


class Reads:
    """The reading half of the scheduler."""

    def __init__(self, *, reader: StateReader, probe: QuorumProbe) -> None:
        self._reader = reader
        self._probe = probe
        self._scans = SharedLimit("concurrent scans", SCANS_MAX)

    async def job(self, job_id: str, *, consistency: Consistency = "linearizable") -> tuple[JobView, Read]:
        index = await self.stand_at(consistency)
        with self.open_at(index) as (snapshot, read):
            return _view(snapshot, live_job(snapshot, job_id)), read

    async def requires_tokens(self) -> bool:
        """Return whether the cluster requires tokens. An empty or outdated replica says no, so a no counts only after
        this node has caught up once. Raises Unavailable."""
        with self.open_at(0) as (snapshot, _):
            required = snapshot.requires_tokens()
        if required or math.isfinite(self._probe.stale_s):
            return required
        with self.open_at(await self.stand_at()) as (snapshot, _):
            return snapshot.requires_tokens()

    async def job_as_last(self, job_id: str) -> JobView:
        """A deleted one, too."""
        with self.open_at(await self.stand_at()) as (snapshot, _):
            job = snapshot.job(job_id)
            if job is None:
                raise NotFound(f"There is no job {job_id}.")
            return _view(snapshot, job)

    async def jobs(
        self,
        *,
        where: JobFilter = ANY_JOB,
        sort: JobSort | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> JobPage:
        place = place_of(sort, cursor)
        index = await self.stand_at(consistency)
        async with self.scan_at(index) as (snapshot, read):
            found = await find_jobs(snapshot, where, sort, place, limit)
            items = [_view(snapshot, job) async for job in in_turns(found.jobs)]
        return JobPage(items=items, next_cursor=cursor_of(sort, found.place), read=read)

    async def run(self, run_id: str, *, consistency: Consistency = "linearizable") -> tuple[Run, Read]:
        index = await self.stand_at(consistency)
        with self.open_at(index) as (snapshot, read):
            run = snapshot.run(run_id)
            if run is None:
                raise NotFound(f"There is no run {run_id}.")
            return with_pending_reason(snapshot, run), read

    async def runs_of_job(
        self,
        job_id: str,
        *,
        states: Sequence[RunState] = (),
        from_ms: int | None = None,
        to_ms: int | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> RunPage:
        """A deleted job's history stays readable."""
        before = decode_cursor(runs_of(job_id), cursor)
        index = await self.stand_at(consistency)
        with self.open_at(index) as (snapshot, read):
            if snapshot.job(job_id) is None:
                raise NotFound(f"There is no job {job_id}.")
            page = _truncated(snapshot.runs_of_job(job_id, states, from_ms, to_ms, before, limit))
            items = [with_pending_reason(snapshot, run) for run in page.items]
        more = None if page.next_key is None else encode_cursor(runs_of(job_id), page.next_key)
        return RunPage(items=items, next_cursor=more, read=read)

    async def dead_runs(
        self,
        *,
        team: str | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> RunPage:
        before = decode_cursor(dead_of(team), cursor)
        index = await self.stand_at(consistency)
        with self.open_at(index) as (snapshot, read):
            page = _truncated(snapshot.dead_runs(team, before_key=before, limit=limit))
        more = None if page.next_key is None else encode_cursor(dead_of(team), page.next_key)
        return RunPage(items=page.items, next_cursor=more, read=read)

    async def stand_at(self, consistency: Consistency = "linearizable") -> int:
        """The index that a snapshot must have reached; 0 for a local read. Raises Unavailable."""
        if consistency == "local":
            return 0
        try:
            return await self._probe.barrier(BARRIER_TIMEOUT_S)
        except LogError as error:
            raise Unavailable from error

    @asynccontextmanager
    async def scan_at(self, index: int) -> AsyncIterator[tuple[ReadView, Read]]:
        """Like `open_at`, for a snapshot that stays open across an await. Also raises Overloaded."""
        async with self._scans.wait_and_hold():
            with self.open_at(index) as opened:
                yield opened

    @contextmanager
    def open_at(self, index: int) -> Iterator[tuple[ReadView, Read]]:
        """A new snapshot at or past the index, and where it stands. Raises Unavailable once the node has stopped: a
        call may still wait for something then."""
        if self._reader.closed:
            raise Unavailable("This node is stopping; ask another one.")
        with self._reader.read_view() as snapshot:
            applied = snapshot.applied_index()
            assert applied >= index, "a barrier answers only after the commit that it names"
            caller = CALLER.get()
            if caller is not None and caller.caller_id == ANONYMOUS and snapshot.requires_tokens():
                raise Unauthorized  # admitted before this node applied the entry that turned authentication on
            stale_s = 0.0 if index else self._probe.stale_s
            yield snapshot, Read(applied_index=applied, stale_s=stale_s)


def live_job(snapshot: ReadView, job_id: str) -> Job:
    """Raises NotFound for one that was deleted, too."""
    job = snapshot.job(job_id)
    if job is None or job.deleted_ms is not None:
        raise NotFound(f"There is no job {job_id}.")
    return job


def _truncated(page: RunsPage) -> RunsPage:
    items, more = take_page(page.items, len(page.items))
    return RunsPage(items, items[-1].run_id) if more else page


def _view(snapshot: ReadView, job: Job) -> JobView:
    try:
        next_run_ms = _next_run_ms(snapshot, job)
    except Exception as error:  # One broken job must not fail every list that contains it.
        contain("schedule", f"job {job.job_id}", error)
        next_run_ms = None
    return JobView(job=job, next_run_ms=next_run_ms, stats=snapshot.job_stats(job.job_id))


def _next_run_ms(snapshot: ReadView, job: Job) -> int | None:
    """The first run that has not started, or the tick that the job stands at, or the first after it that its calendars
    let run."""
    next_ms = None if job.deleted_ms is not None else snapshot.upcoming_ms(job)
    if next_ms is None or not job.exclude_calendars:
        return next_ms
    return next_allowed(make_plan(job).ticks, excluded_days_of(snapshot, job), next_ms - 1)
