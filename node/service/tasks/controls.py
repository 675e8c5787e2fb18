"""The service that pauses, resumes and purges a task."""

from node.interface.errors import HoraeError, NotFound, PreconditionFailed
from node.interface.jobs import JobFilter
from node.interface.tasks import PurgedResponse, PurgeScope
from node.policy.keys import is_waiting
from node.service.core.base import BaseService, Dependencies
from node.service.core.paging import in_turns
from node.service.core.proposer import expect_ok, later_part
from node.service.jobs import Jobs
from node.service.state_changes import Delete
from statemachine.model.records import Job
from statemachine.model.targets import APPLICATION_NAME, TASK_NAME
from statemachine.model.tasks import Task, task_job_name
from statemachine.protocol.commands import PauseTask, ResumeTask
from statemachine.store.tasks import application_key, task_key, task_key_for

PURGE_PAGE = 500


class TaskControls(BaseService):
    """Operations on all work of a task. Each raises NotFound for an unknown task."""

    def __init__(self, deps: Dependencies, *, jobs: Jobs) -> None:
        super().__init__(deps)
        self._jobs = jobs

    async def pause(self, team: str, application: str, task: str, reason: str | None) -> None:
        await self._require(team, application, task)
        command = PauseTask(now_ms=self._clock.wall_ms(), team=team, application=application, task=task, reason=reason)
        await self._propose(command)

    async def resume(self, team: str, application: str, task: str) -> None:
        await self._require(team, application, task)
        command = ResumeTask(now_ms=self._clock.wall_ms(), team=team, application=application, task=task)
        await self._propose(command)

    async def purge(self, team: str, application: str, task: str, scope: PurgeScope) -> PurgedResponse:
        """Delete the next few calls that wait for a worker or a retry, or only count them."""
        cursor = scope.cursor
        if cursor is None:
            await self._require(team, application, task)
        key = task_key(application_key(team, application), task)
        where = JobFilter(team=team, prefix=task_job_name(application, task, ""), calls=True)
        page = await self._jobs.records(where=where, limit=PURGE_PAGE, cursor=cursor)
        now_ms = self._clock.wall_ms()
        as_of_ms = now_ms if scope.as_of is None else min(scope.as_of, now_ms)

        def is_selected(job: Job) -> bool:
            is_of_task = task_key_for(job) == key  # The prefix ignores case.
            is_in_time = scope.future or _is_due(job, as_of_ms)
            return is_of_task and is_in_time and job.updated_ms <= as_of_ms

        async with self._reads.scan_at(0) as (view, _):
            calls = filter(is_selected, page.items)
            jobs = [job async for job in in_turns(calls) if is_waiting(view, job)]
        deleted = len(jobs) if scope.dry_run else await self._delete(jobs)
        return PurgedResponse(deleted=deleted, as_of=as_of_ms, next_cursor=page.next_cursor)

    async def _delete(self, jobs: list[Job]) -> int:
        """Return the number of deleted calls. One that has changed or ended since it was selected is left alone."""
        deletes = [Delete(job_id=job.job_id, expected_version=job.version) for job in jobs]
        errors = [one for one in await self._jobs.commit_changes(deletes) if isinstance(one, HoraeError)]
        deleted = len(jobs) - len(errors)
        failures = [error for error in errors if not isinstance(error, NotFound | PreconditionFailed)]
        if failures:
            with later_part(is_later=deleted > 0 or not all(error.definite for error in failures)):
                raise failures[0]
        return deleted

    async def _propose(self, command: PauseTask | ResumeTask) -> None:
        reply = await self._proposer.propose(command)
        if reply.code == "unknown_task":
            raise _unknown(command.team, command.application, command.task)
        expect_ok(reply)

    async def _require(self, team: str, application: str, task: str) -> None:
        is_valid = not (APPLICATION_NAME.errors("", application) or TASK_NAME.errors("", task))
        with await self._reads.open() as (view, _):
            if not is_valid or view.task_index.task(task_key(application_key(team, application), task)) == Task():
                raise _unknown(team, application, task)


def _unknown(team: str, application: str, task: str) -> NotFound:
    return NotFound(f"Application {application} of team {team} has no task {task}.")


def _is_due(job: Job, now_ms: int) -> bool:
    return job.run_at_ms is not None and job.run_at_ms <= now_ms
