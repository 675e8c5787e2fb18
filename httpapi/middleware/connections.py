"""Bound open connections and the parsing of their data, so that clients cannot use up file descriptors or the loop."""

import asyncio
import resource
from collections.abc import Callable

from aiohttp import web

from executor.base.fair_queue import FairQueue
from node.interface.shared_limit import UNAUTHENTICATED, Tenant

CONNECTIONS_MAX = 4_096
PARSING_S = 0.02
"""Time for parsing received data per loop iteration. A read of tiny frames or chunks costs about a millisecond."""


class Connections:
    """Open connections, grouped by the tenant of their latest request.

    The tenant of a new connection is not known yet, so rejecting it could lock out an admin. At the limit, the tenant
    with the most connections loses its least recently used one instead.
    """

    def __init__(self) -> None:
        descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._capacity = min(CONNECTIONS_MAX, descriptors // 2)
        self._tenants: dict[asyncio.Transport, Tenant] = {}
        self._by_tenant: dict[Tenant, dict[asyncio.Transport, None]] = {}
        self._deferred: FairQueue[Tenant, Callable[[], None]] = FairQueue()
        self._parsing_s = 0.0
        self._is_scheduled = False

    def add(self, transport: asyncio.Transport) -> None:
        """Track a new connection, closing another one if the limit is reached."""
        if len(self._tenants) >= self._capacity:
            largest = max(self._by_tenant.values(), key=len)
            evicted = next(iter(largest))
            self.remove(evicted)
            evicted.abort()
        self._insert(transport, UNAUTHENTICATED)

    def assign(self, transport: asyncio.Transport | None, tenant: Tenant) -> None:
        """Charge a tracked connection to `tenant` and mark it as recently used."""
        if transport in self._tenants:
            self.remove(transport)
            self._insert(transport, tenant)

    def remove(self, transport: asyncio.Transport) -> None:
        """Stop tracking a connection; unknown ones are ignored."""
        tenant = self._tenants.pop(transport, None)
        if tenant is not None:
            del self._by_tenant[tenant][transport]
            if not self._by_tenant[tenant]:
                del self._by_tenant[tenant]

    @property
    def may_parse(self) -> bool:
        """True if this iteration of the event loop has time left for `parse`."""
        return self._parsing_s < PARSING_S

    def parse(self, parser: Callable[[bytes], None], data: bytes) -> None:
        """Call `parser` and count its time."""
        self._schedule()
        clock = asyncio.get_running_loop().time
        started_s = clock()
        parser(data)
        self._parsing_s += clock() - started_s

    def defer(self, transport: asyncio.Transport, callback: Callable[[], None]) -> None:
        """Call `callback` in a later iteration, when it `may_parse`. Tenants take turns."""
        self._deferred.push(self._tenants.get(transport, UNAUTHENTICATED), callback)
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._start_iteration)

    def _start_iteration(self) -> None:
        self._is_scheduled, self._parsing_s = False, 0.0
        while self._deferred and self.may_parse:
            self._schedule()
            callback = self._deferred.pop()
            callback()

    def _insert(self, transport: asyncio.Transport, tenant: Tenant) -> None:
        self._tenants[transport] = tenant
        self._by_tenant.setdefault(tenant, {})[transport] = None


CONNECTIONS = web.AppKey("connections", Connections)
