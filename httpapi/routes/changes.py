"""The dry run of a sequence of writes. Each needs the role and scope of the route that would really make it."""

import asyncio
from typing import Annotated, Any, Literal, cast

import msgspec
from aiohttp import web

from httpapi.formats import examples, render
from httpapi.formats.decode import build
from httpapi.formats.operations import Response
from httpapi.formats.problem import problem
from httpapi.formats.responses import ChangesValidatedResponse
from httpapi.framework import scopes
from httpapi.framework.job_requests import job_names, job_request, patched_request
from httpapi.framework.parsing import merge_idempotency_keys
from httpapi.framework.respond import json_response
from httpapi.framework.routing import Routes
from httpapi.middleware.authorization import acting_as
from httpapi.routes import groups, jobs, schedules, teams
from node.interface.errors import HoraeError, Invalid, Unavailable
from node.policy.resources import CHANGES_MAX, CalendarRequest, GroupRequest, TeamRequest
from node.service.dry_run import DryRun
from node.service.scheduler import Scheduler
from statemachine.model.fields import doc

route = Routes(tag="changes")

ChangeOperation = Literal[
    "put_team",
    "put_calendar",
    "put_group",
    "validate_job",
    "create_job",
    "update_job",
    "patch_job",
    "rollback_job",
    "pause_job",
    "resume_job",
    "delete_job",
]
ENDPOINTS = {
    "put_team": teams.route.endpoints[teams.put],
    "put_calendar": schedules.calendar_route.endpoints[schedules.put],
    "put_group": groups.route.endpoints[groups.put],
    "validate_job": jobs.route.endpoints[jobs.validate],
    "create_job": jobs.route.endpoints[jobs.create],
    "update_job": jobs.route.endpoints[jobs.replace],
    "patch_job": jobs.route.endpoints[jobs.patch],
    "rollback_job": jobs.route.endpoints[jobs.rollback],
    "pause_job": jobs.route.endpoints[jobs.pause],
    "resume_job": jobs.route.endpoints[jobs.resume],
    "delete_job": jobs.route.endpoints[jobs.delete],
}


class ChangeRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to try."""

    operation: Annotated[ChangeOperation, doc("The kind of request. `update_job` is a PUT to the job's ID.")]
    name: Annotated[str, doc("Name of the team, calendar, group or existing job.")] = ""
    team: Annotated[str | None, doc("Team of the existing job. Defaults to the token's team, or `default`.")] = None
    body: Annotated[dict[str, Any], doc("Body of the request.")] = {}


class ChangesBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Requests to try in order."""

    changes: Annotated[list[ChangeRequest], doc("The requests.", max_items=CHANGES_MAX)]


@route(
    "POST",
    "/v1/changes:validate",
    role="viewer",
    scope=scopes.in_handler,
    example={"changes": [{"operation": "create_job", "body": examples.JOB}]},
    responses={200: Response("One result per change.", ChangesValidatedResponse)},
)
async def validate(api: Scheduler, body: ChangesBody) -> web.Response:
    """Validate a sequence of changes.

    Each change sees the accepted ones before it, and gets the error that this caller's real request would get.
    Nothing is stored.
    """
    if len(body.changes) > CHANGES_MAX:
        raise Invalid.of_field("changes", f"more than {CHANGES_MAX} changes; split them into several requests")
    results = []
    async with api.dry_runs.open() as dry_run:
        for change in body.changes:
            endpoint = ENDPOINTS[change.operation]
            try:
                with acting_as(endpoint.role):
                    if endpoint.scope is scopes.all_teams and scopes.caller_team() is not None:
                        await scopes.all_teams(api, {})
                    results.append(await _try(dry_run, change))
            except Unavailable:
                raise
            except HoraeError as error:
                results.append({"problem": problem(error, write=True)})
            await asyncio.sleep(0)
    return json_response({"results": results})


async def _try(dry_run: DryRun, change: ChangeRequest) -> dict[str, Any]:
    """Check the team of a job or group, make the change and return its result."""
    api = cast("Scheduler", dry_run)  # It has only the services that these handlers use, so none can really write.
    match change.operation:
        case "put_team":
            await teams.put(api, change.name, build(TeamRequest, change.body), None)
        case "put_calendar":
            await schedules.put(api, change.name, build(CalendarRequest, change.body), None)
        case "put_group":
            await groups.put(api, change.name, build(GroupRequest, change.body), None)
        case "validate_job":
            return {"job": render.job_validated(await dry_run.validate_job(job_request(change.body)))}
        case "create_job":
            request = job_request(change.body)
            await api.jobs.create(request, idempotency_key=merge_idempotency_keys(None, request.idempotency_key))
        case _:
            body = await _change_job(api, change)
            return {name: body[name] for name in render.EFFECTS if name in body}
    return {}


async def _change_job(api: Scheduler, change: ChangeRequest) -> dict[str, Any]:
    [name] = job_names(change.team, [change.name])
    job = (await api.jobs.get(name))[0].job
    match change.operation:
        case "update_job":
            return render.effects(await api.jobs.update(job.job_id, job_request(change.body, name)))
        case "patch_job":
            return render.effects(await api.jobs.update(job.job_id, patched_request(job, change.body)))
        case "rollback_job":
            response = await jobs.rollback(api, job.job_id, build(jobs.RollbackBody, change.body), None, None)
        case "pause_job":
            response = await jobs.pause(api, job.job_id, build(jobs.PauseBody, change.body), None, None)
        case "resume_job":
            response = await jobs.resume(api, job.job_id, build(jobs.ResumeBody, change.body), None, None)
        case "delete_job":
            response = await jobs.delete(api, job.job_id, None)
    return msgspec.json.decode(response.text or "", type=dict[str, Any])
