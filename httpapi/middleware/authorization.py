"""Authenticate the caller and check the route's role, before any of the request is parsed.

An open request or stream ends when its token is revoked or expires.
"""

import asyncio
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from httpapi.formats.problem import Forbidden
from httpapi.framework.proxy import client_address
from httpapi.framework.routing import SCHEDULER, TOKEN_ONLY_ROLES, RouteRole, endpoint_of
from httpapi.sso.sign_on import SIGN_ON, session_token
from node.interface.access import CALLER, Caller
from node.interface.errors import HoraeError, Unauthorized, Unavailable
from node.service.scheduler import Scheduler
from statemachine.model.records import ALL_TEAMS, ANONYMOUS, CLUSTER_KEY, TokenRole

SCHEME = "bearer"
OPEN_DEFAULT = ("healthz", "readyz")
"""Probes that need no token by default. Metrics do need one, because they contain team names."""
ATTEMPT_TOKEN_PREFIX = "hrc_"
TEAM_HEADER = "Horae-Team"
TARGET = "target"
"""The caller ID given to requests that authenticate with an attempt's completion token."""
_AUTHENTICATED = web.RequestKey("authenticated", Caller)
_RECHECK: web.RequestKey[partial[Any]] = web.RequestKey("recheck", partial)

RECHECK_S = 1.0
BACKUP_PATH = "/v1/cluster/snapshot"


@dataclass(frozen=True, kw_only=True, slots=True)
class Access:
    """A node's authentication settings."""

    requires_tokens: bool = False
    """Require tokens even if the cluster does not."""
    open_probes: Collection[str] = OPEN_DEFAULT
    """The probes (healthz, readyz, metrics) that never need a token."""


def authorized(scheduler: Scheduler, access: Access) -> Middleware:
    """Set CALLER for the request, or respond with 401 or 403."""

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        caller = await _authorize(request, scheduler, access)
        # Requests on one connection share a task, so the caller must not carry over to the next one.
        previous = CALLER.set(caller)
        try:
            return await handler(request)
        finally:
            CALLER.reset(previous)

    return middleware


async def is_still_authorized(request: web.Request) -> bool:
    """Return False if the request's credentials have become invalid. Return True if this node cannot tell."""
    recheck = request.get(_RECHECK)
    try:
        if recheck is not None:
            await recheck()
    except HoraeError as error:
        return not isinstance(error, Unauthorized)
    return True


class TokenRevoked(Unauthorized):
    """The token was revoked or expired while the request was in progress."""

    definite = False


