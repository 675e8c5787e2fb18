"""A scripted fake of the Raft process's side of the local socket."""

import asyncio
from pathlib import Path
from typing import Any

from msgspec import to_builtins

from raftlog.base.config import RaftConfig
from raftlog.base.wire import LOCAL_FRAME_BYTES_MAX, FrameParser, frame, pack, unpack
from raftlog.ipc import protocol
from raftlog.ipc.client import LogClient
from raftlog.ipc.protocol import short_address
from tests.support.raftlog.sample_status import STATUS

INCARNATION = 7


class FakeRaftProcess(asyncio.Protocol):
    """A server that queues the client's messages after the hello in `received` and sends only what the test sends."""

    def __init__(self, *, version: int = protocol.VERSION, responds_to_hello: bool = True) -> None:
        self.received: asyncio.Queue[list[Any]] = asyncio.Queue()
        self.gone = asyncio.Event()
        self._version = version
        self._responds_to_hello = responds_to_hello
        self._parser = FrameParser(LOCAL_FRAME_BYTES_MAX)
        self._transport: asyncio.Transport | None = None
        self._server: asyncio.Server | None = None

    async def serve(self, data_dir: Path) -> None:
        with short_address(protocol.socket_path(data_dir)) as address:
            self._server = await asyncio.get_running_loop().create_unix_server(lambda: self, address)

    async def client(self, data_dir: Path, config: RaftConfig | None = None) -> LogClient:
        await self.serve(data_dir)
        return await LogClient.connect(data_dir, config or RaftConfig())

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def connection_lost(self, exc: Exception | None) -> None:
        self.gone.set()

    def data_received(self, data: bytes) -> None:
        self._parser.feed(data)
        while (content := self._parser.next_frame()) is not None:
            message = unpack(content)
            if list(message) != [protocol.HELLO, protocol.VERSION]:
                self.received.put_nowait(message)
            elif self._responds_to_hello:
                self.send(protocol.HELLO, self._version, INCARNATION, to_builtins(STATUS))

    def send(self, *message: Any) -> None:
        self.send_bytes(frame(pack(message), LOCAL_FRAME_BYTES_MAX))

    def send_bytes(self, data: bytes) -> None:
        assert self._transport is not None
        self._transport.write(data)

    async def receive(self) -> list[Any]:
        async with asyncio.timeout(5):
            return await self.received.get()

    def die(self) -> None:
        assert self._transport is not None
        self._transport.abort()

    async def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()
        if self._server is not None:
            self._server.close()
            await self._server.wait_closed()
