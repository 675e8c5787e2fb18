"""The application service: register releases, list tasks and workers, and find a one-off job by its key."""

from collections import Counter
from collections.abc import Container, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from typing import Unpack

from msgspec.structs import replace

from node.base.clock import rfc3339
from node.base.day_fields import day_field_warnings
from node.base.wording import plural
from node.interface.errors import Conflict, FieldError, Invalid, NotFound, Unavailable
from node.interface.jobs import JobFilter, JobName, JobPut, JobView
from node.interface.paging import Consistency, Page, PageOptions, Read
from node.interface.tasks import (
    SCHEDULE_LABEL,
    ApplicationResponse,
    ReleaseRequest,
    ReleaseResponse,
    TaskWorkerResponse,
)
from node.policy.change_effects import dropped_runs
from node.policy.pending_reasons import unavailable_destinations
from node.policy.releases import Registration
from node.policy.tasks import check_release
from node.service.core.base import BaseService, Dependencies
from node.service.core.paging import SEARCH_S, encode_cursor, in_turns
from node.service.core.proposer import expect_ok
from node.service.core.reads import find_job
from node.service.jobs import Jobs
from node.service.jobs.views import job_view
from node.service.jobs.writes import RETRY_CODES, TRIES_MAX, put_result, require_waiting_client
from node.service.search.history import RunHistory
from node.service.tasks.descriptions import DeadByTask, dead_by_task, task_response
from statemachine.jobs.completed import last_job_key
from statemachine.model.limits import APPLICATION_SCHEDULES_MAX, APPLICATION_TASKS_MAX, TEAM_APPLICATIONS_MAX
from statemachine.model.records import Job, Run
from statemachine.model.targets import APPLICATION_NAME, TaskTarget
from statemachine.model.tasks import Application, task_checksum, task_job_name
from statemachine.protocol.commands import AnyReply, DeleteApplication, DeleteJob, JobReply, PutJob, RegisterRelease
from statemachine.queries.read_view import ReadView
from statemachine.queries.task_index import TaskIndex
from statemachine.store.destinations import destination_of_task
from statemachine.store.keys import KEY_BYTES_MAX, run_id_of
from statemachine.store.tasks import application_key, task_key

TASKS_SHOWN_MAX = 2 * APPLICATION_TASKS_MAX


