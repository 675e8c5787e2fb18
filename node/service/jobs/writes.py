"""The shared parts of a job's writes: retries, idempotency keys and the errors for rejections."""

import asyncio
from collections.abc import AsyncIterator, Awaitable

from node.interface.access import HAS_CLIENT_LEFT
from node.interface.errors import (
    Conflict,
    FieldError,
    HoraeError,
    Invalid,
    NotFound,
    Unavailable,
)
from node.interface.jobs import (
    JobChanged,
    JobCreated,
)
from node.policy.calendar_warnings import warnings_of
from node.policy.timeline import due_ms_of
from node.service.core.base import BaseService
from node.service.core.proposer import expect_ok
from node.service.core.reads import stored_job
from node.service.jobs.views import job_view
from statemachine.model.limits import IDEMPOTENCY_KEPT_MS
from statemachine.model.records import (
    IdempotencyEntry,
    Job,
)
from statemachine.model.timekeeping import age_cutoff_ms
from statemachine.protocol.commands import (
    AnyReply,
    JobReply,
)
from statemachine.queries.read_view import ReadView

TRIES_MAX = 20
"""Attempts to apply a change to a job that is being modified or fired concurrently."""
RETRY_PAUSE_S = 0.02
"""Growth per attempt of the longest random pause between attempts, which lets concurrent writers take turns."""
RETRY_CODES = ("version_conflict", "not_due")


class JobWriter(BaseService):
    """The base of the parts of the job service that write."""

    async def _read_back(self, job_id: str, index: int | None = None) -> JobChanged:
        """Return a job after a write, even if it is now deleted. `index`, if given, is a read index taken later."""
        with self._reads.open_at(await self._reads.read_index() if index is None else index) as (view, _):
            job = stored_job(view, job_id)
            found = warnings_of(view, job, self._clock.wall_ms()) if job.exclude_calendars or job.moves else ()
            return JobChanged(view=job_view(view, job), effective=True, warnings=tuple(map(str, found)))

    def _key_entry(self, view: ReadView, team: str, key: str | None) -> IdempotencyEntry | None:
        """Return the record of an idempotency key, unless the key is None, unknown or expired."""
        if key is None or (entry := view.idempotency_entry(team, key)) is None:
            return None
        cutoff_ms = age_cutoff_ms(view.clock_gaps(), self._clock.wall_ms(), IDEMPOTENCY_KEPT_MS)
        return self._sealer.opened_entry(view, team, entry) if entry.created_ms > cutoff_ms else None

    async def _tries(self) -> AsyncIterator[object]:
        """Yield TRIES_MAX times, with growing pauses after the second."""
        for number in range(TRIES_MAX):
            if number > 1:
                await asyncio.sleep(self._deps.random() * number * RETRY_PAUSE_S)
            yield number


def require_waiting_client() -> None:
    """Raise Unavailable if the client has left. Call it between the read and the compare-and-set of a change.

    The client may have repeated the request on another node and made further changes, which this one would undo.
    """
    if HAS_CLIENT_LEFT.get()():
        raise Unavailable("Nothing was changed, because the client closed the connection.")


def contended() -> Unavailable:
    return Unavailable("The job was modified concurrently; no change was applied. Retry the request.")


async def or_error[T](work: Awaitable[T]) -> T | HoraeError:
    try:
        return await work
    except HoraeError as error:
        return error


def check_reply(job_id: str, reply: AnyReply) -> None:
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


def new_version(job_id: str, reply: AnyReply) -> int:
    check_reply(job_id, reply)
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
        check_reply(job.name, reply)
    assert isinstance(reply, JobReply) and reply.job_id is not None
    return JobCreated(
        job_id=reply.job_id,
        version=reply.version or 1,
        next_run_ms=None if reply.next_ms is None else due_ms_of(job, reply.next_ms),
        created=reply.code == "ok",
    )
