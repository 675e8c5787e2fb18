"""Dry runs: the real services and the real state machine, on changes that stay in this node's memory.

No check is repeated here. Only the source of read views and the way to the Raft log are replaced.
"""

import dataclasses
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager

from msgspec.structs import replace

from node.interface.access import CALLER
from node.interface.jobs import JobValidated, NewJob, Preview
from node.interface.paging import Consistency, Read
from node.interface.placeholders import credentials_of, parts_of
from node.service.calendars import Calendars
from node.service.core.base import Dependencies
from node.service.core.proposer import Proposer
from node.service.core.reads import Reads
from node.service.core.sealer import Sealer
from node.service.groups import Groups
from node.service.jobs import Jobs
from node.service.search.history import RunHistory
from node.service.teams import Teams
from raftlog.base.interface import Lane
from statemachine.machine import apply_to_overlay
from statemachine.model.job_spec import JobRequest, JobSpec
from statemachine.model.records import Calendar, CompletedJob, Job, Team
from statemachine.protocol.commands import PutJob
from statemachine.queries.read_view import ReadView
from statemachine.store.checksums import Transaction


class DryRuns:
    """The source of dry runs."""

    def __init__(self, deps: Dependencies, *, history: RunHistory) -> None:
        self._deps, self._history = deps, history

    @asynccontextmanager
    async def open(self) -> AsyncIterator[DryRun]:
        """Start a dry run from the current state. Raise Unavailable or Overloaded."""
        reads = self._deps.reads
        async with reads.scan_at(await reads.read_index()) as (view, _):
            yield DryRun(self._deps, self._history, view)


class DryRun:
    """Services whose writes only they can see."""

    def __init__(self, deps: Dependencies, history: RunHistory, base: ReadView) -> None:
        overlay = base.overlay()
        self._deps, self._history, self._view = deps, history, ReadView(overlay, overlay.tables)
        reads = _Reads(deps.reads, self._view)
        own = dataclasses.replace(deps, reads=reads, proposer=_Proposer(deps, reads, overlay))
        self.jobs = _Jobs(own, history=history)
        self.teams = Teams(own)
        self.calendars = _Calendars(own)
        self.groups = Groups(own)

    def team(self, name: str) -> Team | None:
        """Return a team's settings after the changes so far."""
        return self._view.team(name)

    async def validate_job(self, request: JobRequest, *, job_id: str | None = None) -> JobValidated:
        """Raise the error that creating a job, or replacing the job `job_id`, would raise. Keep no change."""
        view = self._view
        jobs = DryRun(self._deps, self._history, view).jobs
        if job_id is not None:
            return JobValidated(runs_used=(await jobs.update(job_id, request)).view.runs_used)
        # Admitting the request first also checks the names, which the lookup uses as a key.
        job = jobs.as_finished(request)
        completed = view.completed_job(job.team, job.name)
        used = max(request.runs_used, completed.runs_used if completed and job.max_runs and job.expressions else 0)
        if completed is not None and _is_complete(job, completed):
            return JobValidated(completed_ms=completed.at_ms, runs_used=used)
        await jobs.create(replace(request, runs_used=used))
        team = view.team(job.team)
        left = None if team is None or team.max_jobs is None else team.max_jobs - view.team_use(job.team).jobs
        return JobValidated(runs_used=used, jobs_left=left)

    async def preview_job(self, request: JobRequest, *, job_id: str | None, count: int) -> tuple[Job, Preview]:
        """Create a job, or replace the job `job_id`, and return it with its next ticks."""
        if job_id is None:
            job_id = (await self.jobs.create(request)).job_id
        else:
            await self.jobs.update(job_id, request)
        view, _ = await self.jobs.get(job_id)
        return view.job, await self.jobs.preview(schedule=(), tz=view.job.tz, count=count, job_id=job_id)


def _is_complete(job: Job, completed: CompletedJob) -> bool:
    """Return whether a new job has no work besides what a deleted job of its name has done."""
    if job.run_at_ms is not None:
        return job.run_at_ms == completed.run_at_ms
    return job.first_due_ms is None or (job.max_runs is not None and completed.runs_used >= job.max_runs)


def _may_be_guess(job: JobSpec) -> bool:
    """Return whether a job has a credential that the caller may not replace, and so must not compare either."""
    if (caller := CALLER.get()) is None:
        return False
    editor = caller.limited_to("editor")
    may_edit = editor.may("editor") and (editor.team in (None, job.team) or job.team in editor.teams)
    return not may_edit and bool(credentials_of(parts_of(job)))


class _Calendars(Calendars):
    async def update_jobs(self, calendar: Calendar) -> Sequence[str]:
        """Leave the jobs alone, because the later changes of a dry run expect their stored versions."""
        return ()


class _Reads(Reads):
    def __init__(self, real: Reads, view: ReadView) -> None:
        super().__init__(reader=real.reader, probe=real._probe, keys=real._keys)
        self._view = view

    async def read_index(self, consistency: Consistency = "linearizable") -> int:
        return 0

    @contextmanager
    def open_at(self, index: int) -> Iterator[tuple[ReadView, Read]]:
        yield self._view, Read(applied_index=self._view.applied_index(), stale_s=0.0)


class _Proposer(Proposer):
    def __init__(self, deps: Dependencies, reads: Reads, overlay: Transaction) -> None:
        super().__init__(
            log=deps.log,
            reader=deps.reads.reader,
            clock=deps.clock,
            probe=deps.reads._probe,
            sealer=Sealer(reads, deps.keys, deps.random_bytes),
            time_known_for_s=lambda: float("inf"),
        )
        self._overlay, self._node = overlay, deps.identity.node

    async def _commit(self, data: bytes, lane: Lane) -> bytes:
        return apply_to_overlay(self._overlay, self._node, data)

    async def _wait_for_version(self, version: int) -> bool:
        return False


class _Jobs(Jobs):
    def as_finished(self, request: JobRequest) -> Job:
        """Return the job of a request whose times may have passed. Raise Invalid."""
        return self._admit(replace(request, finished=True), self._deps.new_id(), self._clock.wall_ms())

    def prepare(self, request: JobRequest, *, idempotency_key: str | None = None) -> NewJob:
        """Ignore the key of a possible guess, because it tells whether the body is that of the first request."""
        if request.idempotency_key is not None and _may_be_guess(request):
            request = replace(request, idempotency_key=None)
        return super().prepare(request, idempotency_key=idempotency_key)

    def _is_unchanged(self, job: Job, stored: Job) -> bool:
        return super()._is_unchanged(job, stored) and not _may_be_guess(job)

    async def _in_group(self, create: PutJob) -> None:
        """Leave the create to the request's own task, which is charged for the time and owns the read view."""

    async def _wait_effective(self, versions: Mapping[str, int]) -> tuple[set[str], int]:
        return set(), 0
