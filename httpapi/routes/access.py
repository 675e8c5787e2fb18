"""Routes of API tokens and of the audit log."""

from functools import partial
from typing import Annotated, Literal

import msgspec
from aiohttp import web

from httpapi.formats import render
from httpapi.formats.operations import Response
from httpapi.formats.responses import (
    AuditPageResponse,
    CallerResponse,
    RevokedTokensResponse,
    TokenCreatedResponse,
    TokenPageResponse,
)
from httpapi.framework import parameters, scopes
from httpapi.framework.parameters import (
    IdempotencyKey,
    Paging,
    TeamFilter,
)
from httpapi.framework.respond import (
    json_response,
    page_response,
)
from httpapi.framework.routing import Routes
from node.interface.access import AUDIT_VERBS, CALLER
from node.service.audit import AuditFilter
from node.service.scheduler import Scheduler
from node.service.tokens import TokenRequest
from statemachine.model.fields import doc
from statemachine.model.limits import NAME_LENGTH_MAX

route = Routes(tag="tokens")

audit_route = Routes(tag="audit")

OWNER = parameters.text(
    "owner", "Filter by the owner's current or former name, or by the key that ends their token IDs."
)
CALLER_ID = parameters.text("caller", "Filter by the caller's `actor`, name or ID.")
VERB = parameters.choice(
    "verb", "Filter by `action` or `verb`. `put_job` covers creating and updating a job.", Literal[AUDIT_VERBS]
)
ABOUT = parameters.text("about", "Filter by the ID or name of the affected resource.")
FROM = parameters.instant("from", "Only entries at or after this time (RFC 3339 with an offset).")
TO = parameters.range_end("Only entries before this time (RFC 3339 with an offset).")


@route.read("/v1/tokens", Response("A page of tokens.", TokenPageResponse), role="admin", scope=scopes.in_handler)
async def list_tokens(
    api: Scheduler, team: TeamFilter, owner: Annotated[str | None, OWNER], page: Paging
) -> web.Response:
    """List tokens, oldest first.

    The sessions of single sign-on follow the API tokens. Token values are not stored, so they are never returned.
    """
    found = await scopes.list_by_team(partial(api.tokens.list, owner=owner), team, page)
    owners = await api.tokens.owners()
    return page_response(found, lambda token: render.token(token, owners.name_of(token)))


@route(
    "POST",
    "/v1/tokens",
    role="admin",
    scope=scopes.body_team,
    audit="create_token",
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
    owner = (await api.tokens.owners()).name_of(created.token)
    return json_response(render.token(created.token, owner) | {"token": created.text}, status=201)


@route(
    "DELETE",
    "/v1/tokens/{token_id}",
    role="admin",
    scope=scopes.in_handler,
    responses={204: Response("The token was revoked.")},
)
async def revoke(api: Scheduler, token_id: str) -> web.Response:
    """Revoke a token."""
    team = scopes.caller_team()
    if team is not None and (token := await api.tokens.find(token_id)) and scopes.may_access(token.team):
        team = token.team
    await api.tokens.revoke(token_id, team=team)
    return web.Response(status=204)


class RevokeOwnerBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to revoke all tokens of an owner."""

    owner: Annotated[
        str,
        msgspec.Meta(min_length=1, max_length=NAME_LENGTH_MAX),
        doc("The owner's current or former name, or the key that ends their token IDs."),
    ]


@route(
    "POST",
    "/v1/tokens:revoke",
    role="admin",
    scope=scopes.all_teams,
    audit="revoke_owner",
    example={"owner": "alice@example.com"},
    responses={200: Response("The revoked tokens.", RevokedTokensResponse)},
    errors=(404, 409),
)
async def revoke_owner(api: Scheduler, body: RevokeOwnerBody) -> web.Response:
    """Revoke all sessions and tokens of an owner.

    The owner cannot create API tokens for the next five minutes. If several owners have used the name, the request
    fails with 409 and lists their keys.
    """
    revoked, owners = await api.tokens.revoke_owner(body.owner), await api.tokens.owners()
    return json_response({"revoked": [render.token(token, owners.name_of(token)) for token in revoked]})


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


@audit_route.read(
    "/v1/audit", Response("A page of audit entries.", AuditPageResponse), role="admin", scope=scopes.in_handler
)
async def list_entries(
    api: Scheduler,
    team: TeamFilter,
    caller_id: Annotated[str | None, CALLER_ID],
    verb: Annotated[str | None, VERB],
    about: Annotated[str | None, ABOUT],
    from_ms: Annotated[int | None, FROM],
    to_ms: Annotated[int | None, TO],
    page: Paging,
) -> web.Response:
    """List audit log entries.

    Lists the changes that the cluster applied or refused, newest first. Entries do not include request
    bodies. They are kept for 400 days, except for the overflow of bulk changes, which `removed_after` counts. A short
    or empty page can still have a `next_cursor`.
    """
    team = scopes.team_filter(team)
    where = AuditFilter(team=team, caller_id=caller_id, verb=verb, about=about, from_ms=from_ms, to_ms=to_ms)
    found = await api.audit.list(where=where, **page)
    return page_response(found, lambda entry: render.audit_entry(entry, entry.removed_after))