class Applications(BaseService):
    """Applications. One exists once it has a release, a worker or a job."""

    def __init__(self, deps: Dependencies, *, jobs: Jobs, history: RunHistory) -> None:
        super().__init__(deps)
        self._jobs = jobs
        self._history = history

    # --- Reads

    async def get(
        self, team: str, name: str, *, consistency: Consistency = "linearizable"
    ) -> tuple[ApplicationResponse, Read]:
        """Return an application, or raise NotFound."""
        async with self._reads.scan_at(await self._reads.read_index(consistency)) as (view, read):
            _existing_key(view, team, name)
            return await self._describe(view, team, name, await dead_by_task(view, team)), read

    async def list(self, *, team: str | None = None, **page: Unpack[PageOptions]) -> Page[ApplicationResponse]:
        """List the applications of one team or of all, by team and name. A slow page is short."""
        listing = "applications" if team is None else f"applications of {team}"
        index, after, limit = await self._reads.start_page(listing, page)
        items, dead, deadline_s = [], {}, self._clock.monotonic() + SEARCH_S
        async with self._reads.scan_at(index) as (view, read):
            names = view.task_index.names(team, (after or "").encode()[: KEY_BYTES_MAX - 1])
            async for owner, name in in_turns(names):
                if owner not in dead:
                    dead[owner] = await dead_by_task(view, owner)
                items.append(await self._describe(view, owner, name, dead[owner]))
                if len(items) == limit or self._clock.monotonic() > deadline_s:
                    break
            last = application_key(items[-1].team, items[-1].name).decode() if next(names, None) else None
        return Page(items=items, next_cursor=encode_cursor(listing, last), read=read)

    async def _describe(self, view: ReadView, team: str, name: str, dead: DeadByTask) -> ApplicationResponse:
        index, key, now_ms = view.task_index, application_key(team, name), self._clock.wall_ms()
        workers, tasks, known = [], [], Counter[int]()
        async for one in in_turns(index.live_workers(key, now_ms)):
            known.update(set(one.tasks))
            seen_at = rfc3339(one.seen_ms)
            workers.append(
                TaskWorkerResponse(
                    name=one.name,
                    release=one.release,
                    concurrency=one.concurrency,
                    queues=list(one.queues),
                    seen_at=seen_at,
                )
            )
        refused = {one.name: one.waiting for one in unavailable_destinations(view, team, TASKS_SHOWN_MAX)}
        async for task_name, task in in_turns(islice(index.tasks(key), TASKS_SHOWN_MAX)):
            backlog = index.backlog(task_key(key, task_name), now_ms)
            knowing = known[task_checksum(task_name)]
            unserved = _unserved_queues(index, task_key(key, task_name), now_ms) if knowing and backlog.runs else []
            tasks.append(
                task_response(
                    task_name,
                    task,
                    now_ms,
                    backlog=backlog,
                    workers=knowing,
                    rejected=refused.get(destination_of_task(name, task_name), 0),
                    unserved_queues=unserved,
                    dead=dead.get((name, task_name), []),
                )
            )
        stored = index.application(key) or Application()
        registered_at = None if stored.registered_ms is None else rfc3339(stored.registered_ms)
        return ApplicationResponse(
            team=team, name=name, release=stored.release, registered_at=registered_at, workers=workers, tasks=tasks
        )

    async def status(
        self, team: str, application: str, task: str, key: str, *, consistency: Consistency = "linearizable"
    ) -> tuple[JobView, Run | None, Read]:
        """Return the one-off job with a key, or else the last that completed, and its run. Raise NotFound."""
        name = task_job_name(application, task, key)
        with await self._reads.open(consistency) as (view, read):
            job = find_job(view, JobName(team, name))
            if job is None and (entry := view.idempotency_entry(team, last_job_key(name))):
                job = view.job(entry.job_id)
            if job is None or job.run_at_ms is None:
                raise NotFound(f"Team {team} has no one-off job {name}, and none has finished in the last 7 days.")
            found, is_fired = job_view(view, job), view.first_unrecorded_ms(job.job_id) != job.run_at_ms
        if is_fired:
            with suppress(NotFound):
                return found, (await self._history.get(run_id_of(job.job_id, job.run_at_ms), "local"))[0], read
        return found, None, read

    # --- Changes

    async def register(self, team: str, name: str, request: ReleaseRequest) -> ReleaseResponse:
        """Store the tasks and schedules that a release defines. Idempotent. Raise Invalid or Conflict."""
        check_release(team, name, request)
        for _ in range(TRIES_MAX):
            if response := await self._try_to_register(team, name, request):
                return response
        raise Unavailable("The application or its schedules kept changing during the registration. Retry.")

    async def _try_to_register(self, team: str, name: str, request: ReleaseRequest) -> ReleaseResponse | None:
        """Return None if another change came first."""
        key = application_key(team, name)
        with await self._reads.open() as (view, _read):
            registration = Registration(view.task_index, key, request, self._clock.wall_ms())
        is_current = registration.is_current
        current = request.release if is_current else str(registration.stored.release)
        response = ReleaseResponse(is_current=is_current, current_release=current, saved=[], deleted=[], warnings=[])
        if registration.is_overruled:
            return response
        puts = await self._plan(team, name, request, registration.limits)
        others = await self._other_schedules(team, name, request) if is_current else []
        dropped = list(filter(registration.drops, others))
        keeps_others = len(others) > len(dropped) or registration.other_tasks != registration.dropped_tasks
        has_leftovers = keeps_others or not is_current
        if not (puts or dropped or registration.is_news(has_leftovers=has_leftovers)):
            return response
        warnings = [*self._missing_tasks(key, registration, dropped), *await self._dropped_work(dropped)]
        warnings += [
            f"{put.job.name}: {one}" for put in puts.values() for one in day_field_warnings(put.job.expressions)
        ]
        now_ms = self._clock.wall_ms()
        deletes = (DeleteJob(now_ms=now_ms, job_id=job.job_id, expected_version=job.version) for job in dropped)
        command = RegisterRelease(
            now_ms=now_ms,
            team=team,
            application=name,
            release=request.release,
            tasks=registration.limits,
            changes=(*deletes, *puts.values()),  # Deletions make room under `max_jobs`.
            expected_version=registration.stored.version,
            force=request.force,
            scheduled=registration.scheduled,
            dropped=tuple(registration.dropped_tasks),
            has_leftovers=has_leftovers,
        )
        require_waiting_client()
        reply = await self._proposer.propose(command)
        if reply.code in (*RETRY_CODES, "name_taken", "unknown_job"):
            return None
        _check_registration(team, puts, reply)
        saved, deleted = [put.job.name for put in puts.values()], [job.name for job in dropped]
        return replace(response, saved=saved, deleted=deleted, warnings=warnings)

    async def _plan(self, team: str, name: str, request: ReleaseRequest, tasks: Container[str]) -> dict[int, PutJob]:
        """Return the commands for the changed schedules of these tasks, by their place in the request."""
        puts = {}
        async with self._reads.scan_at(0) as (view, _):
            async for number, schedule in in_turns(enumerate(request.schedules)):
                if isinstance(schedule.target, TaskTarget) and schedule.target.task not in tasks:
                    continue
                with _about_schedule(number, schedule.name):
                    job_name = JobName(team, schedule.name)
                    if (stored := find_job(view, job_name)) is not None and not _is_schedule_of(name, stored):
                        message = "the job is not a schedule of this application; delete it, or rename it or the task"
                        raise Conflict.of_field("name", message)
                    labelled = replace(schedule, labels=schedule.labels | {SCHEDULE_LABEL: name})
                    if isinstance(plan := self._jobs.plan(view, JobPut(job=job_name, request=labelled)), PutJob):
                        puts[number] = plan
        return puts

    async def _other_schedules(self, team: str, name: str, request: ReleaseRequest) -> Sequence[Job]:
        """Return the application's schedules that the release lacks."""
        where, kept = JobFilter(team=team, labels=((SCHEDULE_LABEL, name),)), {job.name for job in request.schedules}
        jobs, cursor = [], None
        for _ in range(TRIES_MAX):  # Any number of other jobs can have the label.
            page = await self._jobs.list(
                where=where, limit=APPLICATION_SCHEDULES_MAX, cursor=cursor, consistency="local"
            )
            jobs += [one.job for one in page.items if one.job.name not in kept and _is_schedule_of(name, one.job)]
            if (cursor := page.next_cursor) is None:
                break
        return jobs[:APPLICATION_SCHEDULES_MAX]

    async def _dropped_work(self, dropped: Sequence[Job]) -> Sequence[str]:
        """Return a warning for each schedule whose deletion drops due runs."""
        warnings, now_ms = [], self._clock.wall_ms()
        async with self._reads.scan_at(0) as (view, _):
            for job in dropped:
                counts = dropped_runs(view, replace(job, deleted_ms=now_ms))
                if count := sum([one async for one in in_turns(counts)]):
                    warnings.append(f"Deleting the schedule {job.name} dropped {plural(count, 'due run')}.")
        return warnings

    def _missing_tasks(self, key: bytes, registration: Registration, dropped: Sequence[Job]) -> Sequence[str]:
        """Return a warning for each task that still has jobs, but that the current release lacks."""
        if not registration.is_current:
            return []
        deleted = Counter(job.target.task for job in dropped if isinstance(job.target, TaskTarget))
        kept = {*registration.limits, *registration.other_tasks}.difference(registration.dropped_tasks)
        with self._reads.open_at(0) as (view, _):
            return [
                f"{plural(task.jobs - deleted[name], 'job names', 'jobs name')} the task {name}, which no live release "
                "has. Keep the task until that work is done, or delete the jobs."
                for name, task in islice(view.task_index.tasks(key), TASKS_SHOWN_MAX)
                if name not in kept and task.jobs > deleted[name]
            ]

    async def delete(self, team: str, name: str) -> None:
        """Forget an application. Raise NotFound, or Conflict while it has jobs."""
        with await self._reads.open() as (view, _):
            if any(task.jobs for _, task in view.task_index.tasks(_existing_key(view, team, name))):
                raise Conflict(f"Application {name} still has jobs. Delete them first.")
        command = DeleteApplication(now_ms=self._clock.wall_ms(), team=team, application=name)
        expect_ok(await self._proposer.propose(command))


