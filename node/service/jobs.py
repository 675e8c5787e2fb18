"""The job service.

A change to a job is *effective* once no node holds an unstarted claim that an earlier version created. Update, pause,
resume and delete wait for that before they return.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Unpack

from msgspec.structs import replace

from node.base.isolation import contain
from node.cron.schedule import ScheduleSpec
from node.interface.errors import (
    Conflict,
    FieldError,
    HoraeError,
    Invalid,
    NotFound,
    Overloaded,
    PreconditionFailed,
    Quarantined,
    TooLarge,
    Unavailable,
)
from node.interface.jobs import (
    ANY_JOB,
    JobChanged,
    JobCreated,
    JobFilter,
    JobPage,
    JobSort,
    JobValidated,
    JobView,
    NewJob,
    Preview,
    ResumeFrom,
    Upcoming,
)
from node.interface.paging import Consistency, Page, PageOptions, Read
from node.interface.responses import LabelListResponse
from node.policy import previews
from node.policy.misfire import next_allowed
from node.policy.pending_reasons import with_waiting_cause
from node.policy.plans import excluded_days_of, make_plan, spec_of
from node.policy.resume_point import resume_point, skipped_range
from node.policy.validation import Before, admit, has_same_ticks, local_times_of, parse_args, with_no_retry_default
from node.service.core.base import BaseService, Dependencies
from node.service.core.create_groups import CreateGroups
from node.service.core.idempotency import request_digest
from node.service.core.paging import encode_cursor, in_turns
from node.service.core.proposer import expect_ok, read_after_commit
from node.service.core.reads import live_job, stored_job
from node.service.notifications import failures_of, with_destinations
from node.service.search.history import RunHistory
from node.service.search.job_listing import find_jobs, labels_in_use, listing_of
from node.service.search.upcoming import UPCOMING, key_of, place_of, upcoming
from raftlog.base.interface import Lane
from statemachine.model.job_spec import JobRequest, OverlapPolicy
from statemachine.model.limits import IDEMPOTENCY_KEPT_MS, INT_MAX
from statemachine.model.records import (
    DISCONNECTED,
    PAUSE_FIELDS,
    CompletedJob,
    Job,
    Run,
    RunState,
    SkipReason,
)
from statemachine.model.timekeeping import age_cutoff_ms
from statemachine.protocol.commands import (
    AnyReply,
    Command,
    CreateJobs,
    CreateJobsReply,
    DeleteJob,
    FireSkip,
    JobReply,
    PauseJob,
    PutJob,
    ReleaseQuarantine,
    ResumeJob,
    RunNow,
    RunReply,
)
from statemachine.queries.read_view import ReadView

EFFECTIVE_TIMEOUT_S = 12.0
"""Time to wait for a change to become effective. An unresponsive node's session expires sooner."""
EFFECTIVE_POLL_S = 0.02
EFFECTIVE_POLL_GROWTH = 1.5
EFFECTIVE_POLL_MAX_S = 0.25
"""Polling backs off, so that many concurrent changes do not add to the load."""
SLICE_MAX = 2_000
"""Claims scanned before yielding to the event loop."""
EVERY_VERSION = INT_MAX
TRIES_MAX = 5
"""Attempts to apply a change to a job that is being modified or fired concurrently."""
RETRY_CODES = ("version_conflict", "not_due")
_SERVER_FIELDS = ("version", "created_ms", "updated_ms", "first_due_ms", "ticks_after_ms", "local_times", *PAUSE_FIELDS)
"""Job fields that a request cannot set."""


