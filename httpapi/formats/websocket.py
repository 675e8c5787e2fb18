"""A WebSocket as the channel between a worker and a member."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol

from aiohttp import ClientError, WSMessage, WSMsgType, web
from aiohttp._websocket.reader import WebSocketDataQueue
from aiohttp.http import WebSocketReader, WebSocketWriter

from node.base.worker_protocol import WORKER_FRAME_BYTES_MAX, ChannelClosed

READ_AHEAD_BYTES = 4 * 1024
"""Half of the data that is parsed ahead of the handler, outside its time slices. A message counts 128 bytes extra."""


class WebSocket(Protocol):
    """The methods that aiohttp's client and server WebSockets share."""

    async def send_bytes(self, data: bytes) -> None: ...

    async def receive(self) -> WSMessage: ...


class WorkerSocket(web.WebSocketResponse):
    """The member's end of a worker's WebSocket. aiohttp alone would parse 4,000 tiny messages ahead of the handler."""

    def __init__(self) -> None:
        # Compression would let a small frame cost much time, and pongs would be written without back-pressure.
        super().__init__(compress=False, autoping=False, autoclose=False)

    def _post_start(self, request: web.BaseRequest, protocol: str | None, writer: WebSocketWriter) -> None:
        self._ws_protocol, self._writer = protocol, writer
        self._reader = WebSocketDataQueue(request.protocol, READ_AHEAD_BYTES, loop=asyncio.get_running_loop())
        self._parser = WebSocketReader(self._reader, WORKER_FRAME_BYTES_MAX, compress=False, decode_text=False)
        request.protocol.set_parser(self._parser)
        request.protocol.keep_alive(False)

    @property
    def is_backlogged(self) -> bool:
        return self._waiting and self._reader is not None and bool(self._reader._buffer)


class WebSocketChannel:
    """Implements Channel. Closing calls `abort` instead of a closing handshake, which a silent peer would delay."""

    def __init__(self, socket: WebSocket, abort: Callable[[], object]) -> None:
        self._socket = socket
        self._abort = abort

    @property
    def is_backlogged(self) -> bool:
        return isinstance(self._socket, WorkerSocket) and self._socket.is_backlogged  # Only members have time slices.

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
