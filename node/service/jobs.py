"""The job service.

A change to a job is *effective* once no node holds an unstarted claim that an earlier version created. Update, pause,
resume and delete wait for that before they return.
"""

import asyncio
import dataclasses
from collections.abc import AsyncIterator, Awaitable, Container, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, Unpack

from msgspec.structs import replace

from node.base.isolation import contain
from node.interface.access import HAS_CLIENT_LEFT
from node.interface.edits import Step, find_pair
from node.interface.errors import (
    AlreadyDeleted,
    Conflict,
    DiskFull,
    FieldError,
    HoraeError,
    Invalid,
    NotFound,
    Overloaded,
    PreconditionFailed,
    Quarantined,
    Unauthorized,
    Unavailable,
)
from node.interface.jobs import (
    ANY_JOB,
    JobChanged,
    JobCreated,
    JobDeleted,
    JobFilter,
    JobName,
    JobPage,
    JobPut,
    JobRef,
    JobSort,
    JobView,
    NewJob,
    Preview,
    ResumeFrom,
    Upcoming,
)
from node.interface.paging import Consistency, Page, PageOptions, Read
from node.interface.placeholders import with_stored_credentials
from node.interface.responses import LabelListResponse
from node.interface.timeouts import SHORT_TIMEOUT_S
from node.policy import previews
from node.policy.calendar_warnings import warnings_of
from node.policy.change_effects import dropped_runs, had_started
from node.policy.default_grace import with_short_default_grace
from node.policy.edits import with_timeline
from node.policy.keys import is_waiting, with_current_time, with_remembered_time
from node.policy.make_up import report_missed
from node.policy.move_edits import with_first_moves
from node.policy.pending_reasons import with_waiting_cause
from node.policy.plans import excluded_days_of, next_tick_to_run, planned_due_ms
from node.policy.timeline import due_ms_of, spec_of
from node.policy.validation import (
    admit,
    local_times_of,
    parse_args,
    position_ms,
    with_interval_mode,
    with_no_retry_default,
)
from node.service.core.base import BaseService, Dependencies
from node.service.core.create_groups import CreateGroups
from node.service.core.idempotency import request_digest
from node.service.core.paging import encode_cursor, in_turns, take_page
from node.service.core.proposer import expect_ok, in_slices, read_after_commit
from node.service.core.reads import find_job, live_job, stored_job
from node.service.notifications import check_destinations, failures_of
from node.service.search.history import RunHistory
from node.service.search.job_listing import find_jobs, labels_in_use, listing_of
from node.service.search.upcoming import UPCOMING, key_of, place_of, upcoming
from node.service.state_changes import Delete, Pause, Resume, StateChange
from node.service.teams import TeamNames
from raftlog.base.interface import Lane
from statemachine.jobs.completed import completion_key
from statemachine.model.job_spec import GRACE_DEFAULT_MIN_S, IntervalMode, JobRequest, OverlapPolicy
from statemachine.model.limits import IDEMPOTENCY_KEPT_MS, INT_MAX
from statemachine.model.records import (
    DISCONNECTED,
    IdempotencyEntry,
    Job,
    JobChange,
    Run,
    RunState,
    is_same_definition,
)
from statemachine.model.timekeeping import age_cutoff_ms
from statemachine.protocol.commands import (
    AnyReply,
    Command,
    CreateJobs,
    CreateJobsReply,
    DeleteJob,
    JobReply,
    PutJob,
    ReleaseQuarantine,
    RunNow,
    RunReply,
)
from statemachine.queries.read_view import ReadView
from statemachine.store.deleted_names import position_of
from statemachine.store.keys import job_id_of

EFFECTIVE_TIMEOUT_S = 12.0
"""Time to wait for a change to become effective. An unresponsive node's session expires sooner."""
EFFECTIVE_POLL_S = 0.02
EFFECTIVE_POLL_GROWTH = 1.5
EFFECTIVE_POLL_MAX_S = 0.25
"""Polling backs off, so that many concurrent changes do not add to the load."""
SLICE_MAX = 2_000
"""Claims scanned before yielding to the event loop."""
EVERY_VERSION = INT_MAX
TRIES_MAX = 20
"""Attempts to apply a change to a job that is being modified or fired concurrently."""
RETRY_PAUSE_S = 0.02
"""Growth per attempt of the longest random pause between attempts, which lets concurrent writers take turns."""
RETRY_CODES = ("version_conflict", "not_due")
SHARED_ERRORS = (Unauthorized, Overloaded, Unavailable, DiskFull)
"""Errors of a group of creates that none of its jobs can have caused."""


class _Effects(NamedTuple):
    """The effects of a change on the job's runs. See JobChanged."""

    effective: bool = True
    dropped_runs: int = 0
    already_started: bool = False


class _Prepared(NamedTuple):
    """A change, its command, and the version of the job from which that was built."""

    change: StateChange
    command: Command
    version: int


class _Committed(NamedTuple):
    """The version of a job after a change, and whether the change did anything."""

    version: int
    is_news: bool


