"""End open requests and streams whose token has been revoked or has expired."""

from __future__ import annotations

import asyncio

from aiohttp import web
from aiohttp.typedefs import Handler

from httpapi.middleware.authorization import is_still_authorized
from node.interface.access import CALLER, CLUSTER_KEY
from node.interface.errors import Unauthorized

RECHECK_S = 1.0
BACKUP_PATH = "/v1/cluster/snapshot"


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
