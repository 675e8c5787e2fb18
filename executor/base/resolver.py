"""DNS lookups, each on its own thread, and a cache that keeps the last good addresses while DNS is down.

The event loop's `getaddrinfo` runs only a few lookups at a time, so a few names whose name servers never respond would
delay the requests of every team.
"""

import asyncio
import logging
import socket
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from aiohappyeyeballs import AddrInfoType

from executor.base.thread_pool import ThreadPool

LOOKUPS_MAX = 1024
"""Maximum concurrent DNS lookups. It exceeds the limit on HTTP attempts, since a lookup can outlive its attempt."""
RESOLVE_CACHE_S = 10.0
HOSTS_CACHED_MAX = 16_384
ADDRESSES_MAX = 64
REFRESH_WAIT_S = 1.0
"""Time that a connection waits for a lookup before it uses the previous addresses."""
IDLE_S, IDLE_REFRESH_WAIT_S = 45.0, 6.0
"""A name that was not used for a while may have moved long ago. Its wait covers a query that is repeated after 5 s."""
_NO_SUCH_NAME = (socket.EAI_NONAME, socket.EAI_NODATA)

Resolver = Callable[[str, int], Awaitable[Sequence[AddrInfoType]]]
"""Returns the addresses of a host name and port, as `getaddrinfo` does. Raises OSError."""

_THREADS = ThreadPool(LOOKUPS_MAX, "dns")
"""Threads are created on demand."""

logger = logging.getLogger(__name__)


async def system_resolver(host: str, port: int) -> Sequence[AddrInfoType]:
    """Resolve a name through the C library."""
    arguments = (host, port, socket.AF_UNSPEC, socket.SOCK_STREAM, 0, socket.AI_ADDRCONFIG)
    return await asyncio.wrap_future(_THREADS.submit(socket.getaddrinfo, *arguments))


@dataclass(slots=True)
class _Entry:
    addresses: deque[AddrInfoType]
    expires_s: float
    is_stale: bool = False


class AddressCache:
    """Addresses by host and port. Concurrent requests share a lookup.

    If a lookup fails or is slow, the previous addresses are used (as in RFC 8767). A name that the name server reports
    as unknown is forgotten, because its address may belong to somebody else by now.
    """

    def __init__(self, resolver: Resolver = system_resolver, idle_wait_s: float = IDLE_REFRESH_WAIT_S) -> None:
        self._idle_wait_s = idle_wait_s
        self._resolver = resolver
        self._cached: OrderedDict[tuple[str, int], _Entry] = OrderedDict()
        self._lookups: dict[tuple[str, int], asyncio.Task[_Entry]] = {}

    async def resolve(self, host: str, port: int) -> list[AddrInfoType]:
        """Return the addresses, rotated on each call to spread the connections. Raises OSError."""
        entry = self._cached.get((host, port))
        if entry is None:
            entry = await asyncio.shield(self._lookup(host, port))
        elif asyncio.get_running_loop().time() >= entry.expires_s:
            entry = await self._refresh(host, port, entry)
        ordered = list(entry.addresses)
        entry.addresses.rotate(-1)
        return ordered

    def prefetch(self, host: str, port: int) -> None:
        """Resolve a name in the background, so that its first connection does not depend on DNS."""
        entry = self._cached.get((host, port))
        if entry is None or asyncio.get_running_loop().time() >= entry.expires_s:
            self._lookup(host, port)

    def close(self) -> None:
        for lookup in self._lookups.values():
            lookup.cancel()

    async def _refresh(self, host: str, port: int, previous: _Entry) -> _Entry:
        loop = asyncio.get_running_loop()
        wait_s = self._idle_wait_s if loop.time() - previous.expires_s > IDLE_S else REFRESH_WAIT_S
        try:
            async with asyncio.timeout(wait_s):
                return await asyncio.shield(self._lookup(host, port))
        except OSError as error:  # includes TimeoutError
            if error.errno in _NO_SUCH_NAME:
                raise
            if not previous.is_stale:
                logger.warning("cannot resolve %r: %s; using its last addresses", host, error.strerror or "timed out")
            previous.is_stale = True
            return previous
        finally:  # Also if the caller's timeout was shorter, so that its retry does not wait again.
            previous.expires_s = loop.time() + RESOLVE_CACHE_S

    def _lookup(self, host: str, port: int) -> asyncio.Task[_Entry]:
        if (lookup := self._lookups.get((host, port))) is None:
            lookup = self._lookups[host, port] = asyncio.create_task(self._look_up(host, port))
            lookup.add_done_callback(lambda done: done.cancelled() or done.exception())  # every waiter may have left
        return lookup

    async def _look_up(self, host: str, port: int) -> _Entry:
        try:
            addresses = deque((await self._resolver(host, port))[:ADDRESSES_MAX])
        except OSError as error:
            if error.errno in _NO_SUCH_NAME:
                self._cached.pop((host, port), None)
            raise
        finally:
            del self._lookups[host, port]
        entry = self._cached[host, port] = _Entry(addresses, asyncio.get_running_loop().time() + RESOLVE_CACHE_S)
        self._cached.move_to_end((host, port))
        if len(self._cached) > HOSTS_CACHED_MAX:
            self._cached.popitem(last=False)
        return entry