class Jobs(BaseService):
    """Job definitions and their schedules."""

    def __init__(self, deps: Dependencies, *, history: RunHistory) -> None:
        super().__init__(deps)
        self._history = history
        self._create_groups = CreateGroups(self._propose_together)
        self._team_names = TeamNames(deps.reads)
        self._cluster_version = 0

    # --- Reads

    async def get(self, ref: JobRef, *, consistency: Consistency = "linearizable") -> tuple[JobView, Read]:
        """Return a job. Raise NotFound if it does not exist or was deleted."""
        with await self._reads.open(consistency) as (view, read):
            return job_view(view, live_job(view, ref)), read

    async def get_many(self, names: Sequence[JobName]) -> dict[JobName, JobView | None]:
        """Return the jobs as of one moment, with None for a missing one. Names that do not fit a page are left out."""
        async with self._reads.scan_at(await self._reads.read_index()) as (view, _):
            jobs, _ = take_page((find_job(view, name) for name in names), len(names))
            views = [None if job is None else job_view(view, job) async for job in in_turns(jobs)]
        return dict(zip(names, views, strict=False))

    async def live_jobs(self, names: Sequence[JobName]) -> Sequence[Job | NotFound]:
        """Return the records of jobs as of one moment, without their status."""
        async with self._reads.scan_at(await self._reads.read_index()) as (view, _):
            return [find_job(view, name) or NotFound.of("job", str(name)) async for name in in_turns(names)]

    async def id_of(self, name: JobName, *, consistency: Consistency = "linearizable") -> str:
        """Return the ID of the job that has this name. Raise NotFound."""
        with await self._reads.open(consistency) as (view, _):
            return live_job(view, name).job_id

    async def list(
        self, *, where: JobFilter = ANY_JOB, sort: JobSort | None = None, **page: Unpack[PageOptions]
    ) -> JobPage:
        """List jobs, by default in creation order. A short or empty page can still have a next cursor.

        `next_run_at` sorts by the next unfired tick, which can follow a run that was created ahead of its start.
        """
        index, after, limit = await self._reads.start_page(listing_of(sort), page)
        async with self._reads.scan_at(index) as (view, read):
            found = await find_jobs(view, where, sort, after, limit)
            items = [job_view(view, job) async for job in in_turns(found.jobs)]
        cursor = self._reads.scan_cursor(listing_of(sort), found.place)
        return JobPage(items=items, next_cursor=cursor, read=read, scanned=found.scanned)

    async def deleted(self, name: str, *, team: str | None = None, **page: Unpack[PageOptions]) -> Page[Job]:
        """List the deleted jobs of this name that still have a history, by team and then newest first."""
        return await self._reads.page(
            "deleted jobs", lambda view, after: view.deleted_jobs(team, name, after), position_of, page
        )

    async def versions(self, job_id: str, **page: Unpack[PageOptions]) -> Page[Step]:
        """List the kept versions of a live or deleted job, newest first. Raise NotFound."""

        def key_of_step(step: Step) -> str:
            return f"{step.job.version:020}"

        def steps_after(view: ReadView, after: str | None) -> Iterator[Step]:
            versions = _versions(view, job_id)[::-1]
            steps = map(Step, [*versions[1:], None], versions, strict=True)
            return (step for step in steps if after is None or key_of_step(step) < after)

        return await self._reads.page(f"versions {job_id}", steps_after, key_of_step, page)

    async def version_pair(
        self, job_id: str, first: int | None, second: int | None, *, consistency: Consistency = "linearizable"
    ) -> tuple[Job, Job, Read]:
        """Return two versions of a job, as `find_pair` selects them."""
        with await self._reads.open(consistency) as (view, read):
            return *find_pair(_versions(view, job_id), first, second), read

    def with_credentials(self, job: Job) -> Job:
        """Return a version of a job with its credentials, to save it again. It must not be shown."""
        return self._sealer.opened(job)

    async def labels(
        self, *, team: str | None = None, consistency: Consistency = "linearizable"
    ) -> tuple[LabelListResponse, Read]:
        """Return label names and values of the live jobs of a team, or of all. The result is bounded."""
        async with self._reads.scan_at(await self._reads.read_index(consistency)) as (view, read):
            return await labels_in_use(view, team), read

    async def upcoming(
        self, *, within_s: float, from_ms: int | None = None, team: str | None = None, **page: Unpack[PageOptions]
    ) -> Page[Upcoming]:
        """List the starts within `within_s` of `from_ms` or now, in order. Raise Invalid if too many jobs are due."""
        index, place, limit = await self._reads.start_page(UPCOMING, page)
        after, now_ms = key_of(place), self._clock.wall_ms()
        start_ms = now_ms if from_ms is None else from_ms - 1
        now_ms, until_ms = max(now_ms, start_ms), start_ms + round(within_s * 1000)
        async with self._reads.scan_at(index) as (view, read):
            found = await upcoming(view, now_ms=now_ms, until_ms=until_ms, team=team, after=after, limit=limit + 1)
        cursor = encode_cursor(UPCOMING, place_of(found[limit - 1])) if len(found) > limit else None
        return Page(items=found[:limit], next_cursor=cursor, read=read)

    async def preview(
        self,
        *,
        schedule: Sequence[str],
        tz: str,
        starts_at: str | None = None,
        interval_mode: IntervalMode | None = None,
        from_ms: int | None = None,
        count: int = 10,
        job_id: str | None = None,
    ) -> Preview:
        """Describe a schedule and its next ticks. With `job_id`, apply that job's H values, calendars and limits."""
        from_ms = self._clock.wall_ms() if from_ms is None else from_ms
        with self._reads.open_at(0) if job_id is None else await self._reads.open() as (view, _):
            job = None if job_id is None else live_job(view, job_id)
            excluded = None if job is None else excluded_days_of(view, job)
            if job is not None and job.max_runs is not None:
                fired_ahead = len(view.recorded_ticks(job.job_id, from_ms + 1))
                count = min(count, max(job.max_runs - view.runs_used(job) + fired_ahead, 0))
        if job is not None and not schedule:
            spec = spec_of(job)
        else:
            spec = with_interval_mode(previews.spec_to_preview(schedule, tz, starts_at, job), interval_mode, job)
        return previews.preview(spec, from_ms=from_ms, count=count, job=job, excluded=excluded)

    async def _read_back(self, job_id: str, index: int | None = None) -> JobChanged:
        """Return a job after a write, even if it is now deleted. `index`, if given, is a read index taken later."""
        with self._reads.open_at(await self._reads.read_index() if index is None else index) as (view, _):
            job = stored_job(view, job_id)
            found = warnings_of(view, job, self._clock.wall_ms()) if job.exclude_calendars or job.moves else ()
            return JobChanged(view=job_view(view, job), effective=True, warnings=tuple(map(str, found)))

    # --- New jobs and manual runs

    async def create(self, request: JobRequest, *, idempotency_key: str | None = None) -> JobCreated:
        """Create a job. Repeating the request with the same key returns the first job."""
        new = self.prepare(request, idempotency_key=idempotency_key)
        if new.team not in self._team_names.accepted:
            [new] = await self._with_checked_teams([new])
        if request.move_ticks:
            new = await self._with_moves(new)
        reply = await self._in_group(new.command) if isinstance(new.command, PutJob) else None
        return await self._create(new, reply)

    def prepare(self, request: JobRequest, *, idempotency_key: str | None = None) -> NewJob:
        """Validate a request for `create_many`, and choose its job ID and first tick."""
        key, job_id, now_ms = idempotency_key or request.idempotency_key, self._deps.new_id(), self._clock.wall_ms()
        digest = digest_of(request) if key else b""
        command: PutJob | Invalid
        try:
            job = self._admit(request, job_id, now_ms)
            command = _create_command(request, job, key, digest)
        except Invalid as error:
            command = error.with_traceback(None)  # The frames would keep the request in memory.
        return NewJob(team=request.team, command=command, idempotency_key=key, digest=digest)

    async def _with_checked_teams(self, jobs: Sequence[NewJob]) -> Sequence[NewJob]:
        """Return the new jobs, with a rejection for each whose team looks misspelled."""
        names = self._team_names
        teams = sorted({new.team for new in jobs if new.team not in names.accepted and isinstance(new.command, PutJob)})
        errors = {team: error async for team in in_turns(teams) if (error := await names.confirmed_error(team))}
        return [replace(new, command=errors[new.team]) if new.team in errors else new for new in jobs]

    async def _with_moves(self, new: NewJob) -> NewJob:
        """Return the new job with the days of its calendars if it moves ticks, or with its rejection."""
        if not isinstance(new.command, PutJob) or not new.command.job.move_ticks:
            return new
        with await self._reads.open() as (view, _):
            try:
                return replace(new, command=replace(new.command, job=with_first_moves(view, new.command.job)))
            except Invalid as error:
                return replace(new, command=error.with_traceback(None))

    def _in_group(self, create: PutJob) -> Awaitable[AnyReply | None]:
        return self._create_groups.add(create)

    def _admit(self, request: JobRequest, job_id: str, now_ms: int, replaced: Job | None = None) -> Job:
        request = with_stored_credentials(request, replaced)
        job = admit(
            request, job_id=job_id, now_ms=now_ms, allow_link_local=self._deps.allow_link_local, before=replaced
        )
        if job.notify is not None:
            check_destinations(self._deps, job.notify, None if replaced is None else replaced.notify)
        if local_times := local_times_of(request, job, replaced):
            job = replace(job, local_times=local_times)
        if self._cluster_version < 8:
            with self._reads.open_at(0) as (view, _):
                self._cluster_version = view.cluster_version()
        if self._cluster_version == 7:
            job = with_short_default_grace(job)
        return with_no_retry_default(job, replaced)

    async def create_many(self, jobs: Sequence[NewJob]) -> Sequence[JobCreated | HoraeError]:
        """Create up to CREATED_JOBS_MAX jobs in one write. Return what `create` would return or raise for each."""
        try:
            jobs = await self._with_checked_teams(jobs)
            if [new for new in jobs if type(new.command) is PutJob and new.command.job.move_ticks]:
                jobs = await in_slices(self._with_moves, jobs)
        except HoraeError as error:
            return [error] * len(jobs)
        creates = {number: new.command for number, new in enumerate(jobs) if isinstance(new.command, PutJob)}
        replies = await self._replies(creates)
        outcomes: dict[int, JobCreated | HoraeError] = {
            number: put_result(creates[number].job, reply)
            for number, reply in replies.items()
            if isinstance(reply, JobReply) and reply.code == "ok"
            if not (creates[number].job.exclude_calendars or creates[number].job.moves)
        }
        if others := [number for number in range(len(jobs)) if number not in outcomes]:  # These may have to wait.
            found = await asyncio.gather(*(self._outcome(jobs[number], replies.get(number)) for number in others))
            outcomes.update(zip(others, found, strict=True))
        return [outcomes[number] for number in range(len(jobs))]

    async def _replies(self, creates: Mapping[int, PutJob]) -> Mapping[int, AnyReply | HoraeError]:
        """Return the result of `_propose_together` by the keys of `creates`."""
        try:
            return dict(zip(creates, await self._propose_together(tuple(creates.values())), strict=False))
        except HoraeError as error:
            return dict.fromkeys(creates, error)

    async def _propose_together(self, creates: tuple[PutJob, ...]) -> Sequence[AnyReply]:
        """Return a reply for each create, or none if they were not applied and have to be proposed one by one."""
        if len(creates) < 2:
            return [await self._proposer.propose(create) for create in creates]
        try:
            reply = await self._proposer.propose(CreateJobs(now_ms=creates[-1].now_ms, creates=creates))
            expect_ok(reply)
        except HoraeError as error:
            if not error.definite or isinstance(error, SHARED_ERRORS):
                raise
            return ()  # One job may be the cause, and it must not fail the others.
        assert isinstance(reply, CreateJobsReply)
        return reply.replies

    async def _outcome(self, new: NewJob, reply: AnyReply | HoraeError | None) -> JobCreated | HoraeError:
        return reply if isinstance(reply, HoraeError) else await _or_error(self._create(new, reply))

    async def _create(self, new: NewJob, reply: AnyReply | None = None) -> JobCreated:
        """Return the result of a create. Propose it first, unless it already has a `reply`."""
        command, key = new.command, new.idempotency_key
        if isinstance(command, Invalid):
            # A retry can arrive after its run_at has passed. It must still get the original result.
            earlier = None if key is None else await self._created_earlier(new.team, key, new.digest)
            if earlier is None:
                raise command
            return earlier
        reply = reply or await self._proposer.propose(command)
        created = put_result(command.job, reply)
        if isinstance(reply, JobReply) and reply.version is None:  # The key's job is no longer live.
            index = await read_after_commit("The job was created earlier", self._reads.read_index())
            with self._reads.open_at(index) as (state, _):
                return _repeated(state, created.job_id)
        if not (command.job.exclude_calendars or command.job.moves):
            return created
        # The tick in the reply may fall on an excluded day.
        stored = await read_after_commit("The job was created", self._read_back(created.job_id))
        return replace(created, next_run_ms=stored.view.next_run_ms, warnings=stored.warnings)

    async def _created_earlier(self, team: str, key: str, digest: bytes) -> JobCreated | None:
        with await self._reads.open() as (view, _):
            entry = self._key_entry(view, team, key)
            return None if entry is None or not entry.is_for(digest) else _repeated(view, entry.job_id)

    def _key_entry(self, view: ReadView, team: str, key: str | None) -> IdempotencyEntry | None:
        """Return the record of an idempotency key, unless the key is None, unknown or expired."""
        if key is None or (entry := view.idempotency_entry(team, key)) is None:
            return None
        cutoff_ms = age_cutoff_ms(view.clock_gaps(), self._clock.wall_ms(), IDEMPOTENCY_KEPT_MS)
        return self._sealer.opened_entry(view, team, entry) if entry.created_ms > cutoff_ms else None

    async def run_now(
        self,
        job_id: str,
        *,
        args: Any = None,
        overlap_policy: OverlapPolicy | None = None,
        idempotency_key: str | None = None,
    ) -> Run:
        """Create a manual run that is due now. `args` and `overlap_policy` override the job's."""
        own_args = None if args is None else parse_args(args)
        command = RunNow(
            now_ms=self._clock.wall_ms(),
            job_id=job_id,
            nonce=self._deps.new_id(),
            args=own_args,
            overlap_policy=overlap_policy,
            idempotency_key=idempotency_key,
            body_digest=request_digest("run", job_id=job_id, args=own_args, overlap_policy=overlap_policy),
        )
        reply = await self._proposer.propose(command)
        if reply.code == "backlog":
            raise Overloaded("Too many runs of this team are being replaced at once. Retry shortly.")
        _check_reply(job_id, reply)
        assert isinstance(reply, RunReply) and reply.run_id is not None
        return (await read_after_commit("The run was created", self._history.get(reply.run_id), may_expire=True))[0]

    # --- Changes

    async def update(self, job_id: str, request: JobRequest, *, expected_version: int | None = None) -> JobChanged:
        """Replace the definition of the job with this ID, like `put`."""
        return await self.put(JobPut(job=job_id, request=request, expected_version=expected_version))

    async def put(self, put: JobPut) -> JobChanged:
        """Create or replace a job. A paused job stays paused, and an identical definition changes nothing."""
        result = await self._put(put)
        if result.created:
            stored = await read_after_commit("The job was created", self._read_back(result.job_id))
            return dataclasses.replace(stored, created=True)
        return await read_after_commit("The job was updated", self._changed(result.job_id, result.version))

    async def put_many(self, puts: Sequence[JobPut]) -> Sequence[JobCreated | HoraeError]:
        """Put up to CREATED_JOBS_MAX different jobs, the new ones in one write. Return the result or error of each."""
        plans: dict[int, PutJob | JobCreated | HoraeError] = {}
        try:
            async with self._reads.scan_at(await self._reads.read_index()) as (view, _):
                async for number, put in in_turns(enumerate(puts)):
                    try:
                        plans[number] = self.plan(view, put)
                    except HoraeError as error:
                        plans[number] = error.with_traceback(None)
        except HoraeError as error:
            return [error] * len(puts)
        creates = {n: plan for n, plan in plans.items() if isinstance(plan, PutJob) and not plan.expected_version}
        replies = await self._replies(creates)

        async def finish(number: int) -> JobCreated:
            plan, reply = plans[number], replies.get(number)
            if isinstance(failure := reply or plan, HoraeError):
                raise failure
            if isinstance(plan, JobCreated):
                return await self._put(puts[number]) if plan.is_abandoned else plan
            assert isinstance(plan, PutJob) and not isinstance(reply, HoraeError)
            return await self._put_result(puts[number], plan, reply) or await self._put(puts[number])

        results = await in_slices(lambda number: _or_error(finish(number)), range(len(puts)))
        old = {item.job_id: item.version for item in results if isinstance(item, JobCreated) and not item.created}
        effects = await self._batch_effects(old)
        return [
            r if isinstance(r, HoraeError) else replace(r, **effects.get(r.job_id, _Effects())._asdict())
            for r in results
        ]

    async def _put(self, put: JobPut) -> JobCreated:
        async for _ in self._tries():
            with await self._reads.open() as (view, _):
                plan = self.plan(view, put)
            if isinstance(plan, JobCreated) and not plan.is_abandoned:
                return plan
            require_waiting_client()
            if isinstance(plan, JobCreated):  # The next try finds the run of the stated time.
                now_ms = self._clock.wall_ms()
                await self._proposer.propose(
                    DeleteJob(now_ms=now_ms, job_id=plan.job_id, expected_version=plan.version)
                )
                continue
            reply = None if plan.expected_version else await self._in_group(plan)
            if result := await self._put_result(put, plan, reply):
                return result
        raise _contended()

    def plan(self, view: ReadView, put: JobPut) -> PutJob | JobCreated:
        """Return the command for a put, or its result if nothing has to be written.

        The command is a compare-and-set: a create needs a free name, and a replacement the version that was read.
        """
        request, key, now_ms = put.request, put.idempotency_key, self._clock.wall_ms()
        is_by_name = isinstance(put.job, JobName)
        body = {"job": _as_digested(request)} if put.patch is None else {"patch": put.patch}
        digest = request_digest("put", job_id=None if is_by_name else put.job, **body) if key else b""
        if entry := self._key_entry(view, request.team, key):
            if not entry.is_for(digest):
                expect_ok(JobReply(code="idempotency_conflict"))
            return _repeated(view, entry.job_id)
        stored = find_job(view, put.job) if is_by_name else live_job(view, put.job)
        _check_preconditions(put, stored)
        if stored is None:
            return self._plan_create(view, put, digest, now_ms)
        opened = self._sealer.opened(stored)
        job = self._admit_put(put, stored.job_id, now_ms, opened)
        if self._is_unchanged(job, opened):
            return _unchanged(view, stored)
        if is_by_name and self._has_run_before(view, job, stored):
            return replace(_unchanged(view, stored), is_abandoned=is_waiting(view, stored))
        job = with_timeline(view, replace(job, restored_version=put.restored_version), stored)
        return PutJob(
            now_ms=now_ms,
            job=job,
            expected_version=stored.version,
            idempotency_key=key,
            body_digest=digest,
            unless_started=_is_task_move(put, stored),
        )

    def _is_unchanged(self, job: Job, stored: Job) -> bool:
        return is_same_definition(job, stored)

    def _plan_create(self, view: ReadView, put: JobPut, digest: bytes, now_ms: int) -> PutJob | JobCreated:
        request, job_id = put.request, self._deps.new_id()

        def completed(job: Job) -> JobCreated | None:
            entry = self._key_entry(view, job.team, completion_key(job))
            return None if entry is None else _repeated(view, entry.job_id, has_completed=True)

        try:
            job = self._admit_put(put, job_id, now_ms)
        except Invalid:
            with suppress(Invalid):  # `run_at` may be in the past because the job has run.
                finished = self._admit(replace(request, finished=True), job_id, now_ms)
                if done := completed(with_remembered_time(finished, put, None)):
                    return done
            raise
        if job.team not in self._team_names.accepted and (error := self._team_names.error(view, job.team)):
            raise error
        if job.move_ticks:
            job = with_first_moves(view, job)
        return completed(job) or replace(_create_command(request, job, put.idempotency_key, digest), is_put=True)

    def _admit_put(self, put: JobPut, job_id: str, now_ms: int, stored: Job | None = None) -> Job:
        request, requested_ms = with_current_time(put.request, now_ms, stored)
        job = replace(self._admit(request, job_id, now_ms, stored), requested_ms=requested_ms)
        return with_remembered_time(job, put, stored)

    def _has_run_before(self, view: ReadView, job: Job, stored: Job) -> bool:
        """Return whether a put would move a task back to a time at which its key has already run."""
        is_move = job.target_type == "task" and job.run_at_ms != stored.run_at_ms
        return is_move and self._key_entry(view, job.team, completion_key(job)) is not None

    async def _put_result(self, put: JobPut, command: PutJob, reply: AnyReply | None) -> JobCreated | None:
        """Propose a put's command, unless it has a `reply`. Return None if another write came first."""
        reply = reply or await self._proposer.propose(command)
        if reply.code in (*RETRY_CODES, "unknown_job", "existing") or (
            reply.code == "name_taken" and isinstance(put.job, JobName)
        ):
            return None
        result = replace(put_result(command.job, reply), created=not command.expected_version)
        if not (command.job.exclude_calendars or command.job.moves):
            return result
        stored = await read_after_commit("The job was written", self._read_back(result.job_id))
        return replace(result, next_run_ms=stored.view.next_run_ms, warnings=stored.warnings)

    async def pause(
        self,
        job_id: str,
        *,
        reason: str | None = None,
        until: str | None = None,
        expected_version: int | None = None,
        idempotency_key: str | None = None,
    ) -> JobChanged:
        """Pause a job's schedule and hold its due ticks until the resume. See `pause_end_ms` for `until`."""
        change = Pause(
            job_id=job_id,
            reason=reason,
            until=until,
            expected_version=expected_version,
            idempotency_key=idempotency_key,
        )
        try:
            return await self._change(change, "The job was paused")
        except Invalid:  # `until` may have passed since the request was first sent.
            with await self._reads.open() as (view, _):
                job = live_job(view, job_id)
                entry = self._key_entry(view, job.team, idempotency_key)
            if entry is None or not entry.is_for(change.digest):
                raise
        return await read_after_commit("The job was paused", self._changed(job_id, job.version, ("pause",)))

    async def resume(
        self,
        job_id: str,
        *,
        since: ResumeFrom = "now",
        expected_version: int | None = None,
        idempotency_key: str | None = None,
    ) -> JobChanged:
        """Resume a job from `now`, skipping the ticks of the pause, or from `paused_at`, treating them as missed."""
        change = Resume(job_id=job_id, since=since, expected_version=expected_version, idempotency_key=idempotency_key)
        return await self._change(change, "The job was resumed")

    async def change_many(self, changes: Sequence[StateChange]) -> Sequence[JobCreated | HoraeError]:
        """Pause, resume or delete different jobs independently of each other. Return the result or error of each."""
        results = await self._commit_changes(changes)
        done = [(change, one) for change, one in zip(changes, results, strict=True) if isinstance(one, _Committed)]
        versions = {change.job_id: EVERY_VERSION if type(change) is Delete else one.version for change, one in done}
        effects = await self._batch_effects(versions, ("pause", "resume"))

        def outcome(job_id: str, committed: _Committed) -> JobCreated:
            found = effects[job_id] if committed.is_news else effects[job_id]._replace(dropped_runs=0)
            return JobCreated(
                job_id=job_id, version=committed.version, next_run_ms=None, created=False, **found._asdict()
            )

        return [
            result if isinstance(result, HoraeError) else outcome(change.job_id, result)
            for change, result in zip(changes, results, strict=True)
        ]

    async def release(self, job_id: str) -> JobView:
        """Release a job from quarantine. Idempotent."""
        _new_version(
            job_id, await self._proposer.propose(ReleaseQuarantine(now_ms=self._clock.wall_ms(), job_id=job_id))
        )
        return (await read_after_commit("The job was released", self._read_back(job_id))).view

    async def delete(self, ref: JobRef, *, expected_version: int | None = None) -> JobDeleted:
        """Delete a job. The result is effective if none of its runs can still start."""
        job_id = await self._delete(ref, expected_version)
        effects, _ = await read_after_commit("The job was deleted", self._effects({job_id: EVERY_VERSION}))
        return JobDeleted(job_id, *effects[job_id][:2])

    async def delete_many(self, names: Sequence[JobName]) -> Sequence[JobDeleted | HoraeError]:
        """Delete jobs independently of each other. Return what `delete` would return or raise for each."""
        ids = await in_slices(lambda name: _or_error(self._delete(name, None)), names)
        effects = await self._batch_effects({job_id: EVERY_VERSION for job_id in ids if isinstance(job_id, str)})
        return [JobDeleted(item, *effects[item][:2]) if isinstance(item, str) else item for item in ids]

    async def _delete(self, ref: JobRef, expected_version: int | None) -> str:
        """Delete a job and return its ID. By name, only the version that had the name is deleted."""
        async for _ in self._tries():
            if isinstance(ref, JobName):
                with await self._reads.open() as (view, _):
                    job = live_job(view, ref)
                if expected_version not in (None, job.version):
                    raise PreconditionFailed
                require_waiting_client()
                command = DeleteJob(now_ms=self._clock.wall_ms(), job_id=job.job_id, expected_version=job.version)
            else:
                command = DeleteJob(now_ms=self._clock.wall_ms(), job_id=ref, expected_version=expected_version)
            reply = await self._proposer.propose(command, lane=self._lane_of(command))
            if not isinstance(ref, JobName) or reply.code not in ("version_conflict", "unknown_job"):
                _check_reply(command.job_id, reply)
                return command.job_id
        raise _contended()

    async def _change(self, change: Pause | Resume, done: str) -> JobChanged:
        """Commit a change, and wait until it is effective."""
        [result] = await self._commit_changes([change])
        if isinstance(result, HoraeError):
            raise result
        changed = await read_after_commit(done, self._changed(change.job_id, result.version, ("pause", "resume")))
        return changed if result.is_news else dataclasses.replace(changed, dropped_runs=0)

    async def _commit_changes(self, changes: Sequence[StateChange]) -> Sequence[_Committed | HoraeError]:
        """Read the jobs, and propose a command for each.

        Commands depend on what was read, so the state machine rejects them if the job has changed or fired since. They
        are then rebuilt.
        """
        results: dict[StateChange, _Committed | HoraeError | None] = dict.fromkeys(changes)
        async for _ in self._tries():
            waiting = [change for change, result in results.items() if result is None]
            try:
                with await self._reads.open() as (view, _):
                    prepared = [self._prepare_change(view, change) for change in waiting]
                require_waiting_client()
            except HoraeError as error:
                results |= dict.fromkeys(waiting, error)
                break
            results.update(zip(waiting, await in_slices(self._propose_change, prepared), strict=True))
            if all(results.values()):
                break
        return [results[change] or _contended() for change in changes]

    def _prepare_change(self, view: ReadView, change: StateChange) -> _Prepared | HoraeError:
        try:
            job = live_job(view, change.job_id)
            if type(change) is not Delete:
                _changeable(job)
            return _Prepared(change, change.command(view, job, self._clock.wall_ms()), job.version)
        except HoraeError as error:
            return error

    async def _propose_change(self, prepared: _Prepared | HoraeError) -> _Committed | HoraeError | None:
        """Return the result of a command, or None if it must be rebuilt."""
        if isinstance(prepared, HoraeError):
            return prepared
        change, command, version_before = prepared
        try:
            reply = await self._proposer.propose(command, lane=self._lane_of(command))
            if reply.code == "version_conflict" and change.expected_version is not None:
                raise PreconditionFailed
            if reply.code in RETRY_CODES:
                return None
            if type(change) is Delete:
                _check_reply(change.job_id, reply)
                return _Committed(version_before, is_news=True)
            version = _new_version(change.job_id, reply)
        except HoraeError as error:
            return error
        return _Committed(version, is_news=version != version_before or reply.code == "existing")

    def _lane_of(self, command: Command) -> Lane:
        # Deleting frees disk space, so it must work while client writes are rejected for lack of it.
        return Lane.WORK if type(command) is DeleteJob and self._deps.log.status.rejects_clients else Lane.CLIENT

    async def _tries(self) -> AsyncIterator[object]:
        """Yield TRIES_MAX times, with growing pauses after the second."""
        for number in range(TRIES_MAX):
            if number > 1:
                await asyncio.sleep(self._deps.random() * number * RETRY_PAUSE_S)
            yield number

    async def _changed(self, job_id: str, version: int, kinds: Container[JobChange] = ("edit",)) -> JobChanged:
        effects, index = await self._effects({job_id: version}, kinds)
        return dataclasses.replace(await self._read_back(job_id, index), **effects[job_id]._asdict())

    async def _batch_effects(
        self, versions: Mapping[str, int], kinds: Container[JobChange] = ("edit",)
    ) -> dict[str, _Effects]:
        """Like `_effects`, but count a failed read as unconfirmed, so that a batch still reports its writes."""
        try:
            return (await self._effects(versions, kinds))[0] if versions else {}
        except HoraeError:
            return dict.fromkeys(versions, _Effects(effective=False))

    async def _effects(
        self, versions: Mapping[str, int], kinds: Container[JobChange] = ("edit",)
    ) -> tuple[dict[str, _Effects], int]:
        """Wait until the jobs' versions are effective. Return their effects by job ID, and the read index used.

        A request that changed nothing may be a repeat. It reports the last change again, if that is one of `kinds`.
        """
        pending, index = await self._wait_effective(versions)
        effects = {job_id: _Effects(job_id not in pending) for job_id in versions}
        async with self._reads.scan_at(index) as (view, _):
            async for job_id, version in in_turns(versions.items()):
                is_delete = version == EVERY_VERSION
                job = view.job(job_id) if is_delete else view.job_version(job_id, version)
                if job is not None and (is_delete or (job.change and job.change in kinds)):
                    counts = dropped_runs(view, job if is_delete else replace(job, deleted_ms=None))
                    dropped = sum([count async for count in in_turns(counts)])
                    effects[job_id] = _Effects(job_id not in pending, dropped, had_started(view, job))
        return effects, index

    async def _wait_effective(self, versions: Mapping[str, int]) -> tuple[set[str], int]:
        """Wait until no run from before its job's version in `versions` is claimed but unstarted.

        Return the IDs of the jobs for which that timed out, and the read index used. Such runs are no longer
        dispatched, so only the current claims matter. A claimed run that has just started reports that within a second.
        """
        deadline_s = self._clock.monotonic() + EFFECTIVE_TIMEOUT_S
        pause_s = EFFECTIVE_POLL_S
        index = await self._reads.read_index()
        claims = await self._old_claims(versions, index)
        while (claims := self._still_unstarted(claims, index)) and self._clock.monotonic() <= deadline_s:
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * EFFECTIVE_POLL_GROWTH, EFFECTIVE_POLL_MAX_S)
        return set(map(job_id_of, claims)), index

    async def _old_claims(self, versions: Mapping[str, int], index: int) -> dict[str, int]:
        """Return the fencing token of each unstarted claim from before its job's version, by run ID."""
        claims = {}
        async with self._reads.scan_at(index) as (view, _):
            for number, run_id in enumerate(view.claims_of_jobs(versions), start=1):
                run = None if run_id is None else view.run(run_id)
                if run is not None and _is_unstarted(run) and _is_affected(run, versions[run.job_id]):
                    claims[run.run_id] = run.token
                if number % SLICE_MAX == 0:
                    await asyncio.sleep(0)
        return claims

    def _still_unstarted(self, claims: dict[str, int], index: int) -> dict[str, int]:
        """Return the claims that still have not started. A run claimed again has a new token and is left out."""
        with self._reads.open_at(index) as (view, _):
            runs = [view.run(run_id) for run_id in claims]
        return {run.run_id: run.token for run in runs if run and _is_unstarted(run) and run.token == claims[run.run_id]}


