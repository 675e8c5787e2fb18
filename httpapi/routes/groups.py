"""Concurrency group routes."""

from dataclasses import replace
from typing import Annotated

import msgspec
from aiohttp import web

from httpapi.formats.operations import Response
from httpapi.formats.responses import GroupPageResponse
from httpapi.framework import parameters, scopes
from httpapi.framework.parameters import IfMatch, Paging, ReadConsistency, RepeatKey, TeamFilter
from httpapi.framework.respond import etag, json_response, page_response, read_headers
from httpapi.framework.routing import Routes
from node.interface.responses import GroupResponse
from node.policy.resources import GroupRequest
from node.service.scheduler import Scheduler

route = Routes(tag="groups")

TEAM = replace(parameters.TEAM, description="The team that owns the group. Defaults to the token's team or `default`.")
Owner = Annotated[str | None, TEAM]
CHANGED = {200: Response("The group.", GroupResponse, headers=("ETag",))}


@route.read("/v1/groups", Response("A page of groups.", GroupPageResponse), role="viewer", scope=scopes.in_handler)
async def list_groups(api: Scheduler, team: TeamFilter, page: Paging) -> web.Response:
    """List concurrency groups by team and name."""
    return page_response(await scopes.list_by_team(api.groups.list, team, page), msgspec.to_builtins)


@route.read(
    "/v1/groups/{group}",
    Response("The group.", GroupResponse, headers=("ETag",)),
    role="viewer",
    scope=scopes.in_handler,
)
async def show(api: Scheduler, group: str, team: Owner, consistency: ReadConsistency) -> web.Response:
    """Get a concurrency group."""
    found, read = await api.groups.get(group, team=scopes.one_team(team), consistency=consistency)
    return json_response(found, headers=read_headers(read) | etag(found.version))


@route(
    "PUT",
    "/v1/groups/{group}",
    role="editor",
    scope=scopes.in_handler,
    audit="put_group",
    example={"max_concurrent": 10, "max_per_s": 50, "team": "billing"},
    responses=CHANGED,
    errors=(409,),
)
async def put(api: Scheduler, group: str, body: GroupRequest, version: IfMatch, key: RepeatKey = None) -> web.Response:
    """Create a concurrency group or replace its limits.

    An omitted limit is removed. A paused group stays paused unless `paused` is false.
    """
    body = msgspec.structs.replace(body, team=scopes.one_team(body.team))
    return _changed(await api.groups.put(group, body, expected_version=version, may_repeat=key is not None))


@route(
    "POST",
    "/v1/groups/{group}:pause",
    role="operator",
    scope=scopes.in_handler,
    audit="pause_group",
    responses=CHANGED,
    errors=(409,),
)
async def pause(api: Scheduler, group: str, team: Owner, version: IfMatch) -> web.Response:
    """Pause a concurrency group.

    Its runs wait until it is resumed. Attempts that a node has already claimed continue.
    """
    return _changed(
        await api.groups.set_paused(group, team=scopes.one_team(team), paused=True, expected_version=version)
    )


@route(
    "POST",
    "/v1/groups/{group}:resume",
    role="operator",
    scope=scopes.in_handler,
    audit="resume_group",
    responses=CHANGED,
    errors=(409,),
)
async def resume(api: Scheduler, group: str, team: Owner, version: IfMatch) -> web.Response:
    """Resume a concurrency group.

    The waiting runs start within the group's limits.
    """
    return _changed(
        await api.groups.set_paused(group, team=scopes.one_team(team), paused=False, expected_version=version)
    )


@route(
    "DELETE",
    "/v1/groups/{group}",
    role="editor",
    scope=scopes.in_handler,
    audit="delete_group",
    responses={204: Response("The group was deleted.")},
    errors=(409,),
)
async def delete(api: Scheduler, group: str, team: Owner, version: IfMatch) -> web.Response:
    """Delete a concurrency group.

    A group that is in use cannot be deleted.
    """
    await api.groups.delete(group, team=scopes.one_team(team), expected_version=version)
    return web.Response(status=204)


def _changed(group: GroupResponse) -> web.Response:
    return json_response(group, headers=etag(group.version))
