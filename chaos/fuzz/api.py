"""The real HTTP API of a node, over connections in memory."""

import asyncio
import json
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import urlencode

from aiohttp import web

from httpapi.app import build_app
from httpapi.formats.operations import JSON, NDJSON
from httpapi.formats.problem import PeerUnreachable
from httpapi.framework.forwarding import PEERS, Peers
from httpapi.sso.sign_on import SignOn
from node.service.scheduler import Scheduler

STREAM_S = 0.5
"""Time for which the event stream is read."""


class Response(NamedTuple):
    status: int
    body: Any
    """Decoded JSON, or bytes for other content types."""

    @property
    def ok(self) -> bool:
        return self.status < 300


class Api:
    """The HTTP API of one node."""

    def __init__(
        self,
        scheduler: Scheduler,
        node: str,
        api_of: Callable[[str], Api | None] = lambda _: None,
        sign_on: SignOn | None = None,
    ) -> None:
        """`api_of` returns the API of another node, or None if that node is down."""
        app = build_app(scheduler, node=node, requests_per_s=0, sign_on=sign_on)
        app[PEERS] = _Peers(node, api_of)
        self._runner = web.AppRunner(app, access_log=None, handler_cancellation=True)

    async def request(self, method: str, path: str, body: Any, headers: Mapping[str, str]) -> Response:
        """Send one request. `body` is encoded as JSON unless it is None or bytes, and a list as one line per item."""
        if self._runner.server is None:
            await self._runner.setup()
        assert self._runner.server is not None
        media, items = (NDJSON, body) if isinstance(body, list) else (JSON, [] if body is None else [body])
        content = body.decode() if isinstance(body, bytes) else "\n".join(map(json.dumps, items))
        fields = {"Host": "localhost", "Content-Type": media, "Content-Length": len(content), **headers}
        # With HTTP/1.0 the response is not chunked and ends when the connection closes.
        lines = [f"{method} {path} HTTP/1.0", *(f"{name}: {value}" for name, value in fields.items()), "", content]
        handler, connection = self._runner.server(), _Connection()
        handler.connection_made(connection)
        handler.data_received("\r\n".join(lines).encode())
        with suppress(TimeoutError):
            async with asyncio.timeout(STREAM_S if path.startswith("/v1/events") else None):
                await connection.closed.wait()
        handler.connection_lost(None)
        head, _, payload = connection.received.partition(b"\r\n\r\n")
        return Response(int(head.split()[1]), json.loads(payload) if re.search(rb"[/+]json", head) else payload)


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


class _Peers(Peers):
    """Forwards requests to the other nodes' APIs in memory."""

    def __init__(self, node: str, api_of: Callable[[str], Api | None]) -> None:
        super().__init__(node)
        self._api_of = api_of

    async def request(
        self,
        method: str,
        address: str,
        path: str,
        *,
        unreachable: str,
        params: Mapping[str, str] | None = None,
        body: bytes | None = None,
        kept_headers: tuple[str, ...] = (),
    ) -> web.Response:
        if (api := self._api_of(address.partition(":")[0])) is None:
            raise PeerUnreachable(unreachable)
        status, content = await api.request(
            method, f"{path}?{urlencode(params or {})}", body, self._forwarding_headers()
        )
        if isinstance(content, bytes):
            return web.Response(body=content, status=status, content_type="text/plain")
        return web.json_response(content, status=status)