def _create_command(request: JobRequest, job: Job, idempotency_key: str | None, digest: bytes) -> PutJob:
    """Return the command that creates an admitted job, with the work that it has done elsewhere."""
    return PutJob(
        now_ms=job.created_ms,
        job=job,
        idempotency_key=idempotency_key,
        body_digest=digest,
        runs_used=request.runs_used,
        previous_success_ms=position_ms(request),
    )


def digest_of(request: JobRequest) -> bytes:
    """Return a fingerprint of a request that does not depend on JSON formatting, key order or defaulted fields."""
    return request_digest("create", job=replace(_as_digested(request), idempotency_key=None))


def _as_digested(request: JobRequest) -> JobRequest:
    """Leave out the short timeout and the short grace, as the digests that 0.6.0 and 0.7.0 stored do."""
    if request.misfire_grace_s == GRACE_DEFAULT_MIN_S:
        request = replace(request, misfire_grace_s=None)
    return replace(request, timeout_s=None) if request.timeout_s == SHORT_TIMEOUT_S else request


def job_view(view: ReadView, job: Job) -> JobView:
    """Return a live or deleted job with its status."""
    is_finished = False
    try:
        tick_ms = next_tick_to_run(view, job)
        if _is_stopped_by_max_runs(view, job, tick_ms):
            tick_ms = None
            is_finished = True
        else:
            is_finished = tick_ms is None and view.first_unrecorded_ms(job.job_id) is None
        next_ms = None if tick_ms is None else planned_due_ms(view, job, tick_ms)
    except Exception as error:  # One broken job must not fail every list that contains it.
        contain("schedule", f"job {job.job_id}", error)
        next_ms = tick_ms = None
    stats, health = view.job_stats(job.job_id), view.job_health(job)
    cause = view.last_error(job.job_id, health, stats)
    return JobView(
        job=job,
        next_run_ms=next_ms,
        next_tick_ms=tick_ms,
        stats=stats,
        health=health,
        last_error=with_waiting_cause(view, cause),
        missed=None if cause is None or cause.missed is None else report_missed(view, job, cause.missed),
        notification_failures=failures_of(view, job),
        runs_used=view.runs_used(job),
        finished=is_finished,
        previous_success_ms=view.previous_success_ms(job),
    )


