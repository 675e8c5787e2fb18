"""Secrets: values that targets of a team's jobs are given, and that no answer holds."""

from __future__ import annotations

from aiohttp import web

from httpapi.web.parameters import CONSISTENCY, IF_MATCH, PAGE, TEAM, TEAM_OF_SECRET
from httpapi.web.parsing import entity_tag, expected_version, known_name, read_json
from httpapi.web.query import Query
from httpapi.web.respond import READ_HEADERS, json_response, page_response, read_headers
from httpapi.wire import render
from httpapi.wire.operations import Operation, Response, describes
from httpapi.wire.responses import SecretPageResponse, SecretResponse
from node.interface import Scheduler, SecretRequest


class SecretRoutes:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def table(self) -> list[web.RouteDef]:
        return [
            web.get("/v1/secrets", self.list_secrets),
            web.get("/v1/secrets/{secret:[^/:]+}", self.show),
            web.put("/v1/secrets/{secret:[^/:]+}", self.put),
            web.delete("/v1/secrets/{secret:[^/:]+}", self.delete),
        ]

    @describes(
        Operation(
            summary="List secrets",
            description="Never their values.",
            tag="secrets",
            parameters=(TEAM, *PAGE),
            answers={200: Response(description="A page of secrets.", content=SecretPageResponse, headers=READ_HEADERS)},
        )
    )
    async def list_secrets(self, request: web.Request) -> web.Response:
        """In order of team and name."""
        query = Query(request)
        team = query.team()
        asked = query.page()
        query.done()
        page = await self._scheduler.secrets(team=team, **asked)
        return page_response(page, render.secret)

    @describes(
        Operation(
            summary="Show a secret",
            description="All but its value, which is shown to nobody.",
            tag="secrets",
            parameters=(TEAM_OF_SECRET, CONSISTENCY),
            answers={200: Response(description="The secret.", content=SecretResponse, headers=("ETag", *READ_HEADERS))},
        )
    )
    async def show(self, request: web.Request) -> web.Response:
        query = Query(request)
        team, consistency = query.team(), query.consistency()
        query.done()
        view, read = await self._scheduler.secret(known_name(request, "secret"), team=team, consistency=consistency)
        return json_response(render.secret(view), headers=read_headers(read) | {"ETag": entity_tag(view.version)})

    @describes(
        Operation(
            summary="Set a secret",
            description="Targets of the team's jobs refer to it as `${secret:NAME}`. Attempts that begin from now on "
            "are given the new value.",
            tag="secrets",
            parameters=(IF_MATCH,),
            body=SecretRequest,
            example={"value": "correct horse battery staple", "team": "billing"},
            answers={200: Response(description="It, without its value.", content=SecretResponse, headers=("ETag",))},
            errors=(409,),
        )
    )
    async def put(self, request: web.Request) -> web.Response:
        """200 and the secret. With If-Match a compare-and-set ("0": only if there is none yet)."""
        Query(request).done()
        draft = await read_json(request, SecretRequest)
        name = request.match_info["secret"]
        view = await self._scheduler.put_secret(name, draft, expected_version=expected_version(request))
        return json_response(render.secret(view), headers={"ETag": entity_tag(view.version)})

    @describes(
        Operation(
            summary="Delete a secret",
            description="Attempts that refer to it fail from now on.",
            tag="secrets",
            parameters=(TEAM_OF_SECRET, IF_MATCH),
            answers={204: Response(description="It is gone.")},
        )
    )
    async def delete(self, request: web.Request) -> web.Response:
        """204. With If-Match a compare-and-set."""
        query = Query(request)
        team = query.team()
        query.done()
        await self._scheduler.delete_secret(
            known_name(request, "secret"), team=team, expected_version=expected_version(request)
        )
        return web.Response(status=204)
