"""The simulated transport for archive requests between nodes, which a real node sends over HTTP."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Any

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

    async def __call__(self, address: str, signed: bytes) -> AsyncGenerator[bytes]:
        peer = address.partition(":")[0]

        async def serve(service: Scheduler) -> bytes:
            return b"".join([part async for part in service.archive.serve_peer(signed)])

        await self._travel(self._node, peer)
        try:
            response = await self._call(peer, serve)
        except (NodeUnreachable, HoraeError) as error:
            raise OSError(str(error)) from None
        await self._travel(peer, self._node)
        yield response

    async def _travel(self, source: str, destination: str) -> None:
        await asyncio.sleep(self._delay_s)
        if (source, destination) in self._network.cut:
            await asyncio.sleep(CONNECT_S)
            raise OSError("timed out")