def _is_stopped_by_max_runs(view: ReadView, job: Job, tick_ms: int | None) -> bool:
    """Return whether Fire will stop before the job's next tick. An edit gives even such a job a cursor."""
    if job.max_runs is None or not view.tick_index().is_used_up(job):
        return False
    cursor_ms = view.first_unrecorded_ms(job.job_id)
    return cursor_ms is not None and (tick_ms is None or tick_ms >= cursor_ms)


def _versions(view: ReadView, job_id: str) -> Sequence[Job]:
    if (history := view.job_history(job_id)) is None:
        raise NotFound.of("job", job_id)
    return history.versions


def _is_unstarted(run: Run) -> bool:
    return run.state is RunState.CLAIMED and run.session != DISCONNECTED


def _is_affected(run: Run, version: int) -> bool:
    return version == EVERY_VERSION or run.job_version < version


def _check_preconditions(put: JobPut, stored: Job | None) -> None:
    if stored is None:
        if put.must_exist or put.expected_version:
            raise PreconditionFailed(f"There is no job {put.job}. Omit If-Match to create it.")
    elif put.expected_version == 0:
        raise PreconditionFailed(f"The job {put.job} already exists. Omit the condition to replace it.")
    elif put.expected_version not in (None, stored.version) or put.expected_id not in (None, stored.job_id):
        raise PreconditionFailed


