"""DNS lookups for targets, each on its own thread.

The event loop's `getaddrinfo` runs only a few lookups at a time, so a few names whose name servers never respond would
delay the requests of every team.
"""

from __future__ import annotations

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor

from aiohttp.abc import AbstractResolver, ResolveResult

LOOKUPS_MAX = 1024
"""Maximum concurrent DNS lookups. It exceeds the limit on HTTP attempts, since a lookup can outlive its attempt."""

_THREADS = ThreadPoolExecutor(LOOKUPS_MAX, thread_name_prefix="dns")
"""Threads are created on demand."""
_NUMERIC = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV


class SystemResolver(AbstractResolver):
    """Resolves names through the C library. Raises OSError for a name that cannot be resolved."""

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        return await asyncio.wrap_future(_THREADS.submit(_look_up, host, port, family))

    async def close(self) -> None:
        """The threads are shared, so there is nothing to release."""


def _look_up(host: str, port: int, family: socket.AddressFamily) -> list[ResolveResult]:
    results = []
    for found, _, proto, _, address in socket.getaddrinfo(
        host, port, family, socket.SOCK_STREAM, 0, socket.AI_ADDRCONFIG
    ):
        scope = f"%{address[3]}" if len(address) == 4 and address[3] else ""
        ip = f"{address[0]}{scope}"
        results.append(ResolveResult(hostname=host, host=ip, port=port, family=found, proto=proto, flags=_NUMERIC))
    return results
