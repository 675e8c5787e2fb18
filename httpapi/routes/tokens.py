"""Tokens: who may call the API."""

from __future__ import annotations

from aiohttp import web

from httpapi.web.parameters import IDEMPOTENCY_KEY, PAGE, TEAM
from httpapi.web.parsing import idempotency_key, identifier, read_json
from httpapi.web.query import Query
from httpapi.web.respond import READ_HEADERS, json_response, page_response
from httpapi.wire import render
from httpapi.wire.operations import Operation, Response, describes
from httpapi.wire.responses import TokenCreatedResponse, TokenPageResponse
from node.interface import Scheduler, TokenRequest


class TokenRoutes:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def table(self) -> list[web.RouteDef]:
        return [
            web.get("/v1/tokens", self.list_tokens),
            web.post("/v1/tokens", self.create),
            web.delete("/v1/tokens/{token_id:[^/:]+}", self.revoke),
        ]

    @describes(
        Operation(
            summary="List tokens",
            description="Never the tokens themselves: those are kept nowhere.",
            tag="tokens",
            parameters=(TEAM, *PAGE),
            answers={200: Response(description="A page of tokens.", content=TokenPageResponse, headers=READ_HEADERS)},
        )
    )
    async def list_tokens(self, request: web.Request) -> web.Response:
        """In order of their making."""
        query = Query(request)
        team = query.team()
        asked = query.page()
        query.done()
        page = await self._scheduler.tokens(team=team, **asked)
        return page_response(page, render.token)

    @describes(
        Operation(
            summary="Create a token",
            description="`token` is shown this once. An Idempotency-Key adds nothing, since names are unique: a repeat "
            "whose first answer was lost is a 409. Revoke that token, and create another.",
            tag="tokens",
            parameters=(IDEMPOTENCY_KEY,),
            body=TokenRequest,
            example={"name": "billing-ci", "role": "editor", "team": "billing"},
            answers={201: Response(description="The token.", content=TokenCreatedResponse)},
            errors=(409,),
        )
    )
    async def create(self, request: web.Request) -> web.Response:
        """201 and the token with its text."""
        Query(request).done()
        draft = await read_json(request, TokenRequest)
        idempotency_key(request)
        made = await self._scheduler.create_token(draft)
        return json_response(render.token(made.token) | {"token": made.text}, status=201)

    @describes(
        Operation(
            summary="Revoke a token",
            tag="tokens",
            answers={204: Response(description="Nobody gets in with it any more.")},
        )
    )
    async def revoke(self, request: web.Request) -> web.Response:
        """204."""
        Query(request).done()
        await self._scheduler.revoke_token(identifier(request, "token_id", "token"))
        return web.Response(status=204)