def _is_task_move(put: JobPut, stored: Job) -> bool:
    """Return whether a patch changes only a task's time. Other jobs are claimed early, and may set their next time."""
    return stored.target_type == "task" and put.patch is not None and put.patch.keys() <= {"run_at", "run_in"}


def _changeable(job: Job) -> Job:
    if job.quarantine is not None:
        raise Quarantined
    return job


def _unchanged(view: ReadView, job: Job) -> JobCreated:
    next_ms = job_view(view, job).next_run_ms
    return JobCreated(job_id=job.job_id, version=job.version, next_run_ms=next_ms, created=False)


def _repeated(view: ReadView, job_id: str, *, has_completed: bool = False) -> JobCreated:
    """Return the result of a repeated write. Raise AlreadyDeleted if the job is gone without having done its work."""
    job = view.job(job_id)
    if job is None and has_completed:
        raise AlreadyDeleted("A job of this name has already run at this time and was deleted. Use another run_at.")
    if job is None or not (job.deleted_ms is None or has_completed or job.is_completed):
        raise AlreadyDeleted
    return _unchanged(view, job)


def require_waiting_client() -> None:
    """Raise Unavailable if the client has left. Call it between the read and the compare-and-set of a change.

    The client may have repeated the request on another node and made further changes, which this one would undo.
    """
    if HAS_CLIENT_LEFT.get()():
        raise Unavailable("Nothing was changed, because the client closed the connection.")


