"""Limits on concurrent requests, shared fairly between tenants such as teams (see docs/reference/limits.md)."""

import asyncio
from contextlib import suppress

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from httpapi.formats.problem import SAFE_METHODS
from httpapi.framework.parsing import BODY_BYTES_MAX
from httpapi.framework.respond import WRITE_S
from httpapi.framework.routing import endpoint_of
from httpapi.framework.time_slices import TimeSlices
from httpapi.middleware.connections import CONNECTIONS
from node.base.clock import cpu_time_s
from node.base.worker_protocol import CONNECT_PATH
from node.interface.access import CALLER, HAS_CLIENT_LEFT
from node.interface.errors import NotFound, Overloaded
from node.interface.shared_limit import TENANT, UNAUTHENTICATED, Hold, SharedLimit, Tenant
from node.service.scheduler import Scheduler

REQUESTS_MAX = 2_048
"""Concurrent requests on a node, including streams and forwarded requests."""
WRITES_MAX = 512
"""Maximum concurrent writes. One tenant may use half, which is about one batch of Raft log writes."""
POLLS_MAX = 4_096
"""Open polls of task workers. They mostly wait, so they must not use up the limits above."""
REJECTION_DELAY_S = 0.2
"""Delay before sending a 429, which slows down clients that ignore Retry-After."""
SMALL_BODY_BYTES = 64 * 1024
"""A larger request or response body counts against BODY_MEMORY_BYTES, and keeps its request slot until it is sent."""
BODY_MEMORY_BYTES = 64 * 1024 * 1024
"""Memory limit for large request bodies. Large responses have a separate limit of the same size."""
UNCOUNTED_PATHS = frozenset({"/healthz", "/readyz", "/metrics"})


def with_tenant(scheduler: Scheduler) -> Middleware:
    """Return middleware that sets TENANT, which is charged for the request, and HAS_CLIENT_LEFT. It needs CALLER."""

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        tenant = await _tenant_of(request, scheduler)
        request.app[CONNECTIONS].assign(request.transport, tenant)
        previous = TENANT.set(tenant)
        previous_check = HAS_CLIENT_LEFT.set(lambda: request.transport is None or request.transport.is_closing())
        try:
            return await handler(request)
        finally:
            HAS_CLIENT_LEFT.reset(previous_check)
            TENANT.reset(previous)

    return middleware


async def _tenant_of(request: web.Request, scheduler: Scheduler) -> Tenant:
    caller = CALLER.get()
    if caller is None:
        return UNAUTHENTICATED
    if caller.fence_token is not None:
        with suppress(NotFound):
            run, _ = await scheduler.runs.get(request.match_info["run_id"], consistency="local")
            return Tenant(f"targets of team {run.team}")
        return UNAUTHENTICATED
    if caller.team is None:
        return Tenant(f"caller {caller.name}", is_admin=caller.may("admin"))
    # A team's admins must be able to revoke a token that fills the team's share.
    return Tenant(f"admins of team {caller.team}" if caller.may("admin") else f"team {caller.team}")


def bounded(slices: TimeSlices) -> Middleware:
    """Run handlers in time slices. Respond with 429, before reading the body, to a tenant that is over its share."""
    requests = SharedLimit("concurrent requests", REQUESTS_MAX)
    writes = SharedLimit("concurrent writes", WRITES_MAX)
    polls = SharedLimit("open polls", POLLS_MAX)
    uploads = SharedLimit("large request bodies", BODY_MEMORY_BYTES)
    downloads = SharedLimit("large unread responses", BODY_MEMORY_BYTES)
    # Workers renew leases, so they do not queue behind clients, and their slices do not shrink on a busy machine.
    # The tasks that a worker's message starts also carry the renewals of other workers.
    worker_slices = TimeSlices(cpu_time_s, covers_tasks=False)

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.path in UNCOUNTED_PATHS:
            return await (slices.run(handler(request)) if request.path == "/metrics" else handler(request))
        if request.path == CONNECT_PATH:  # A worker stays connected, so it counts only against the connection limit.
            return await worker_slices.run(handler(request))
        holds: list[Hold] = []
        try:
            try:
                is_poll = request.method == "POST" and request.path[-5:] == ":poll"
                holds.append((polls if is_poll else requests).hold())
                if request.method not in SAFE_METHODS and not is_poll:
                    holds.append(writes.hold())
            except Overloaded:
                _release(holds)
                await asyncio.sleep(REJECTION_DELAY_S)
                raise
            if (size := _body_bytes_max(request)) > SMALL_BODY_BYTES:
                holds.append(await uploads.wait(size))
            response = await slices.run(handler(request))
            if not response.prepared and (size := response.content_length or 0) > SMALL_BODY_BYTES:
                if _is_read(request):  # a write has taken effect, so its response cannot be rejected
                    holds.append(downloads.hold(size))
                await _send(request, response)
            return response
        finally:
            _release(holds)

    return middleware


def _is_read(request: web.Request) -> bool:
    endpoint = endpoint_of(request.match_info.handler)
    return request.method in SAFE_METHODS or (endpoint is not None and endpoint.role == "viewer")


def _release(holds: list[Hold]) -> None:
    while holds:
        holds.pop().release()


def _body_bytes_max(request: web.Request) -> int:
    """Return the most bytes that the body can take in memory: BODY_BYTES_MAX if it is chunked or compressed."""
    if not request.body_exists:
        return 0
    if request.content_length is None or "Content-Encoding" in request.headers:
        return BODY_BYTES_MAX
    return min(request.content_length, BODY_BYTES_MAX)


async def _send(request: web.Request, response: web.StreamResponse) -> None:
    try:
        async with asyncio.timeout(WRITE_S):
            await response.prepare(request)
            await response.write_eof()
    except TimeoutError, ConnectionError:
        if request.transport is not None:
            request.transport.abort()
