"""Teams: what they may use, and what they have."""

from __future__ import annotations

from aiohttp import web

from httpapi.web.parameters import CONSISTENCY, IF_MATCH, PAGE
from httpapi.web.parsing import entity_tag, expected_version, known_name, read_json
from httpapi.web.query import Query
from httpapi.web.respond import READ_HEADERS, json_response, page_response, read_headers
from httpapi.wire import render
from httpapi.wire.operations import Operation, Response, describes
from httpapi.wire.responses import TeamPageResponse, TeamResponse
from node.interface import Scheduler, TeamRequest


class TeamRoutes:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def table(self) -> list[web.RouteDef]:
        return [
            web.get("/v1/teams", self.list_teams),
            web.get("/v1/teams/{team:[^/:]+}", self.show),
            web.put("/v1/teams/{team:[^/:]+}", self.put),
            web.delete("/v1/teams/{team:[^/:]+}", self.delete),
        ]

    @describes(
        Operation(
            summary="List teams",
            tag="teams",
            parameters=(*PAGE,),
            answers={200: Response(description="A page of teams.", content=TeamPageResponse, headers=READ_HEADERS)},
        )
    )
    async def list_teams(self, request: web.Request) -> web.Response:
        """Every team that has settings, jobs or runs under way, in order of name."""
        query = Query(request)
        asked = query.page()
        query.done()
        page = await self._scheduler.teams(**asked)
        return page_response(page, render.team)

    @describes(
        Operation(
            summary="Show a team",
            tag="teams",
            parameters=(CONSISTENCY,),
            answers={200: Response(description="The team.", content=TeamResponse, headers=("ETag", *READ_HEADERS))},
        )
    )
    async def show(self, request: web.Request) -> web.Response:
        query = Query(request)
        consistency = query.consistency()
        query.done()
        view, read = await self._scheduler.team(known_name(request, "team"), consistency=consistency)
        headers = read_headers(read) | {"ETag": entity_tag(view.team.version)}
        return json_response(render.team(view), headers=headers)

    @describes(
        Operation(
            summary="Set what a team may use",
            description="Fields that are left out go back to their defaults.",
            tag="teams",
            parameters=(IF_MATCH,),
            body=TeamRequest,
            example={"max_concurrent": 20, "weight": 2},
            answers={200: Response(description="The team.", content=TeamResponse, headers=("ETag",))},
            errors=(409,),
        )
    )
    async def put(self, request: web.Request) -> web.Response:
        """200 and the team. Fields that are left out go back to their defaults. With If-Match a compare-and-set."""
        Query(request).done()
        draft = await read_json(request, TeamRequest)
        version = expected_version(request)
        view = await self._scheduler.put_team(request.match_info["team"], draft, expected_version=version)
        return json_response(render.team(view), headers={"ETag": entity_tag(view.team.version)})

    @describes(
        Operation(
            summary="Take a team's settings back to the defaults",
            tag="teams",
            parameters=(IF_MATCH,),
            answers={204: Response(description="It has the defaults; its jobs stay.")},
            errors=(409,),
        )
    )
    async def delete(self, request: web.Request) -> web.Response:
        """204: the team has the defaults again; its jobs stay. With If-Match a compare-and-set."""
        Query(request).done()
        await self._scheduler.delete_team(known_name(request, "team"), expected_version=expected_version(request))
        return web.Response(status=204)