def _contended() -> Unavailable:
    return Unavailable("The job was modified concurrently; no change was applied. Retry the request.")


async def _or_error[T](work: Awaitable[T]) -> T | HoraeError:
    try:
        return await work
    except HoraeError as error:
        return error


def _check_reply(job_id: str, reply: AnyReply) -> None:
    """Raise the error for a rejected job command. The code "existing" means a repeated request and is no error."""
    if reply.code == "unknown_job":
        raise NotFound.of("job", job_id)
    if reply.code == "name_taken":
        raise Conflict.of_field("name", "another job of the team has this name")
    if reply.code == "runs_active":
        message = "all_nodes cannot change while a run is active, as the next could overlap it; pause the job and wait"
        raise Conflict.of_field("all_nodes", message)
    if reply.code == "already_started":
        raise Conflict.of_field("run_at", "the task has already started; to run it again, schedule it or use PUT")
    if reply.code == "unknown_group":
        message = f"the job's team has no group {reply.detail}; create it with `horae group set` or `kind: Group`"
        raise Invalid(errors=[FieldError(path="group", message=message)])
    if reply.code == "unknown_calendar":
        message = f"there is no calendar {reply.detail}; create it with `horae calendar set` or `kind: Calendar`"
        raise Invalid(errors=[FieldError(path="exclude_calendars", message=message)])
    if reply.code != "existing":
        expect_ok(reply)


def _new_version(job_id: str, reply: AnyReply) -> int:
    _check_reply(job_id, reply)
    assert isinstance(reply, JobReply)
    if reply.version is None:
        raise NotFound.of("job", job_id)
    return reply.version


def put_result(job: Job, reply: AnyReply) -> JobCreated:
    """Return the result of a PutJob, or raise the error for its rejection."""
    if reply.code == "name_taken":
        raise Conflict.of_field("name", f"another job of team {job.team} has this name")
    if reply.code == "jobs_limit":
        message = f"team {job.team} has reached its job limit (max_jobs). Delete a job or raise the limit"
        raise Conflict.of_field("team", message)
    if reply.code != "ok":
        _check_reply(job.name, reply)
    assert isinstance(reply, JobReply) and reply.job_id is not None
    return JobCreated(
        job_id=reply.job_id,
        version=reply.version or 1,
        next_run_ms=None if reply.next_ms is None else due_ms_of(job, reply.next_ms),
        created=reply.code == "ok",
    )