class Jobs(BaseService):
    """Job definitions and their schedules."""

    def __init__(self, deps: Dependencies, *, history: RunHistory) -> None:
        super().__init__(deps)
        self._history = history
        self._create_groups = CreateGroups(self._propose_together)
        self._cluster_version = 0

    # --- Reads

    async def get(self, job_id: str, *, consistency: Consistency = "linearizable") -> tuple[JobView, Read]:
        """Return a job. Raise NotFound if it does not exist or was deleted."""
        with await self._reads.open(consistency) as (view, read):
            return _job_view(view, live_job(view, job_id)), read

    async def list(
        self, *, where: JobFilter = ANY_JOB, sort: JobSort | None = None, **page: Unpack[PageOptions]
    ) -> JobPage:
        """List jobs, by default in creation order. A short or empty page can still have a next cursor.

        `next_run_at` sorts by the next unfired tick, which can be a few seconds after a run that was created ahead.
        """
        index, after, limit = await self._reads.start_page(listing_of(sort), page)
        async with self._reads.scan_at(index) as (view, read):
            found = await find_jobs(view, where, sort, after, limit)
            items = [_job_view(view, job) async for job in in_turns(found.jobs)]
        cursor = encode_cursor(listing_of(sort), found.place)
        return JobPage(items=items, next_cursor=cursor, read=read, scanned=found.scanned)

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
        from_ms: int | None = None,
        count: int = 10,
        job_id: str | None = None,
    ) -> Preview:
        """Describe a schedule and its next ticks. With `job_id`, apply that job's H values, jitter and calendars."""
        spec = ScheduleSpec(expressions=tuple(schedule), tz=tz)
        from_ms = self._clock.wall_ms() if from_ms is None else from_ms
        if job_id is None:
            return previews.preview(spec, from_ms=from_ms, count=count)
        with await self._reads.open() as (view, _):
            job = live_job(view, job_id)
            excluded = excluded_days_of(view, job)
        own = spec_of(job)
        spec = replace(spec, dst_gap=own.dst_gap, dst_fold=own.dst_fold) if schedule else own
        return previews.preview(spec, from_ms=from_ms, count=count, job=job, excluded=excluded)

    async def _read_back(self, job_id: str, index: int | None = None) -> JobView:
        """Return a job after a write, even if it is now deleted. `index`, if given, is a read index taken later."""
        with self._reads.open_at(await self._reads.read_index() if index is None else index) as (view, _):
            return _job_view(view, stored_job(view, job_id))

    # --- New jobs and manual runs

    async def create(self, request: JobRequest, *, idempotency_key: str | None = None) -> JobCreated:
        """Create a job. Repeating the request with the same key returns the first job."""
        new = self.prepare(request, idempotency_key=idempotency_key)
        reply = await self._create_groups.add(new.command) if isinstance(new.command, PutJob) else None
        return await self._create(new, reply)

    def prepare(self, request: JobRequest, *, idempotency_key: str | None = None) -> NewJob:
        """Validate a request for `create_many`, and choose its job ID and first tick."""
        key, job_id, now_ms = idempotency_key or request.idempotency_key, self._deps.new_id(), self._clock.wall_ms()
        digest = digest_of(request) if key else b""
        command: PutJob | Invalid
        try:
            job = self._admit(request, job_id, now_ms)
            command = PutJob(
                now_ms=now_ms, job=job, idempotency_key=key, body_digest=digest, runs_used=request.runs_used
            )
        except Invalid as error:
            command = error.with_traceback(None)  # The frames would keep the request in memory.
        return NewJob(team=request.team, command=command, idempotency_key=key, digest=digest)

    async def validate(self, request: JobRequest, *, job_id: str | None = None) -> JobValidated:
        """Raise the error that creating a job, or replacing the job `job_id`, would raise. Change nothing."""
        now_ms = self._clock.wall_ms()
        if job_id is not None:
            before = await self._before(job_id, None)
            job = self._admit(request, job_id, now_ms, before)
            with await self._reads.open() as (view, _):
                self._proposer.check_version(PutJob(now_ms=now_ms, job=job), view.cluster_version())
                _check_reply(job_id, view.predict_reply(job, before.job))
                return JobValidated(runs_used=view.runs_used(before.job))
        with await self._reads.open() as (view, _):
            # Admitting the request first also checks the names, which the lookup uses as a key.
            job = self._admit(replace(request, finished=True), self._deps.new_id(), now_ms)
            completed = view.completed_job(job.team, job.name)
            used = max(request.runs_used, completed.runs_used if completed and job.max_runs and job.expressions else 0)
            if completed is not None and _is_complete(job, completed):
                return JobValidated(completed_ms=completed.at_ms, runs_used=used)
            job = self._admit(request, job.job_id, now_ms)
            self._proposer.check_version(PutJob(now_ms=now_ms, job=job, runs_used=used), view.cluster_version())
            reply, team = view.predict_reply(job, None), view.team(job.team)
            left = None if team is None or team.max_jobs is None else team.max_jobs - view.team_use(job.team).jobs
            _created(
                job, JobReply(code="jobs_limit") if reply.code == "ok" and left is not None and left < 1 else reply
            )
            return JobValidated(runs_used=used, jobs_left=left)

    def _admit(self, request: JobRequest, job_id: str, now_ms: int, before: Before | None = None) -> Job:
        job = admit(request, job_id=job_id, now_ms=now_ms, allow_link_local=self._deps.allow_link_local, before=before)
        if job.notify is not None:
            stored = None if before is None else before.job.notify
            job = replace(job, notify=with_destinations(self._deps, job.notify, stored))
        if self._cluster_version < 5:  # It never falls.
            with self._reads.open_at(0) as (view, _):
                self._cluster_version = view.cluster_version()
        if 0 < self._cluster_version < 5:  # A cluster without a version is new.
            return job
        replaced = None if before is None else before.job
        if local_times := local_times_of(request, job, replaced):
            job = replace(job, local_times=local_times)
        return with_no_retry_default(job, replaced)

    async def create_many(self, jobs: Sequence[NewJob]) -> Sequence[JobCreated | HoraeError]:
        """Create up to CREATED_JOBS_MAX jobs in one write. Return what `create` would return or raise for each."""
        creates = {number: new.command for number, new in enumerate(jobs) if isinstance(new.command, PutJob)}
        replies: dict[int, AnyReply | HoraeError]
        try:
            replies = dict(zip(creates, await self._propose_together(tuple(creates.values())), strict=False))
        except HoraeError as error:
            replies = dict.fromkeys(creates, error)
        outcomes: dict[int, JobCreated | HoraeError] = {
            number: _created(creates[number].job, reply)
            for number, reply in replies.items()
            if isinstance(reply, JobReply) and reply.code == "ok" and not creates[number].job.exclude_calendars
        }
        if others := [number for number in range(len(jobs)) if number not in outcomes]:  # These may have to wait.
            found = await asyncio.gather(*(self._outcome(jobs[number], replies.get(number)) for number in others))
            outcomes.update(zip(others, found, strict=True))
        return [outcomes[number] for number in range(len(jobs))]

    async def _propose_together(self, creates: tuple[PutJob, ...]) -> Sequence[AnyReply]:
        """Return a reply for each create, or none if they were not applied and have to be proposed one by one."""
        if len(creates) < 2:
            return [await self._proposer.propose(create) for create in creates]
        try:
            reply = await self._proposer.propose(CreateJobs(now_ms=creates[-1].now_ms, creates=creates))
        except HoraeError as error:
            if error.definite and error.status in (TooLarge.status, HoraeError.status):
                return ()  # One job may be the cause, and it must not fail the others.
            raise
        expect_ok(reply)
        assert isinstance(reply, CreateJobsReply)
        return reply.replies

    async def _outcome(self, new: NewJob, reply: AnyReply | HoraeError | None) -> JobCreated | HoraeError:
        try:
            return reply if isinstance(reply, HoraeError) else await self._create(new, reply)
        except HoraeError as error:
            return error

    async def _create(self, new: NewJob, reply: AnyReply | None = None) -> JobCreated:
        """Return the result of a create. Propose it first, unless it already has a `reply`."""
        command, key = new.command, new.idempotency_key
        if isinstance(command, Invalid):
            # A retry can arrive after its run_at has passed. It must still get the original result.
            earlier = None if key is None else await self._created_earlier(new.team, key, new.digest)
            if earlier is None:
                raise command
            return earlier
        created = _created(command.job, reply or await self._proposer.propose(command))
        if not command.job.exclude_calendars:
            return created
        # The tick in the reply may fall on an excluded day.
        view = await read_after_commit("The job was created", self._read_back(created.job_id))
        return replace(created, next_run_ms=view.next_run_ms)

    async def _created_earlier(self, team: str, key: str, digest: bytes) -> JobCreated | None:
        with await self._reads.open() as (view, _):
            entry = view.idempotency_entry(team, key)
            if (
                entry is None
                or entry.digest != digest
                or entry.created_ms <= age_cutoff_ms(view.clock_gaps(), self._clock.wall_ms(), IDEMPOTENCY_KEPT_MS)
            ):
                return None
            job = view.job(entry.job_id)
            next_run_ms = view.next_run_ms(entry.job_id)
        version = 1 if job is None else job.version
        return JobCreated(job_id=entry.job_id, version=version, next_run_ms=next_run_ms, created=False)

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
        """Replace a job's definition. A paused job stays paused, and an identical definition changes nothing."""

        def command(before: Before) -> PutJob | None:
            if expected_version not in (None, before.job.version):
                raise PreconditionFailed
            now_ms = self._clock.wall_ms()
            job = self._admit(request, job_id, now_ms, before)
            if _is_same_definition(job, before.job):
                return None
            skip = _superseded_ticks(job, before, now_ms)
            return PutJob(now_ms=now_ms, job=job, expected_version=before.job.version, skip=skip)

        return await self._change(job_id, expected_version, command, "The job was updated")

    async def pause(
        self,
        job_id: str,
        *,
        reason: str | None = None,
        expected_version: int | None = None,
        idempotency_key: str | None = None,
    ) -> JobChanged:
        """Pause a job's schedule and skip its runs that have not been attempted. Idempotent."""

        def command(before: Before) -> PauseJob:
            return PauseJob(
                now_ms=self._clock.wall_ms(),
                job_id=job_id,
                reason=reason,
                expected_version=expected_version,
                idempotency_key=idempotency_key,
                body_digest=request_digest("pause", job_id=job_id, reason=reason or None),
            )

        return await self._change(job_id, expected_version, command, "The job was paused")

    async def resume(
        self,
        job_id: str,
        *,
        since: ResumeFrom = "now",
        expected_version: int | None = None,
        idempotency_key: str | None = None,
    ) -> JobChanged:
        """Resume a job from `now`, skipping ticks missed while paused, or `paused_at`, treating them as misfires."""

        def command(before: Before) -> ResumeJob:
            now_ms = self._clock.wall_ms()
            first_due_ms, skip = resume_point(before, since, now_ms)
            return ResumeJob(
                now_ms=now_ms,
                job_id=job_id,
                expected_version=before.job.version if expected_version is None else expected_version,
                first_due_ms=first_due_ms,
                skip=skip,
                idempotency_key=idempotency_key,
                body_digest=request_digest("resume", job_id=job_id, since=None if since == "now" else since),
            )

        return await self._change(job_id, expected_version, command, "The job was resumed")

    async def release(self, job_id: str) -> JobView:
        """Release a job from quarantine. Idempotent."""
        _new_version(
            job_id, await self._proposer.propose(ReleaseQuarantine(now_ms=self._clock.wall_ms(), job_id=job_id))
        )
        return await read_after_commit("The job was released", self._read_back(job_id))

    async def delete(self, job_id: str, *, expected_version: int | None = None) -> bool:
        """Delete a job. Return True if none of its runs can still start, or False if that is not confirmed yet."""
        command = DeleteJob(now_ms=self._clock.wall_ms(), job_id=job_id, expected_version=expected_version)
        # Deleting frees disk space, so it must work while client writes are rejected for lack of it.
        lane = Lane.WORK if self._deps.log.status.rejects_clients else Lane.CLIENT
        _check_reply(job_id, await self._proposer.propose(command, lane=lane))
        return (await read_after_commit("The job was deleted", self._wait_effective(job_id, EVERY_VERSION)))[0]

    async def _change(
        self, job_id: str, expected_version: int | None, build: Callable[[Before], Command | None], done: str
    ) -> JobChanged:
        """Read the job, propose the command that `build` returns (None for no change), and wait until it is effective.

        Commands depend on what was read, so the state machine rejects them if the job has changed or fired since. They
        are then rebuilt.
        """
        rejected_ms: int | None = None
        for _ in range(TRIES_MAX):
            before = await self._before(job_id, rejected_ms)
            command = build(before)
            if command is None:
                return await read_after_commit(done, self._changed(job_id, before.job.version))
            reply = await self._proposer.propose(command)
            if reply.code == "version_conflict" and expected_version is not None:
                raise PreconditionFailed
            if reply.code not in RETRY_CODES:
                return await read_after_commit(done, self._changed(job_id, _new_version(job_id, reply)))
            rejected_ms = _first_due_ms(command)
        raise Unavailable("The job was modified concurrently; no change was applied. Retry the request.")

    async def _before(self, job_id: str, rejected_ms: int | None) -> Before:
        """Read the job's state before a change. On a retry, `rejected_ms` is the first tick of the rejected command."""
        with await self._reads.open() as (view, _):
            job = live_job(view, job_id)
            if job.quarantine is not None:
                raise Quarantined
            first_ms = view.first_unrecorded_ms(job_id)
            return Before(
                job=job,
                unrecorded_ms=first_ms,
                recorded_ms=frozenset() if first_ms is None else view.recorded_ticks(job_id, first_ms),
                settled_ms=None if rejected_ms is None else view.skipped_until_ms(job_id, rejected_ms),
            )

    async def _changed(self, job_id: str, version: int) -> JobChanged:
        effective, index = await self._wait_effective(job_id, version)
        return JobChanged(view=await self._read_back(job_id, index), effective=effective)

    async def _wait_effective(self, job_id: str, version: int) -> tuple[bool, int]:
        """Wait until no run from before `version` is claimed but unstarted. Return (success, the read index used).

        Such runs are no longer dispatched, so only the current claims matter. A claimed run that has just started
        reports that within a second.
        """
        deadline_s = self._clock.monotonic() + EFFECTIVE_TIMEOUT_S
        pause_s = EFFECTIVE_POLL_S
        index = await self._reads.read_index()
        claims = await self._old_claims(job_id, version, index)
        while claims := self._still_unstarted(claims, index):
            if self._clock.monotonic() > deadline_s:
                return False, index
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * EFFECTIVE_POLL_GROWTH, EFFECTIVE_POLL_MAX_S)
        return True, index

    async def _old_claims(self, job_id: str, version: int, index: int) -> dict[str, int]:
        """Return the fencing token of each unstarted claim from before `version`, by run ID."""
        claims = {}
        async with self._reads.scan_at(index) as (view, _):
            for number, run_id in enumerate(view.claims_of_job(job_id), start=1):
                run = None if run_id is None else view.run(run_id)
                if run is not None and _is_unstarted(run) and _is_affected(run, version):
                    claims[run.run_id] = run.token
                if number % SLICE_MAX == 0:
                    await asyncio.sleep(0)
        return claims

    def _still_unstarted(self, claims: dict[str, int], index: int) -> dict[str, int]:
        """Return the claims that still have not started. A run claimed again has a new token and is left out."""
        with self._reads.open_at(index) as (view, _):
            runs = [view.run(run_id) for run_id in claims]
        return {run.run_id: run.token for run in runs if run and _is_unstarted(run) and run.token == claims[run.run_id]}


