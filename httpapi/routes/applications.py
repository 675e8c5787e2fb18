"""Routes for applications and the task workers that run their tasks."""

from dataclasses import replace
from typing import Annotated, Any

import msgspec
from aiohttp import web

from httpapi.formats import render
from httpapi.formats.decode import build
from httpapi.formats.operations import Response
from httpapi.formats.responses import ApplicationPageResponse, TaskStatusResponse
from httpapi.framework import parameters, scopes
from httpapi.framework.parameters import Paging, ReadConsistency, TeamFilter
from httpapi.framework.parsing import read_json
from httpapi.framework.respond import json_response, page_response, read_headers
from httpapi.framework.routing import SCHEDULER, Routes
from node.interface.errors import FieldError, Invalid, Malformed
from node.interface.tasks import ApplicationResponse, PollRequest, PollResponse, ReleaseRequest, ReleaseResponse
from node.service.scheduler import Scheduler
from statemachine.model.job_spec import JobRequest
from statemachine.model.limits import APPLICATION_SCHEDULES_MAX, NAME_LENGTH_MAX

route = Routes(tag="applications")

TEAM = replace(parameters.TEAM, description="The team of the application. Defaults to the token's team or `default`.")
KEY = parameters.text("key", "The key of the one-off job. Required.", NAME_LENGTH_MAX)
Owner = Annotated[str | None, TEAM]


@route.read(
    "/v1/applications",
    Response("A page of applications.", ApplicationPageResponse),
    role="viewer",
    scope=scopes.in_handler,
)
async def list_applications(api: Scheduler, team: TeamFilter, page: Paging) -> web.Response:
    """List applications with their task workers and tasks, by team and name."""
    return page_response(await scopes.list_by_team(api.applications.list, team, page), msgspec.to_builtins)


@route.read(
    "/v1/applications/{application}",
    Response("The application.", ApplicationResponse),
    role="viewer",
    scope=scopes.in_handler,
)
async def show(api: Scheduler, application: str, team: Owner, consistency: ReadConsistency) -> web.Response:
    """Get an application with its task workers and tasks."""
    found, read = await api.applications.get(scopes.one_team(team), application, consistency=consistency)
    return json_response(found, headers=read_headers(read))


@route.read(
    "/v1/applications/{application}/tasks/{task}/status",
    Response("The job and its run.", TaskStatusResponse),
    role="viewer",
    scope=scopes.in_handler,
)
async def show_status(
    api: Scheduler,
    application: str,
    task: str,
    key: Annotated[str | None, KEY],
    team: Owner,
    consistency: ReadConsistency,
) -> web.Response:
    """Get a task's one-off job and its run by key.

    The job is named APPLICATION.TASK.KEY, with `:` for the dots in TASK. If `after_completion` has deleted it, it is
    found for seven more days, unless its history expires earlier.
    """
    team = scopes.one_team(team)
    if key is None:
        raise Malformed.of_field("key", "is required")
    found, run, read = await api.applications.status(team, application, task, key, consistency=consistency)
    body = {"job": render.job(found), "run": None if run is None else render.run(run, found.job.name)}
    return json_response(body, headers=read_headers(read))


@route(
    "PUT",
    "/v1/applications/{application}",
    role="editor",
    scope=scopes.in_handler,
    body=ReleaseRequest,
    example={"release": "4f2a91c", "tasks": [{"name": "remind", "max_concurrent": 2}]},
    responses={200: Response("The effect of the registration.", ReleaseResponse)},
    errors=(409,),
)
async def register(api: Scheduler, request: web.Request, application: str) -> web.Response:
    """Register a release of an application.

    Stores its tasks' limits and its schedules, except those of the tasks that a newer live release has. Releases are
    ordered by their first registration, and are alive for 90 seconds after a registration or a poll. The newest deletes
    the schedules that no release has registered for two minutes, in which it was alive. The request is safe to retry.
    """
    body = await read_json(request)
    has_schedules = isinstance(body, dict) and isinstance(body.get("schedules"), list)
    schedules = body.pop("schedules")[: APPLICATION_SCHEDULES_MAX + 1] if has_schedules else []
    release = build(ReleaseRequest, body)
    team = scopes.one_team(release.team)
    jobs = tuple(_schedule(number, item, team) for number, item in enumerate(schedules))
    release = msgspec.structs.replace(release, schedules=jobs)
    return json_response(await api.applications.register(team, application, release))


def _schedule(number: int, body: Any, team: str) -> JobRequest:
    """Convert a schedule like any job definition, so that it may have durations and gets the same errors."""
    try:
        return build(JobRequest, {"team": team} | body if isinstance(body, dict) else body)
    except Invalid as error:
        paths = ((f"schedules[{number}].{one.path}".rstrip("."), one.message) for one in error.errors)
        raise Invalid(errors=[FieldError(path=path, message=message) for path, message in paths]) from None


@route(
    "POST",
    "/v1/applications/{application}:poll",
    role="operator",
    scope=scopes.in_handler,
    example={"worker": "web1-4711", "tasks": ["remind"], "capacity": 4, "sequence": 1},
    responses={200: Response("The task worker's new runs.", PollResponse)},
    errors=(409,),
)
async def poll(api: Scheduler, application: str, body: PollRequest) -> web.Response:
    """Take due runs of tasks, and report on earlier ones.

    Results are recorded first, so `capacity` may include the room that they free. Each run has a lease, which a
    heartbeat extends. The request is safe to retry on any node.
    """
    return json_response(await api.polls.poll(scopes.one_team(body.team), application, body))


async def end_polls(app: web.Application) -> None:
    """Answer the waiting polls, so that they do not delay shutdown."""
    app[SCHEDULER].polls.end_waits()


@route(
    "DELETE",
    "/v1/applications/{application}",
    role="editor",
    scope=scopes.in_handler,
    audit="delete_application",
    responses={204: Response("The application was deleted.")},
    errors=(409,),
)
async def delete(api: Scheduler, application: str, team: Owner) -> web.Response:
    """Delete an application's releases and its list of task workers.

    An application that has jobs cannot be deleted.
    """
    await api.applications.delete(scopes.one_team(team), application)
    return web.Response(status=204)
