"""DNS lookups for targets, each on its own thread, and a cache of their results.

The event loop's `getaddrinfo` runs only a few lookups at a time, so a few names whose name servers never respond would
delay the requests of every team.
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from aiohappyeyeballs import AddrInfoType

from executor.http.urls import InvalidUrl

LOOKUPS_MAX = 1024
"""Maximum concurrent DNS lookups. It exceeds the limit on HTTP attempts, since a lookup can outlive its attempt."""
RESOLVE_CACHE_S = 10.0
HOSTS_CACHED_MAX = 1024

Resolver = Callable[[str, int], Awaitable[Sequence[AddrInfoType]]]
"""Returns the addresses of a host name and port, as `getaddrinfo` does. Raises OSError."""

_THREADS = ThreadPoolExecutor(LOOKUPS_MAX, thread_name_prefix="dns")
"""Threads are created on demand."""


async def system_resolver(host: str, port: int) -> Sequence[AddrInfoType]:
    """Resolve a name through the C library."""
    arguments = (host, port, socket.AF_UNSPEC, socket.SOCK_STREAM, 0, socket.AI_ADDRCONFIG)
    return await asyncio.wrap_future(_THREADS.submit(socket.getaddrinfo, *arguments))


class AddressCache:
    """Recent addresses by host and port. Concurrent requests share a lookup, and failures are not cached."""

    def __init__(self, resolver: Resolver) -> None:
        self._resolver = resolver
        self._cached: OrderedDict[tuple[str, int], tuple[float, deque[AddrInfoType]]] = OrderedDict()
        self._lookups: dict[tuple[str, int], asyncio.Task[deque[AddrInfoType]]] = {}

    async def resolve(self, host: str, port: int) -> list[AddrInfoType]:
        """Return the addresses, rotated on each call to spread the connections. Raises OSError or InvalidUrl."""
        expires_s, addresses = self._cached.get((host, port), (0.0, None))
        if addresses is None or asyncio.get_running_loop().time() >= expires_s:
            addresses = await asyncio.shield(self._lookups.get((host, port)) or self._start_lookup(host, port))
        ordered = list(addresses)
        addresses.rotate(-1)
        return ordered

    def close(self) -> None:
        for lookup in self._lookups.values():
            lookup.cancel()

    def _start_lookup(self, host: str, port: int) -> asyncio.Task[deque[AddrInfoType]]:
        lookup = self._lookups[host, port] = asyncio.create_task(self._look_up(host, port))
        lookup.add_done_callback(lambda _: lookup.cancelled() or lookup.exception())  # every waiter may have left
        return lookup

    async def _look_up(self, host: str, port: int) -> deque[AddrInfoType]:
        try:
            addresses = deque(_literal(host, port) or await self._resolver(host, port))
        finally:
            del self._lookups[host, port]
        self._cached[host, port] = asyncio.get_running_loop().time() + RESOLVE_CACHE_S, addresses
        self._cached.move_to_end((host, port))
        if len(self._cached) > HOSTS_CACHED_MAX:
            self._cached.popitem(last=False)
        return addresses


def _literal(host: str, port: int) -> list[AddrInfoType]:
    """Return the address that `host` spells, or nothing for a host name. Raises InvalidUrl for forms like 127.1."""
    if ":" in host:
        return [(socket.AF_INET6, socket.SOCK_STREAM, 0, "", (host, port, 0, 0))]
    if not host.replace(".", "").isdigit():
        return []
    try:
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (str(ipaddress.IPv4Address(host)), port))]
    except ValueError:
        raise InvalidUrl("has an IP address in a non-standard form") from None
