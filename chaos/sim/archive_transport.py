"""The simulated transport for archive requests between nodes, which a real node sends over HTTP."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from functools import partial
from typing import Any, cast

from chaos.sim.network import Network
from chaos.workload.requests import Call, NodeUnreachable
from node.interface import HoraeError, Scheduler

CONNECT_S = 3.0
"""Time after which a request over a cut link fails."""


class ArchiveTransport:
    """Sends one node's requests. `call` runs a request in another node's process."""

    def __init__(
        self, node: str, network: Network, delay_s: float, call: Callable[[str, Call], Awaitable[Any]]
    ) -> None:
        self._node = node
        self._network = network
        self._delay_s = delay_s
        self._call = call

    def __call__(self, address: str, signed: bytes) -> AsyncGenerator[bytes]:
        return cast(AsyncGenerator[bytes], _Response(partial(self._request, address, signed)))

    async def _request(self, address: str, signed: bytes) -> bytes:
        peer = address.partition(":")[0]

        async def serve(service: Scheduler) -> bytes:
            return b"".join([part async for part in service.archive.serve_peer(signed)])

        await self._travel(self._node, peer)
        try:
            response: bytes = await self._call(peer, serve)
        except (NodeUnreachable, HoraeError) as error:
            raise OSError(str(error)) from None
        await self._travel(peer, self._node)
        return response

    async def _travel(self, source: str, destination: str) -> None:
        await asyncio.sleep(self._delay_s)
        if (source, destination) in self._network.cut:
            await asyncio.sleep(CONNECT_S)
            raise OSError("timed out")


class _Response:
    """A response in one part. An async generator could not be closed when its killed process is cleaned up."""

    def __init__(self, request: Callable[[], Awaitable[bytes]]) -> None:
        self._pending = [request]

    def __aiter__(self) -> _Response:
        return self

    async def __anext__(self) -> bytes:
        if not self._pending:
            raise StopAsyncIteration
        return await self._pending.pop()()

    async def aclose(self) -> None:
        self._pending.clear()
