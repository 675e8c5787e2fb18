"""Creates of one job or of many."""

import asyncio
from collections.abc import Awaitable, Mapping, Sequence

from msgspec.structs import replace

from node.interface.errors import (
    DiskFull,
    HoraeError,
    Invalid,
    Overloaded,
    Unauthorized,
    Unavailable,
)
from node.interface.jobs import (
    JobCreated,
    NewJob,
)
from node.interface.placeholders import with_stored_credentials
from node.interface.timeouts import SHORT_TIMEOUT_S
from node.policy.default_grace import with_short_default_grace
from node.policy.move_edits import with_first_moves
from node.policy.timeline import second_due_ms
from node.policy.validation import (
    Admitted,
    admit,
    local_times_of,
    position_ms,
    with_no_retry_default,
)
from node.service.core.base import Dependencies
from node.service.core.create_groups import CreateGroups
from node.service.core.idempotency import request_digest
from node.service.core.paging import in_turns
from node.service.core.proposer import expect_ok, in_slices, read_after_commit
from node.service.jobs.views import repeated
from node.service.jobs.writes import (
    JobWriter,
    or_error,
    put_result,
)
from node.service.notifications import check_destinations
from node.service.teams import TeamNames
from statemachine.model.job_spec import GRACE_DEFAULT_MIN_S, JobRequest
from statemachine.model.records import (
    Job,
)
from statemachine.protocol.commands import (
    AnyReply,
    CreateJobs,
    CreateJobsReply,
    JobReply,
    PutJob,
)

SHARED_ERRORS = (Unauthorized, Overloaded, Unavailable, DiskFull)
"""Errors of a group of creates that none of its jobs can have caused."""


class JobCreates(JobWriter):
    """The part of the job service that admits and creates jobs."""

    def __init__(self, deps: Dependencies) -> None:
        super().__init__(deps)
        self._create_groups = CreateGroups(self._propose_together)
        self._team_names = TeamNames(deps.reads)
        self._cluster_version = 0
        self._last_new: Admitted | None = None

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
            command = self._with_second_tick(create_command(request, job, key, digest))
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
        if replaced is not None:
            return self._admit_definition(request, job_id, now_ms, replaced)
        if self._last_new is not None and self._last_new.is_like(request, now_ms):
            return self._last_new.job_for(request, job_id)
        self._last_new = Admitted(request, self._admit_definition(request, job_id, now_ms, None))
        return self._last_new.job

    def _admit_definition(self, request: JobRequest, job_id: str, now_ms: int, replaced: Job | None) -> Job:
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

    def _with_second_tick(self, command: PutJob) -> PutJob:
        """Return the command for an admitted job with the tick from which the state machine chooses its shelf."""
        return replace(command, second_due_ms=second_due_ms(command.job)) if self._cluster_version >= 8 else command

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
        return reply if isinstance(reply, HoraeError) else await or_error(self._create(new, reply))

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
                return repeated(state, created.job_id)
        if not (command.job.exclude_calendars or command.job.moves):
            return created
        # The tick in the reply may fall on an excluded day.
        stored = await read_after_commit("The job was created", self._read_back(created.job_id))
        return replace(created, next_run_ms=stored.view.next_run_ms, warnings=stored.warnings)

    async def _created_earlier(self, team: str, key: str, digest: bytes) -> JobCreated | None:
        with await self._reads.open() as (view, _):
            entry = self._key_entry(view, team, key)
            return None if entry is None or not entry.is_for(digest) else repeated(view, entry.job_id)


def create_command(request: JobRequest, job: Job, idempotency_key: str | None, digest: bytes) -> PutJob:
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
    return request_digest("create", job=replace(as_digested(request), idempotency_key=None))


def as_digested(request: JobRequest) -> JobRequest:
    """Leave out the short timeout and the short grace, as the digests that 0.6.0 and 0.7.0 stored do."""
    if request.misfire_grace_s == GRACE_DEFAULT_MIN_S:
        request = replace(request, misfire_grace_s=None)
    return replace(request, timeout_s=None) if request.timeout_s == SHORT_TIMEOUT_S else request
