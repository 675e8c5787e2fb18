"""API token routes."""

from __future__ import annotations

from aiohttp import web

from httpapi.web import scopes
from httpapi.web.parameters import (
    IdempotencyKey,
    Paging,
    TeamFilter,
)
from httpapi.web.respond import (
    READ_HEADERS,
    json_response,
    page_response,
)
from httpapi.web.routing import Routes
from httpapi.wire import render
from httpapi.wire.operations import Response
from httpapi.wire.responses import CallerResponse, TokenCreatedResponse, TokenPageResponse
from node.interface.access import CALLER
from node.service.scheduler import Scheduler
from node.service.tokens import TokenRequest

route = Routes(tag="tokens")


@route(
    "GET",
    "/v1/tokens",
    role="admin",
    scope=scopes.in_handler,
    responses={200: Response("A page of tokens.", TokenPageResponse, headers=READ_HEADERS)},
)
async def list_tokens(api: Scheduler, team: TeamFilter, page: Paging) -> web.Response:
    """List tokens, oldest first.

    Token values are not stored, so they are never returned.
    """
    return page_response(await api.tokens.list(team=scopes.team_filter(team), **page), render.token)


@route(
    "POST",
    "/v1/tokens",
    role="admin",
    scope=scopes.body_team,
    example={"name": "billing-ci", "role": "editor", "team": "billing"},
    responses={201: Response("The new token.", TokenCreatedResponse)},
    errors=(409,),
)
async def create(api: Scheduler, body: TokenRequest, _key: IdempotencyKey) -> web.Response:
    """Create a token.

    The value, `token`, is returned only once. Names are unique within a team, so a
    retry after a lost response fails with 409 even
    with an `Idempotency-Key`. In that case, revoke the token and create another.
    """
    created = await api.tokens.create(body)
    return json_response(render.token(created.token) | {"token": created.text}, status=201)


@route(
    "DELETE",
    "/v1/tokens/{token_id}",
    role="admin",
    scope=scopes.in_handler,
    responses={204: Response("The token was revoked.")},
)
async def revoke(api: Scheduler, token_id: str) -> web.Response:
    """Revoke a token."""
    await api.tokens.revoke(token_id, team=scopes.caller_team())
    return web.Response(status=204)


@route(
    "GET",
    "/v1/whoami",
    role="viewer",
    scope=scopes.shared,
    responses={200: Response("The caller.", CallerResponse)},
)
async def whoami(api: Scheduler) -> web.Response:
    """Get the name, role and team of the caller's token."""
    caller = CALLER.get()
    assert caller is not None, "the route requires a role"
    return json_response(render.caller(caller))
