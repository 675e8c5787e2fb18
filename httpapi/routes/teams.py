"""Team routes: quotas, defaults and usage."""

from typing import Any, Unpack

from aiohttp import web

from httpapi.formats import render
from httpapi.formats.operations import Response
from httpapi.formats.responses import TeamPageResponse, TeamResponse
from httpapi.framework import scopes
from httpapi.framework.parameters import (
    IfMatch,
    Paging,
    ReadConsistency,
    RepeatKey,
)
from httpapi.framework.respond import (
    etag,
    json_response,
    page_response,
    read_headers,
)
from httpapi.framework.routing import Routes
from node.interface.errors import NotFound
from node.interface.paging import Page, PageOptions
from node.policy.resources import TeamRequest
from node.service.scheduler import Scheduler

route = Routes(tag="teams")


@route.read("/v1/teams", Response("A page of teams.", TeamPageResponse), role="viewer", scope=scopes.in_handler)
async def list_teams(api: Scheduler, page: Paging) -> web.Response:
    """List teams by name.

    A team exists if it has settings, jobs or claimed runs.
    """

    async def fetch(team: str | None, **at: Unpack[PageOptions]) -> Page[Any]:
        if team is None:
            return await api.teams.list(**at)
        try:
            view, read = await api.teams.get(team, consistency=at["consistency"])
            items = [view]
        except NotFound:
            items, read = [], (await api.teams.list(limit=1, consistency=at["consistency"])).read
        return Page(items=items, next_cursor=None, read=read)

    return page_response(await scopes.list_by_team(fetch, None, page), render.team)


@route.read(
    "/v1/teams/{team}", Response("The team.", TeamResponse, headers=("ETag",)), role="viewer", scope=scopes.team
)
async def show(api: Scheduler, team: str, consistency: ReadConsistency) -> web.Response:
    """Get a team."""
    view, read = await api.teams.get(team, consistency=consistency)
    return json_response(render.team(view), headers=read_headers(read) | etag(view.team.version))


@route(
    "PUT",
    "/v1/teams/{team}",
    role="admin",
    scope=scopes.all_teams,
    audit="put_team",
    example={"max_concurrent": 20, "weight": 2},
    responses={200: Response("The team.", TeamResponse, headers=("ETag",))},
    errors=(409,),
)
async def put(api: Scheduler, team: str, body: TeamRequest, version: IfMatch, key: RepeatKey = None) -> web.Response:
    """Replace a team's settings.

    Omitted fields are reset to their defaults.
    """
    view = await api.teams.put(team, body, expected_version=version, may_repeat=key is not None)
    return json_response(render.team(view), headers=etag(view.team.version))


@route(
    "DELETE",
    "/v1/teams/{team}",
    role="admin",
    scope=scopes.all_teams,
    audit="reset_team",
    responses={204: Response("The settings were reset.")},
    errors=(409,),
)
async def delete(api: Scheduler, team: str, version: IfMatch) -> web.Response:
    """Reset a team's settings to the defaults.

    The team's jobs are kept.
    """
    await api.teams.delete(team, expected_version=version)
    return web.Response(status=204)
