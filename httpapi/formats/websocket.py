"""A WebSocket as the channel between a worker and a member."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from aiohttp import ClientError, WSMessage, WSMsgType

from node.base.worker_protocol import ChannelClosed


class WebSocket(Protocol):
    """The methods that aiohttp's client and server WebSockets share."""

    async def send_bytes(self, data: bytes) -> None: ...

    async def receive(self) -> WSMessage: ...


class WebSocketChannel:
    """Implements Channel. Closing calls `abort` instead of a closing handshake, which a silent peer would delay."""

    def __init__(self, socket: WebSocket, abort: Callable[[], object]) -> None:
        self._socket = socket
        self._abort = abort

    async def send(self, frame: bytes) -> None:
        try:
            await self._socket.send_bytes(frame)
        except (OSError, ClientError):
            raise ChannelClosed("the connection was closed") from None

    async def receive(self) -> bytes:
        try:
            message = await self._socket.receive()
        except (OSError, ClientError):
            raise ChannelClosed("the connection was closed") from None
        if message.type is not WSMsgType.BINARY:
            raise ChannelClosed("the connection was closed")
        return bytes(message.data)

    def close(self) -> None:
        self._abort()