@web.middleware
async def until_revoked(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Cancel the handler once its token is invalid: respond with 401, or drop a response that has already started."""
    caller = CALLER.get()
    # A large backup can outlast a token derived from the cluster secret, and such tokens cannot be revoked anyway.
    # The gateway checks each worker token once for all its connections.
    if caller is None or caller.role == "worker" or (caller.caller_id == CLUSTER_KEY and request.path == BACKUP_PATH):
        return await handler(request)
    try:
        async with asyncio.timeout(None) as scope:
            watchers: list[asyncio.Task[None]] = []
            timer = asyncio.get_running_loop().call_later(  # Most requests end before they need a task.
                RECHECK_S, lambda: watchers.append(asyncio.create_task(_watch(request, scope)))
            )
            try:
                return await handler(request)
            finally:
                timer.cancel()
                for watcher in watchers:
                    watcher.cancel()
    except TimeoutError:
        if not scope.expired():
            raise
        if request.writer.output_size and request.transport is not None:
            request.transport.abort()
        raise TokenRevoked from None


async def _watch(request: web.Request, scope: asyncio.Timeout) -> None:
    while await is_still_authorized(request):  # noqa: ASYNC110  (there is no event to wait for)
        await asyncio.sleep(RECHECK_S)
    scope.reschedule(0)


async def _authorize(request: web.Request, scheduler: Scheduler, access: Access) -> Caller | None:
    """Return the caller, or None for a public route. Raise Unauthorized or Forbidden."""
    role, address = _route_role(request), client_address(request)
    if role == "public" or (role == "probe" and request.path.strip("/") in access.open_probes):
        return None
    if role not in TOKEN_ONLY_ROLES and not access.requires_tokens and await _is_anonymous(request, scheduler):
        request[_RECHECK] = partial(_check_still_open, scheduler)
        return Caller(caller_id=ANONYMOUS, name=ANONYMOUS, role="admin", address=address)
    token = _bearer_token(request)
    if role == "attempt" and token.startswith(ATTEMPT_TOKEN_PREFIX):
        caller = request[_AUTHENTICATED] = _target_caller(scheduler, request.match_info["run_id"], token, address)
        return caller
    is_jwt = "." in token and request.app[SIGN_ON].providers
    authenticate = request.app[SIGN_ON].authenticate if is_jwt else scheduler.tokens.authenticate
    request[_RECHECK] = partial(authenticate, token)
    caller = replace(await authenticate(token), address=address, credential=f"Bearer {token}")
    if caller.roles and (team := request.headers.get(TEAM_HEADER)) in caller.roles and team != ALL_TEAMS:
        caller = replace(caller, default_team=team)
    request[_AUTHENTICATED] = caller
    return _with_role(caller, role)


def record_denial(request: web.Request, error: HoraeError) -> None:
    """Log and audit an error of the request, if it is about the caller's credentials or permissions."""
    if isinstance(error, Unauthorized | Forbidden):
        route = request.match_info.route
        operation = "unknown path" if route.resource is None else f"{route.method} {route.resource.canonical}"
        request.app[SCHEDULER].audit.denials.record(
            request.get(_AUTHENTICATED), client_address(request), operation, error
        )


@contextmanager
def acting_as(role: RouteRole) -> Iterator[None]:
    """Authorize the current caller as a route with this role would. Raise Forbidden."""
    caller = CALLER.get()
    previous = CALLER.set(caller and _with_role(caller, role))
    try:
        yield
    finally:
        CALLER.reset(previous)


def _with_role(caller: Caller, role: RouteRole) -> Caller:
    if role == "cluster-key":
        if caller.caller_id != CLUSTER_KEY:
            raise Forbidden("This operation needs a token from the cluster secret (cluster-key). Run it on a member.")
        return caller
    minimum: TokenRole = "operator" if role == "attempt" else "viewer" if role in ("probe", "public") else role
    if caller.roles:
        caller = caller.limited_to(minimum)
    if not caller.may(minimum):
        who = caller.name if caller.roles else f"the token {caller.name}"
        raise Forbidden(f"This operation needs the role {minimum}; {who} has the role {caller.describe_roles()}.")
    return caller


def _route_role(request: web.Request) -> RouteRole:
    if request.match_info.http_exception is not None:
        return "viewer"  # 404 and 405 are shown only to authenticated callers
    endpoint = endpoint_of(request.match_info.handler)
    if endpoint is None:  # added to the application directly, bypassing `Routes`
        raise Forbidden("This route declares no role and scope, so all access is denied.")
    return endpoint.role


async def _is_anonymous(request: web.Request, scheduler: Scheduler) -> bool:
    """Return True if the cluster needs no token. If that is unknown, raise Unavailable unless a token was sent."""
    try:
        return not await scheduler.tokens.are_required()
    except Unavailable:
        if "Authorization" in request.headers:
            return False
        raise


async def _check_still_open(scheduler: Scheduler) -> None:
    if await scheduler.tokens.are_required():
        raise Unauthorized


def _bearer_token(request: web.Request) -> str:
    scheme, _, token = request.headers.get("Authorization", "").partition(" ")
    if not (token := token.strip() if scheme.lower() == SCHEME else session_token(request)):
        raise Unauthorized
    return token


def _target_caller(scheduler: Scheduler, run_id: str, token: str, address: str) -> Caller:
    fence_token = scheduler.tokens.verify_completion_token(run_id, token)
    if fence_token is None:
        raise Unauthorized("The completion token is not valid for this run. Use the token sent with the attempt.")
    return Caller(caller_id=TARGET, name=f"target of {run_id}", role="viewer", fence_token=fence_token, address=address)
