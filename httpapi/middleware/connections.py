"""Bound open connections, so that clients cannot use up the node's file descriptors."""

from __future__ import annotations

import asyncio
import resource

from aiohttp import web

from node.interface.shared_limit import UNAUTHENTICATED, Tenant

CONNECTIONS_MAX = 4_096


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

    def _insert(self, transport: asyncio.Transport, tenant: Tenant) -> None:
        self._tenants[transport] = tenant
        self._by_tenant.setdefault(tenant, {})[transport] = None


CONNECTIONS = web.AppKey("connections", Connections)