def digest_of(request: JobRequest) -> bytes:
    """Return a fingerprint of a request that does not depend on JSON formatting, key order or defaulted fields."""
    return request_digest("create", job=replace(request, idempotency_key=None))


def _is_complete(job: Job, completed: CompletedJob) -> bool:
    """Return whether a new job has no work besides what a deleted job of its name has done."""
    if job.run_at_ms is not None:
        return job.run_at_ms == completed.run_at_ms
    return job.first_due_ms is None or (job.max_runs is not None and completed.runs_used >= job.max_runs)


def _job_view(view: ReadView, job: Job) -> JobView:
    is_finished = False
    try:
        next_ms = None if job.deleted_ms is not None else view.upcoming_ms(job)
        is_finished = next_ms is None and view.first_unrecorded_ms(job.job_id) is None
        if next_ms is not None and job.exclude_calendars:
            next_ms = next_allowed(make_plan(job).ticks, excluded_days_of(view, job), next_ms - 1)
    except Exception as error:  # One broken job must not fail every list that contains it.
        contain("schedule", f"job {job.job_id}", error)
        next_ms = None
    stats, health = view.job_stats(job.job_id), view.job_health(job)
    return JobView(
        job=job,
        next_run_ms=next_ms,
        stats=stats,
        health=health,
        last_error=with_waiting_cause(view, view.last_error(job.job_id, health, stats)),
        notification_failures=failures_of(view, job),
        runs_used=view.runs_used(job),
        finished=is_finished,
    )


