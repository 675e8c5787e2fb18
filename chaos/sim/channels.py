"""Simulated connections between stateless workers and the gateways of members. They obey the network's cuts."""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable

from chaos.sim.network import NO_PROCESS, Link, Network
from chaos.sim.virtual_loop import Process, VirtualLoop
from node.base.worker_protocol import ChannelClosed

RETRANSMIT_S = 0.2
"""Interval at which a frame on a cut link is sent again."""
RESET_RATE = 0.7
"""Fraction of connections that are reset when a process dies. The others fall silent, as after a power cut."""


class SimulatedChannel:
    """One end of a connection, owned by `process`. It sends over `link`, with a mean latency of `delay_s()`.

    Implements Channel.
    """

    def __init__(
        self,
        loop: VirtualLoop,
        network: Network,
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
