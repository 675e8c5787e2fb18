"""Pauses, resumes and deletes of jobs."""

import dataclasses
from collections.abc import Sequence
from typing import NamedTuple

from node.interface.errors import (
    HoraeError,
    Invalid,
    PreconditionFailed,
    Quarantined,
)
from node.interface.jobs import (
    JobChanged,
    JobCreated,
    JobDeleted,
    JobName,
    JobRef,
    JobView,
    ResumeFrom,
)
from node.service.core.proposer import in_slices, read_after_commit
from node.service.core.reads import live_job
from node.service.jobs.effects import EVERY_VERSION, EffectWaiter
from node.service.jobs.writes import RETRY_CODES, check_reply, contended, new_version, or_error, require_waiting_client
from node.service.state_changes import Delete, Pause, Resume, StateChange
from raftlog.base.interface import Lane
from statemachine.model.records import (
    Job,
)
from statemachine.protocol.commands import (
    Command,
    DeleteJob,
    ReleaseQuarantine,
)
from statemachine.queries.read_view import ReadView


class _Prepared(NamedTuple):
    """A change, its command, and the version of the job from which that was built."""

    change: StateChange
    command: Command
    version: int


class _Committed(NamedTuple):
    """The version of a job after a change, and whether the change did anything."""

    version: int
    is_news: bool


class JobChanges(EffectWaiter):
    """The part of the job service that changes the state of jobs."""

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
        new_version(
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
        ids = await in_slices(lambda name: or_error(self._delete(name, None)), names)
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
                check_reply(command.job_id, reply)
                return command.job_id
        raise contended()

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
        return [results[change] or contended() for change in changes]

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
                check_reply(change.job_id, reply)
                return _Committed(version_before, is_news=True)
            version = new_version(change.job_id, reply)
        except HoraeError as error:
            return error
        return _Committed(version, is_news=version != version_before or reply.code == "existing")

    def _lane_of(self, command: Command) -> Lane:
        # Deleting frees disk space, so it must work while client writes are rejected for lack of it.
        return Lane.WORK if type(command) is DeleteJob and self._deps.log.status.rejects_clients else Lane.CLIENT


def _changeable(job: Job) -> Job:
    if job.quarantine is not None:
        raise Quarantined
    return job
