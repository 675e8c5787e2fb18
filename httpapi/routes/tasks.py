"""Routes that act on all work of one task."""

from typing import Annotated

import msgspec
from aiohttp import web

from httpapi.formats.operations import Response
from httpapi.framework import scopes
from httpapi.framework.respond import json_response
from httpapi.framework.routing import Routes
from node.interface.tasks import Owner, PurgedResponse, PurgeScope
from node.service.scheduler import Scheduler
from statemachine.model.fields import doc
from statemachine.model.limits import DETAIL_LENGTH_MAX

route = Routes(tag="applications")

TASK = "/v1/applications/{application}/tasks/{task}"


class ResumeTaskBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to resume a task."""

    team: Owner = None


class PauseTaskBody(ResumeTaskBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to pause a task."""

    reason: Annotated[
        Annotated[str, msgspec.Meta(max_length=DETAIL_LENGTH_MAX)] | None, doc("Reason to show on the task.")
    ] = None


class PurgeTaskBody(PurgeScope, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to delete the waiting calls of a task."""

    team: Owner = None


@route(
    "POST",
    f"{TASK}:pause",
    role="operator",
    scope=scopes.in_handler,
    example={"reason": "the mail server is down"},
    responses={204: Response("The task is paused.")},
)
async def pause_task(api: Scheduler, application: str, task: str, body: PauseTaskBody) -> web.Response:
    """Pause a task.

    Task workers take none of its runs. Attempts in progress finish, and new calls and ticks wait. It is safe to retry.
    """
    await api.tasks.pause(scopes.one_team(body.team), application, task, body.reason or None)
    return web.Response(status=204)


@route(
    "POST",
    f"{TASK}:resume",
    role="operator",
    scope=scopes.in_handler,
    example={"team": "billing"},
    responses={204: Response("The task is not paused.")},
)
async def resume_task(api: Scheduler, application: str, task: str, body: ResumeTaskBody) -> web.Response:
    """Resume a task.

    The request is safe to retry.
    """
    await api.tasks.resume(scopes.one_team(body.team), application, task)
    return web.Response(status=204)


@route(
    "POST",
    f"{TASK}:purge",
    role="editor",
    scope=scopes.in_handler,
    example={"future": True},
    responses={200: Response("The number of deleted calls.", PurgedResponse)},
)
async def purge_task(api: Scheduler, application: str, task: str, body: PurgeTaskBody) -> web.Response:
    """Delete the calls of a task that wait for a task worker or a retry.

    Running and dead calls and the task's schedule stay. Each request looks at up to 500 calls. To continue, send the
    response's `next_cursor` as `cursor`.
    """
    team = scopes.one_team(body.team)
    return json_response(await api.tasks.purge(team, application, task, body))
