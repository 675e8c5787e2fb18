"""Secret routes. No response contains a secret's value."""

from dataclasses import replace
from typing import Annotated

import msgspec
from aiohttp import web

from httpapi.formats.operations import Response
from httpapi.formats.responses import SecretPageResponse
from httpapi.framework import parameters, scopes
from httpapi.framework.parameters import (
    IfMatch,
    Paging,
    ReadConsistency,
    RepeatKey,
    TeamFilter,
)
from httpapi.framework.respond import (
    etag,
    json_response,
    page_response,
    read_headers,
)
from httpapi.framework.routing import Routes
from node.interface.responses import SecretResponse
from node.service.scheduler import Scheduler
from node.service.secrets import SecretRequest

route = Routes(tag="secrets")

TEAM = replace(parameters.TEAM, description="The team that owns the secret. Defaults to the token's team or `default`.")
Owner = Annotated[str | None, TEAM]
FORCE = parameters.boolean("force", "Delete the secret even if it is in use. Later attempts that refer to it fail.")


@route.read("/v1/secrets", Response("A page of secrets.", SecretPageResponse), role="viewer", scope=scopes.in_handler)
async def list_secrets(api: Scheduler, team: TeamFilter, page: Paging) -> web.Response:
    """List secrets by team and name.

    Values are never returned.
    """
    return page_response(await scopes.list_by_team(api.secrets.list, team, page), msgspec.to_builtins)


@route.read(
    "/v1/secrets/{secret}",
    Response("The secret's metadata.", SecretResponse, headers=("ETag",)),
    role="viewer",
    scope=scopes.in_handler,
)
async def show(api: Scheduler, secret: str, team: Owner, consistency: ReadConsistency) -> web.Response:
    """Get a secret's metadata.

    The value is never returned.
    """
    view, read = await api.secrets.get(secret, team=scopes.one_team(team), consistency=consistency)
    return json_response(view, headers=read_headers(read) | etag(view.version))


@route(
    "PUT",
    "/v1/secrets/{secret}",
    role="editor",
    scope=scopes.in_handler,
    audit="put_secret",
    example={"value": "correct horse battery staple", "team": "billing"},
    responses={200: Response("The secret's metadata.", SecretResponse, headers=("ETag",))},
    errors=(409,),
)
async def put(
    api: Scheduler, secret: str, body: SecretRequest, version: IfMatch, key: RepeatKey = None
) -> web.Response:
    """Create or replace a secret.

    The team's jobs refer to it as `${secret:NAME}`. Attempts that start after this request use the new value. With
    `If-Match: "0"`, the request succeeds only if the secret does not exist yet.
    """
    body = msgspec.structs.replace(body, team=scopes.one_team(body.team))
    view = await api.secrets.put(secret, body, expected_version=version, may_repeat=key is not None)
    return json_response(view, headers=etag(view.version))


@route(
    "DELETE",
    "/v1/secrets/{secret}",
    role="editor",
    scope=scopes.in_handler,
    audit="delete_secret",
    responses={204: Response("The secret was deleted.")},
    errors=(409,),
)
async def delete(
    api: Scheduler, secret: str, team: Owner, version: IfMatch, force: Annotated[bool | None, FORCE]
) -> web.Response:
    """Delete a secret.

    If jobs or the team's notifications refer to the secret, the response is 409 and names them.
    """
    await api.secrets.delete(secret, team=scopes.one_team(team), expected_version=version, force=bool(force))
    return web.Response(status=204)
