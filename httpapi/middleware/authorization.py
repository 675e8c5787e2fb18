"""Who calls, and whether they may: before anything of a request is looked at.

A role is judged here, by the call alone; a team where the thing is known (scoped.py). What is found out stands in
CALLER while the request is worked on.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from httpapi.middleware.roles import Need, need_of
from httpapi.wire.problem import Forbidden
from node.interface import ANONYMOUS, CALLER, Caller, HoraeError, Scheduler, Unauthorized, Unavailable

SCHEME = "bearer"
OPEN_DEFAULT = ("healthz", "readyz")
"""They tell nobody's business; the metrics name teams."""
ATTEMPT_TOKEN_PREFIX = "hrc_"
_LOOK_AGAIN: web.RequestKey[partial[Any]] = web.RequestKey("look_again", partial)
TARGET = "target"
"""The id of callers that show the token of an attempt."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Access:
    """`asks_tokens` False: tokens are required only if the cluster says so. `open_probes`: which of healthz,
    readyz and metrics need no token all the same."""

    asks_tokens: bool = False
    open_probes: Collection[str] = OPEN_DEFAULT


def authorized(scheduler: Scheduler, access: Access) -> Middleware:
    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        caller = await _caller(request, scheduler, access)
        # A connection's requests share a task: what one was must not be what the next one is.
        before = CALLER.set(caller)
        try:
            return await handler(request)
        finally:
            CALLER.reset(before)

    return middleware


async def _caller(request: web.Request, scheduler: Scheduler, access: Access) -> Caller | None:
    """Raises Unauthorized or Forbidden. None for what anybody may."""
    need = need_of(request)
    if need == "nothing" or (need == "probe" and request.path.strip("/") in access.open_probes):
        return None
    if not access.asks_tokens and await _is_anonymous(request, scheduler):
        request[_LOOK_AGAIN] = partial(_check_still_open, scheduler)
        return Caller(caller_id=ANONYMOUS, name=ANONYMOUS, role="admin", address=_address(request))
    text = _shown(request)
    if need == "attempt" and text.startswith(ATTEMPT_TOKEN_PREFIX):
        return _of_target(request, scheduler, text)
    request[_LOOK_AGAIN] = partial(scheduler.caller_of, text)
    caller = replace(await scheduler.caller_of(text), address=_address(request), credential=f"Bearer {text}")
    _check_role(caller, need)
    return caller


async def _is_anonymous(request: web.Request, scheduler: Scheduler) -> bool:
    """Return whether to serve the request without authentication. A node that cannot know accepts only tokens."""
    try:
        return not await scheduler.requires_tokens()
    except Unavailable:
        if "Authorization" in request.headers:
            return False
        raise


async def _check_still_open(scheduler: Scheduler) -> None:
    if await scheduler.requires_tokens():
        raise Unauthorized


async def still_may(request: web.Request) -> bool:
    """Whether the token that a request came with is good yet; as far as this node can tell."""
    look_again = request.get(_LOOK_AGAIN)
    if look_again is None:
        return True
    try:
        await look_again()
    except Unauthorized:
        return False
    except HoraeError:
        return True
    return True


def _shown(request: web.Request) -> str:
    """The token of the request. Raises Unauthorized."""
    scheme, _, text = request.headers.get("Authorization", "").partition(" ")
    if scheme.lower() != SCHEME or not text.strip():
        raise Unauthorized
    return text.strip()


def _of_target(request: web.Request, scheduler: Scheduler, text: str) -> Caller:
    run_id = request.match_info["run_id"]
    fence_token = scheduler.fence_of(run_id, text)
    if fence_token is None:
        raise Unauthorized("This is not the token that the target of an attempt of this run was handed.")
    return Caller(
        caller_id=TARGET, name=f"target of {run_id}", role="viewer", fence_token=fence_token, address=_address(request)
    )


def _check_role(caller: Caller, need: Need) -> None:
    least = {"attempt": "operator", "probe": "viewer", "nothing": "viewer"}.get(need, need)
    if not caller.may(least):  # type: ignore[arg-type]  # the names that are no roles are replaced above
        raise Forbidden(f"This needs the role {least}; the token {caller.name} has the role {caller.role}.")


def _address(request: web.Request) -> str:
    return request.remote or ""
