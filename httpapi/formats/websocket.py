"""A WebSocket as the channel between a worker and a member."""

from collections.abc import Callable
from typing import Protocol

from aiohttp import ClientError, WSMessage, WSMsgType

from httpapi.aiohttp_adapter import BoundedWebSocket
from node.base.worker_protocol import WORKER_FRAME_BYTES_MAX, ChannelClosed

READ_AHEAD_BYTES = 4 * 1024
"""Half of the data that is parsed ahead of the handler, outside its time slices. A message counts 128 bytes extra."""


class WebSocket(Protocol):
    """The methods that aiohttp's client and server WebSockets share."""

    async def send_bytes(self, data: bytes) -> None: ...

    async def receive(self) -> WSMessage: ...


class WorkerSocket(BoundedWebSocket):
    """The member's end of a worker's WebSocket. aiohttp alone would parse 4,000 tiny messages ahead of the handler."""

    def __init__(self) -> None:
        super().__init__(read_ahead_bytes=READ_AHEAD_BYTES, message_bytes_max=WORKER_FRAME_BYTES_MAX)


class WebSocketChannel:
    """Implements Channel. Closing calls `abort` instead of a closing handshake, which a silent peer would delay."""

    def __init__(self, socket: WebSocket, abort: Callable[[], object]) -> None:
        self._socket = socket
        self._abort = abort
        self._is_receiving = False

    @property
    def is_backlogged(self) -> bool:
        # Only members have time slices.
        return self._is_receiving and isinstance(self._socket, WorkerSocket) and self._socket.queued_messages > 0

    async def send(self, frame: bytes) -> None:
        try:
            await self._socket.send_bytes(frame)
        except OSError, ClientError:
            raise ChannelClosed("the connection was closed") from None

    async def receive(self) -> bytes:
        self._is_receiving = True
        try:
            message = await self._socket.receive()
        except OSError, ClientError:
            raise ChannelClosed("the connection was closed") from None
        finally:
            self._is_receiving = False
        if message.type is not WSMsgType.BINARY:
            raise ChannelClosed("the connection was closed")
        return bytes(message.data)

    def close(self) -> None:
        self._abort()
