"""A local socket that forwards gRPC's connections to the target.

gRPC cannot use a socket that it did not open. Left to itself, it would resolve names again after they were checked, and
obey proxy variables. Through the tunnel, the node's dialer applies the egress rules and the proxy, as for HTTP targets.
TLS is still between gRPC and the server.
"""

import asyncio
import os
import secrets
import socket
import struct
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Self

from executor.http.connection import RequestFailed

CHUNK_BYTES = 64 * 1024
RECEIVED_BYTES_MAX = 16 * 1024 * 1024
"""Bytes per attempt. It stops a server that sends frames without end."""
_PEER_CREDENTIALS = struct.Struct("3i")


class Tunnel:
    """An async context manager that forwards each connection to `address` to a socket from `connect`."""

    def __init__(self, connect: Callable[[], Awaitable[socket.socket]]) -> None:
        self._connect = connect
        self._name = f"horae-grpc-{secrets.token_hex(16)}"
        self._received_bytes = 0
        self.address = f"unix-abstract:{self._name}"
        self.dials = 0
        """The connections that gRPC has asked for, including those that failed."""
        self.has_connected = False
        self.is_connected = False
        """False before gRPC learns that the connection has ended."""
        self.error: str | None = None
        """The error that prevented or closed the connection. gRPC sees only a closed connection."""

    async def __aenter__(self) -> Self:
        self._listener = socket.create_server(f"\0{self._name}", family=socket.AF_UNIX)
        self._listener.setblocking(False)
        self._task = asyncio.create_task(self._serve())
        return self

    async def __aexit__(self, *_: object) -> None:
        self._task.cancel()
        self._task.add_done_callback(lambda _: self._listener.close())
        await asyncio.wait([self._task])

    async def _serve(self) -> None:
        """Forward one connection at a time. gRPC opens another if the server closes one between two calls."""
        try:
            while True:
                local, _ = await asyncio.get_running_loop().sock_accept(self._listener)
                with local:
                    credentials = local.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER_CREDENTIALS.size)
                    if _PEER_CREDENTIALS.unpack(credentials)[0] == os.getpid():  # any process can connect
                        await self._forward(local)
        except OSError as error:
            self.dials += 1
            self.error = f"cannot connect: {error.strerror}"
            self._listener.close()

    async def _forward(self, local: socket.socket) -> None:
        self.dials += 1
        try:
            remote = await self._connect()
        except RequestFailed as error:
            self.error = str(error)
            return
        self.has_connected = self.is_connected = True
        with remote:
            remote.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            async with asyncio.TaskGroup() as group:
                sending = group.create_task(self._copy(local, remote, is_received=False))
                await self._copy(remote, local, is_received=True)
                self.is_connected = False
                sending.cancel()

    async def _copy(self, source: socket.socket, sink: socket.socket, *, is_received: bool) -> None:
        loop = asyncio.get_running_loop()
        with suppress(OSError):
            while data := await loop.sock_recv(source, CHUNK_BYTES):
                self._received_bytes += len(data) * is_received
                if self._received_bytes > RECEIVED_BYTES_MAX:
                    self.error = f"the server sent more than {RECEIVED_BYTES_MAX >> 20} MiB"
                    break
                await loop.sock_sendall(sink, data)
                await asyncio.sleep(0)  # neither call yields while data is ready
            if not is_received:
                sink.shutdown(socket.SHUT_RDWR)  # ends the other direction too
