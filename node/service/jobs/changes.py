"""Pauses, resumes and deletes of jobs."""

import dataclasses
from collections.abc import Sequence

from node.interface.errors import (
    HoraeError,
    Invalid,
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
from node.service.core.proposer import read_after_commit
from node.service.core.reads import live_job
from node.service.jobs.commits import Committed, JobCommits
from node.service.jobs.effects import EVERY_VERSION, EffectWaiter
from node.service.jobs.writes import check_reply, new_version
from node.service.state_changes import Delete, Pause, Resume, StateChange
from statemachine.protocol.commands import (
    DeleteJob,
    ReleaseQuarantine,
)


class JobChanges(EffectWaiter, JobCommits):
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
        """Like `commit_changes`, but wait until the changes are effective, and report what they did to runs."""
        results = await self.commit_changes(changes)
        done = [(change, one) for change, one in zip(changes, results, strict=True) if isinstance(one, Committed)]
        versions = {one.job_id: EVERY_VERSION if type(change) is Delete else one.version for change, one in done}
        effects = await self._batch_effects(versions, ("pause", "resume"))

        def outcome(change: StateChange, one: Committed) -> JobCreated:
            found = effects[one.job_id]
            if not one.is_news and type(change) is not Delete:
                found = found._replace(dropped_runs=0)
            return JobCreated(
                job_id=one.job_id, version=one.version, next_run_ms=None, created=False, **found._asdict()
            )

        return [
            result if isinstance(result, HoraeError) else outcome(change, result)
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
        if isinstance(ref, JobName):
            job_id = (await self._commit_one(Delete(job_id=ref, expected_version=expected_version))).job_id
        else:  # The job is not read first, so one that this node cannot read is still deleted.
            job_id = ref
            command = DeleteJob(now_ms=self._clock.wall_ms(), job_id=job_id, expected_version=expected_version)
            check_reply(job_id, await self._proposer.propose(command, lane=self._lane_of(command)))
        effects, _ = await read_after_commit("The job was deleted", self._effects({job_id: EVERY_VERSION}))
        return JobDeleted(job_id, *effects[job_id][:2])

    async def _change(self, change: Pause | Resume, done: str) -> JobChanged:
        """Commit a change, and wait until it is effective."""
        result = await self._commit_one(change)
        changed = await read_after_commit(done, self._changed(change.job_id, result.version, ("pause", "resume")))
        return changed if result.is_news else dataclasses.replace(changed, dropped_runs=0)

    async def _commit_one(self, change: StateChange) -> Committed:
        [result] = await self.commit_changes([change])
        if isinstance(result, HoraeError):
            raise result
        return result