def _is_unstarted(run: Run) -> bool:
    return run.state is RunState.CLAIMED and run.session != DISCONNECTED


def _is_affected(run: Run, version: int) -> bool:
    """Return whether a change affects a run. Retries keep their original version, unless the job is deleted."""
    return version == EVERY_VERSION or (run.job_version < version and not run.retries)


def _first_due_ms(command: Command) -> int | None:
    if isinstance(command, PutJob):
        return command.job.first_due_ms
    return command.first_due_ms if isinstance(command, ResumeJob) else None


def _superseded_ticks(job: Job, before: Before, now_ms: int) -> FireSkip | None:
    """Return the old schedule's past ticks that have no run, if the schedule changes."""
    first_ms = before.unrecorded_ms
    if first_ms is None or has_same_ticks(spec_of(job), before.job):
        return None
    plan = make_plan(before.job)
    paused_ms = before.job.paused_ms
    until_ms = (now_ms if paused_ms is None else paused_ms) - plan.jitter_ms
    # A one-off job can be due at one of these ticks, and then gets its own record.
    recorded_ms = before.recorded_ms if job.run_at_ms is None else before.recorded_ms | {job.run_at_ms}
    return skipped_range(plan.ticks, first_ms, until_ms, SkipReason.SUPERSEDED, recorded_ms)


