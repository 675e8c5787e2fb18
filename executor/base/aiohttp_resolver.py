"""The DNS cache for aiohttp. It has its own module so that validating a target does not import aiohttp."""

import socket

from aiohttp.abc import AbstractResolver, ResolveResult

from executor.base.resolver import REFRESH_WAIT_S, AddressCache


class CachingResolver(AbstractResolver):
    """An `AddressCache` for aiohttp's connectors. It never waits long, because a worker's lease would run out."""

    def __init__(self) -> None:
        self.cache = AddressCache(idle_wait_s=REFRESH_WAIT_S)

    async def resolve(self, host: str, port: int = 0, family: int = socket.AF_UNSPEC) -> list[ResolveResult]:
        flags = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV
        return [
            ResolveResult(hostname=host, host=str(address[0]), port=port, family=kind, proto=proto, flags=flags)
            for kind, _, proto, _, address in await self.cache.resolve(host, port)
        ]

    async def close(self) -> None:
        self.cache.close()
