"""Send HTTP requests to a node's real aiohttp application through an in-memory connection."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from typing import Any, NamedTuple

from aiohttp import web

from httpapi.app import build_app
from node.service.scheduler import Scheduler


class Response(NamedTuple):
    status: int
    body: Any
    """Decoded JSON, or bytes for other content types."""

    @property
    def ok(self) -> bool:
        return self.status < 300


class Api:
    """The HTTP API of one node."""

    def __init__(self, scheduler: Scheduler, node: str) -> None:
        self._runner = web.AppRunner(build_app(scheduler, node=node, requests_per_s=0), access_log=None)

    async def request(self, method: str, path: str, body: Any, headers: Mapping[str, str]) -> Response:
        """Send one request. `body` is encoded as JSON unless it is None."""
        if self._runner.server is None:
            await self._runner.setup()
        assert self._runner.server is not None
        content = "" if body is None else json.dumps(body)
        fields = {"Host": "localhost", "Content-Type": "application/json", "Content-Length": len(content), **headers}
        # With HTTP/1.0 the response is not chunked and ends when the connection closes.
        lines = [f"{method} {path} HTTP/1.0", *(f"{name}: {value}" for name, value in fields.items()), "", content]
        handler, connection = self._runner.server(), _Connection()
        handler.connection_made(connection)
        handler.data_received("\r\n".join(lines).encode())
        await connection.closed.wait()
        handler.connection_lost(None)
        head, _, payload = connection.received.partition(b"\r\n\r\n")
        return Response(int(head.split()[1]), json.loads(payload) if b"json" in head else payload)


class _Connection(asyncio.Transport):
    def __init__(self) -> None:
        super().__init__({"peername": ("127.0.0.1", 1)})
        self.received = b""
        self.closed = asyncio.Event()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.received += data

    def is_closing(self) -> bool:
        return self.closed.is_set()

    def close(self) -> None:
        self.closed.set()