def too_many_applications(team: str) -> Conflict:
    message = f"team {team} has {TEAM_APPLICATIONS_MAX} applications; delete one with DELETE /v1/applications/NAME"
    return Conflict.of_field("application", message)


def _existing_key(view: ReadView, team: str, name: str) -> bytes:
    key, index = application_key(team, name), view.task_index
    if APPLICATION_NAME.errors("", name) or not (index.application(key) or next(index.tasks(key), None)):
        raise NotFound(f"Team {team} has no application {name}.")
    return key


def _unserved_queues(index: TaskIndex, task: bytes, now_ms: int) -> list[str]:
    queues = {head.queue for head in index.lane_heads(task) if head.queue_ms <= now_ms}
    return sorted(queue for queue in queues if not index.has_worker(task, now_ms, queue))


def _is_schedule_of(application: str, job: Job) -> bool:
    """Check the name too, because a copy of a schedule has its labels."""
    if not isinstance(job.target, TaskTarget):
        return False
    return job.labels.get(SCHEDULE_LABEL) == application and job.name == task_job_name(application, job.target.task)


def _check_registration(team: str, puts: dict[int, PutJob], reply: AnyReply) -> None:
    if reply.code == "applications_limit":
        raise too_many_applications(team)
    for number, put in puts.items():
        if isinstance(reply, JobReply) and reply.job_id == put.job.job_id:
            with _about_schedule(number, put.job.name):
                put_result(put.job, reply)
    expect_ok(reply)


@contextmanager
def _about_schedule(number: int, name: str) -> Iterator[None]:
    """Make the errors in a job name its place in the request."""
    try:
        yield
    except (Invalid, Conflict) as error:
        errors = [FieldError(path=f"schedules[{number}].{one.path}", message=one.message) for one in error.errors]
        raise type(error)(f"{name}: {error}", errors) from None
