"""Per-client rate limits, implemented as token buckets.

The concurrency limits in request_limits.py protect the node. These stop one client from using all of its capacity.
"""

import asyncio
import ipaddress
import math
from collections import OrderedDict
from collections.abc import Callable
from functools import lru_cache

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from httpapi.formats.problem import TooMany
from httpapi.framework.proxy import PROXY, client_address
from httpapi.middleware.request_limits import UNCOUNTED_PATHS
from node.interface.errors import Unauthorized
from node.interface.shared_limit import TENANT

V6_PREFIX = 64
"""IPv6 prefix length that identifies a client, which usually controls the whole subnet."""

BURST_S = 2.0
"""A client may send this many seconds' worth of requests in one burst."""
CLIENTS_MAX = 10_000
"""Clients that are tracked. The least recently seen one is evicted and starts again with a full bucket."""


class RateLimit:
    """One token bucket per client, refilled at `per_s` tokens per second. `clock` returns monotonic seconds."""

    def __init__(self, per_s: float, clock: Callable[[], float], burst: float | None = None) -> None:
        self._per_s = per_s
        self._burst = burst or max(per_s * BURST_S, 1.0)
        self._clock = clock
        self._buckets: OrderedDict[str, tuple[float, float]] = OrderedDict()

    def wait_s(self, client: str) -> float:
        """Take a token and return 0. If there is none, return the seconds until the next one."""
        now_s = self._clock()
        tokens, at_s = self._buckets.pop(client, (self._burst, now_s))
        tokens = min(self._burst, tokens + (now_s - at_s) * self._per_s)
        wait_s = 0.0 if tokens >= 1 else (1 - tokens) / self._per_s
        self._buckets[client] = (tokens if wait_s else tokens - 1, now_s)
        if len(self._buckets) > CLIENTS_MAX:
            self._buckets.popitem(last=False)
        return wait_s


def loop_time_s() -> float:
    return asyncio.get_running_loop().time()


@lru_cache(maxsize=1024)
def client_of(address: str | None) -> str | None:
    """Return the rate limit key for an IP address, or None for loopback."""
    try:
        found = ipaddress.ip_address((address or "").partition("%")[0])
    except ValueError:
        return address or "unknown"
    mapped = found.ipv4_mapped if isinstance(found, ipaddress.IPv6Address) else None
    found = mapped or found
    if found.is_loopback:
        return None
    if found.version == 6:
        return str(ipaddress.ip_network((found, V6_PREFIX), strict=False).network_address)
    return str(found)


def rate_limited(per_s: float) -> Middleware:
    """Limit the request rate per address and tenant, so that teams behind one proxy do not share a bucket."""
    check = _rate_check(per_s)

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        check(request)
        return await handler(request)

    return middleware


def failures_rate_limited(per_s: float) -> Middleware:
    """Limit the rate of failed authentications per address. Valid tokens from that address are not affected."""
    check = _rate_check(per_s)

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        try:
            return await handler(request)
        except Unauthorized as error:
            if error.definite:
                check(request)
            raise

    return middleware


def _rate_check(per_s: float) -> Callable[[web.Request], None]:
    """Return a function that counts a request and raises TooMany above the rate. Probes and metrics are exempt."""
    limit = RateLimit(per_s, loop_time_s)

    def check(request: web.Request) -> None:
        client = client_of(client_address(request))
        if client is None and (proxy := request.app.get(PROXY)) is not None and proxy.public_url:
            client = "localhost"  # not exempt: this may be a proxy that does not send X-Forwarded-For
        if per_s and client is not None and request.path not in UNCOUNTED_PATHS:
            wait_s = limit.wait_s(f"{client} {TENANT.get().name}")
            if wait_s:
                raise TooMany(
                    f"The client {client} exceeded {per_s:g} requests per second (requests_per_s). "
                    "Wait for the time in Retry-After. To create many jobs, use POST /v1/jobs:batch.",
                    retry_after_s=math.ceil(wait_s),
                )

    return check
