"""Puts, which create a job or replace its definition."""

import dataclasses
from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from node.interface.errors import (
    HoraeError,
    Invalid,
    PreconditionFailed,
)
from node.interface.jobs import (
    JobChanged,
    JobCreated,
    JobName,
    JobPut,
    JobView,
)
from node.policy.edits import with_timeline
from node.policy.keys import is_waiting, with_current_time, with_remembered_time
from node.policy.move_edits import with_first_moves
from node.service.core.idempotency import request_digest
from node.service.core.paging import in_turns
from node.service.core.proposer import expect_ok, in_slices, read_after_commit
from node.service.core.reads import find_job, live_job
from node.service.jobs.creates import JobCreates, as_digested, create_command
from node.service.jobs.effects import Effects, EffectWaiter
from node.service.jobs.views import repeated, unchanged
from node.service.jobs.writes import RETRY_CODES, contended, or_error, put_result, require_waiting_client
from statemachine.jobs.completed import completion_key
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import (
    Job,
    is_same_definition,
)
from statemachine.protocol.commands import (
    AnyReply,
    DeleteJob,
    JobReply,
    PutJob,
)
from statemachine.queries.read_view import ReadView


class JobPuts(JobCreates, EffectWaiter):
    """The part of the job service that replaces definitions."""

    async def update(self, job_id: str, request: JobRequest, *, expected_version: int | None = None) -> JobChanged:
        """Replace the definition of the job with this ID, like `put`."""
        return await self.put(JobPut(job=job_id, request=request, expected_version=expected_version))

    async def put(self, put: JobPut) -> JobChanged:
        """Create or replace a job. A paused job stays paused, and an identical definition changes nothing."""
        result = await self._put(put)
        if result.created:
            stored = await read_after_commit("The job was created", self._read_back(result.job_id))
            return dataclasses.replace(stored, view=_with_first_run(stored.view, result), created=True)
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

        results = await in_slices(lambda number: or_error(finish(number)), range(len(puts)))
        old = {item.job_id: item.version for item in results if isinstance(item, JobCreated) and not item.created}
        effects = await self._batch_effects(old)
        return [
            r if isinstance(r, HoraeError) else replace(r, **effects.get(r.job_id, Effects())._asdict())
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
        raise contended()

    def plan(self, view: ReadView, put: JobPut) -> PutJob | JobCreated:
        """Return the command for a put, or its result if nothing has to be written.

        The command is a compare-and-set: a create needs a free name, and a replacement the version that was read.
        """
        request, key, now_ms = put.request, put.idempotency_key, self._clock.wall_ms()
        is_by_name = isinstance(put.job, JobName)
        body = {"job": as_digested(request)} if put.patch is None else {"patch": put.patch}
        digest = request_digest("put", job_id=None if is_by_name else put.job, **body) if key else b""
        if entry := self._key_entry(view, request.team, key):
            if not entry.is_for(digest):
                expect_ok(JobReply(code="idempotency_conflict"))
            return repeated(view, entry.job_id)
        stored = find_job(view, put.job) if is_by_name else live_job(view, put.job)
        _check_preconditions(put, stored)
        if stored is None:
            return self._plan_create(view, put, digest, now_ms)
        opened = self._sealer.opened(stored)
        job = self._admit_put(put, stored.job_id, now_ms, opened)
        if self._is_unchanged(job, opened):
            return unchanged(view, stored)
        if is_by_name and self._has_run_before(view, job, stored):
            return replace(unchanged(view, stored), is_abandoned=is_waiting(view, stored))
        job = with_timeline(view, replace(job, restored_version=put.restored_version), stored)
        command = PutJob(
            now_ms=now_ms,
            job=job,
            expected_version=stored.version,
            idempotency_key=key,
            body_digest=digest,
            unless_started=_is_task_move(put, stored),
        )
        return self._with_second_tick(command)

    def _is_unchanged(self, job: Job, stored: Job) -> bool:
        return is_same_definition(job, stored)

    def _plan_create(self, view: ReadView, put: JobPut, digest: bytes, now_ms: int) -> PutJob | JobCreated:
        request, job_id = put.request, self._deps.new_id()

        def completed(job: Job) -> JobCreated | None:
            entry = self._key_entry(view, job.team, completion_key(job))
            return None if entry is None else repeated(view, entry.job_id, has_completed=True)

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
        command = self._with_second_tick(create_command(request, job, put.idempotency_key, digest))
        return completed(job) or replace(command, is_put=True)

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


def _with_first_run(view: JobView, created: JobCreated) -> JobView:
    """Show a new job's first run as its next, as a POST does, even if that run was due and is already queued."""
    if view.next_run_ms is not None or created.next_run_ms is None:
        return view
    return dataclasses.replace(view, next_run_ms=created.next_run_ms, next_tick_ms=view.job.run_at_ms, finished=False)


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
