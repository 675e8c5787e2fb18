"""Simulated connections outside Raft: workers to gateways, and archive requests. They obey the network's cuts."""

import asyncio
import random
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Set
from functools import partial
from typing import Any, Protocol, cast

from chaos.sim.environment.network import NO_PROCESS, Link
from chaos.sim.environment.virtual_loop import Process, VirtualLoop
from chaos.workload.requests import Call, NodeUnreachable
from node.base.worker_protocol import ChannelClosed
from node.interface.errors import HoraeError
from node.service.scheduler import Scheduler

RETRANSMIT_S = 0.2
"""Interval at which a frame on a cut link is sent again."""
RESET_RATE = 0.7
"""Fraction of connections that are reset when a process dies. The others fall silent, as after a power cut."""

CONNECT_S = 3.0
"""Time after which a request over a cut link fails."""


class Links(Protocol):
    """The part of a network that these connections use."""

    @property
    def cut(self) -> Set[Link]: ...


class SimulatedChannel:
    """One end of a connection, owned by `process`. It sends over `link`, with a mean latency of `delay_s()`.

    Implements Channel.
    """

    is_backlogged = False

    def __init__(
        self,
        loop: VirtualLoop,
        network: Links,
        link: Link,
        process: Process,
        rng: random.Random,
        delay_s: Callable[[], float],
    ) -> None:
        self.peer = self
        self._loop = loop
        self._network = network
        self._link = link
        self._rng = rng
        self._delay_s = delay_s
        self._in_flight: deque[tuple[float, bytes | None]] = deque()
        """Frames to the peer with their arrival times. None closes the connection."""
        self._received: deque[bytes | None] = deque()
        self._readable = asyncio.Event()
        self._is_closed = False
        if rng.random() < RESET_RATE:
            process.on_exit.append(self.close)

    async def send(self, frame: bytes) -> None:
        if self._is_closed:
            raise ChannelClosed("the connection was closed")
        self._transmit(frame)

    async def receive(self) -> bytes:
        while not self._received and not self._is_closed:
            self._readable.clear()
            await self._readable.wait()
        if self._is_closed or (frame := self._received.popleft()) is None:
            self.close()
            raise ChannelClosed("the connection was closed")
        return frame

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._readable.set()
            self._transmit(None)

    def _transmit(self, frame: bytes | None) -> None:
        delay_s = self._rng.expovariate(1 / self._delay_s())
        self._in_flight.append((self._loop.now_s + delay_s, frame))
        if len(self._in_flight) == 1:
            self._loop.call_later(delay_s, self._arrive, context=NO_PROCESS)

    def _arrive(self) -> None:
        if self._link in self._network.cut:
            self._loop.call_later(RETRANSMIT_S, self._arrive, context=NO_PROCESS)
            return
        self.peer._received.append(self._in_flight.popleft()[1])
        self.peer._readable.set()
        if self._in_flight:
            self._loop.call_at(self._in_flight[0][0], self._arrive, context=NO_PROCESS)


class ArchiveTransport:
    """Sends one node's requests. `call` runs a request in another node's process."""

    def __init__(self, node: str, network: Links, delay_s: float, call: Callable[[str, Call], Awaitable[Any]]) -> None:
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
