"""Charge each request to a tenant and admit it within that tenant's share (docs/limits.md)."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack, suppress

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from httpapi.answers import WRITE_S
from httpapi.connections import CONNECTIONS
from httpapi.problem import SAFE_METHODS
from httpapi.time_slices import TimeSlices
from node.interface import CALLER, TENANT, UNAUTHENTICATED, NotFound, Overloaded, Scheduler, SharedLimit, Tenant

REQUESTS_MAX = 2_048
"""Concurrent requests on a node, including streams and forwarded requests."""
WRITES_MAX = 512
"""Concurrent writes. A single tenant gets up to half: about one group commit."""
REFUSAL_WAIT_S = 0.2
"""Delay before a 429, so that clients that ignore Retry-After do not become the load."""
BUFFERED_BYTES_MAX = 64 * 1024
"""A larger response keeps its request slot until the client has read it."""
UNCOUNTED_PATHS = frozenset({"/healthz", "/readyz", "/metrics"})


def with_tenant(scheduler: Scheduler) -> Middleware:
    """Set TENANT for the request. Must follow authentication."""

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        tenant = await _tenant_of(request, scheduler)
        request.app[CONNECTIONS].assign(request.transport, tenant)
        previous = TENANT.set(tenant)
        try:
            return await handler(request)
        finally:
            TENANT.reset(previous)

    return middleware


async def _tenant_of(request: web.Request, scheduler: Scheduler) -> Tenant:
    caller = CALLER.get()
    if caller is None:
        return UNAUTHENTICATED
    if caller.fence_token is not None:
        with suppress(NotFound):
            run, _ = await scheduler.run(request.match_info["run_id"], consistency="local")
            return Tenant(f"targets of team {run.team}")
        return UNAUTHENTICATED
    if caller.team is None:
        return Tenant(f"caller {caller.name}", is_admin=caller.may("admin"))
    # A team's admins must be able to revoke a token that fills the team's share.
    return Tenant(f"admins of team {caller.team}" if caller.may("admin") else f"team {caller.team}")


def bounded(slices: TimeSlices, requests_max: int, writes_max: int) -> Middleware:
    """Run handlers in time slices. Respond with 429, before reading the body, to a tenant that is over its share."""
    requests = SharedLimit("concurrent requests", requests_max)
    writes = SharedLimit("concurrent writes", writes_max)

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.path in UNCOUNTED_PATHS:
            return await (slices.run(handler(request)) if request.path == "/metrics" else handler(request))
        with ExitStack() as slots:
            try:
                slots.enter_context(requests.hold())
                if request.method not in SAFE_METHODS:
                    slots.enter_context(writes.hold())
            except Overloaded:
                slots.close()
                await asyncio.sleep(REFUSAL_WAIT_S)
                raise
            response = await slices.run(handler(request))
            if not response.prepared and (response.content_length or 0) > BUFFERED_BYTES_MAX:
                await _send(request, response)
            return response

    return middleware


async def _send(request: web.Request, response: web.StreamResponse) -> None:
    try:
        async with asyncio.timeout(WRITE_S):
            await response.prepare(request)
            await response.write_eof()
    except (TimeoutError, ConnectionError):
        if request.transport is not None:
            request.transport.abort()