def _is_same_definition(job: Job, before: Job) -> bool:
    return replace(job, **{name: getattr(before, name) for name in _SERVER_FIELDS}) == before


def _check_reply(job_id: str, reply: AnyReply) -> None:
    """Raise the error for a rejected job command. The code "existing" means a repeated request and is no error."""
    if reply.code == "unknown_job":
        raise NotFound.of("job", job_id)
    if reply.code == "name_taken":
        raise Conflict.of_field("name", "another job of the team has this name")
    if reply.code == "runs_active":
        message = "all_nodes cannot change while a run is active, as the next could overlap it; pause the job and wait"
        raise Conflict.of_field("all_nodes", message)
    if reply.code == "unknown_calendar":
        message = f"there is no calendar {reply.detail}; create it with PUT /v1/calendars/{reply.detail}"
        raise Invalid(errors=[FieldError(path="exclude_calendars", message=message)])
    if reply.code != "existing":
        expect_ok(reply)


def _new_version(job_id: str, reply: AnyReply) -> int:
    _check_reply(job_id, reply)
    assert isinstance(reply, JobReply)
    if reply.version is None:
        raise NotFound.of("job", job_id)
    return reply.version


def _created(job: Job, reply: AnyReply) -> JobCreated:
    if reply.code == "name_taken":
        raise Conflict.of_field("name", f"another job of team {job.team} has this name")
    if reply.code == "jobs_limit":
        message = f"team {job.team} has reached its job limit (max_jobs). Delete a job or raise the limit"
        raise Conflict.of_field("team", message)
    if reply.code != "ok":
        _check_reply(job.name, reply)
    assert isinstance(reply, JobReply) and reply.job_id is not None
    return JobCreated(
        job_id=reply.job_id, version=reply.version or 1, next_run_ms=reply.next_ms, created=reply.code == "ok"
    )
