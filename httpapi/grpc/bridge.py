"""Pass a gRPC call through the HTTP application's middleware as a request, without a socket in between.

The middleware runs before the call's message is read, so a client without a token cannot make the node parse it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, cast
from urllib.parse import unquote

import grpc
from aiohttp import EMPTY_PAYLOAD, StreamReader, web
from aiohttp.abc import AbstractStreamWriter
from aiohttp.typedefs import Handler
from multidict import CIMultiDict
from yarl import URL

from httpapi.aiohttp_adapter import routed_request
from httpapi.formats.problem import TooSlow
from httpapi.framework.parsing import BODY_BYTES_MAX, BODY_TIMEOUT_S

FORWARDED_METADATA = frozenset({"authorization", "horae-cluster-id", "idempotency-key", "origin", "x-forwarded-for"})
"""The metadata that becomes request headers."""

Context = grpc.aio.ServicerContext[bytes, bytes]


class Call(AbstractStreamWriter):
    """A gRPC call, in the roles that aiohttp expects of a connection: protocol, transport and response writer."""

    ssl_context = sockname = None

    def __init__(self, app: web.Application, route: web.AbstractRoute, path: str, context: Context) -> None:
        self._app, self._route, self._path, self._context = app, route, path, context
        metadata: Any = context.invocation_metadata() or ()
        self._headers = [(key, value) for key, value in metadata if key in FORWARDED_METADATA]
        self.peername = unquote(context.peer()).partition(":")[2].rpartition(":")[0].strip("[]")
        self.on_chunk: Callable[[Call, bytes], Awaitable[None]] = Call.send
        """Called with each chunk of the response body. By default, a chunk is a serialized message. It is not a bound
        method, because a reference cycle would keep the call's memory until the next garbage collection."""
        self.is_aborted = False
        self.trailers: list[tuple[str, str]] = []

    async def run(self, handler: Handler) -> web.StreamResponse:
        """Call `handler` inside the middleware, with the route's role and limits. Errors become problem responses."""
        for middleware in reversed(self._app.middlewares):
            handler = partial(middleware, handler=handler)
        return await handler(self.request())

    def request(
        self,
        variables: Mapping[str, str] | None = None,
        query: list[tuple[str, str]] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes | None = None,
    ) -> web.Request:
        """Return an HTTP request for the route."""
        loop, connection, url = asyncio.get_running_loop(), cast("Any", self), URL.build(path=self._path, query=query)
        payload: StreamReader = EMPTY_PAYLOAD
        all_headers = CIMultiDict([*self._headers, *(headers or {}).items()])
        if body is not None:
            all_headers.update({"Content-Type": "application/json", "Content-Length": str(len(body))})
            payload = StreamReader(connection, BODY_BYTES_MAX, loop=loop)
            payload.feed_data(body)
            payload.feed_eof()
        match = web.UrlMappingMatchInfo(dict(variables or {}), self._route)
        match.add_app(self._app)
        return routed_request(match, url, all_headers, payload, self)

    async def receive(self) -> bytes | None:
        """Return the client's next message, or None after its last. Raises TooSlow."""
        try:
            async with asyncio.timeout(BODY_TIMEOUT_S):
                data = await self._context.read()
        except TimeoutError:
            raise TooSlow from None
        return data if isinstance(data, bytes) else None

    async def send(self, data: bytes) -> None:
        """Send a message. Raises ConnectionError if the client is gone."""
        self.output_size += len(data)
        sending = asyncio.create_task(self._try_send(data))
        try:
            is_sent = await asyncio.shield(sending)
        except asyncio.CancelledError:
            # A gRPC server cannot drop a stalled call. Its memory stays in use, so it must stay charged to the tenant.
            await asyncio.wait([sending])
            raise
        if not is_sent:
            raise ConnectionResetError("the call has ended")

    async def _try_send(self, data: bytes) -> bool:
        try:
            await self._context.write(data)
        except grpc.aio.BaseError, grpc.RpcError:
            return False
        return True

    # The interfaces of aiohttp.

    @property
    def transport(self) -> Any:
        return self

    def is_closing(self) -> bool:
        return self.is_aborted

    def abort(self) -> None:
        self.is_aborted = True

    async def write(self, chunk: bytes | bytearray | memoryview) -> None:
        await self.on_chunk(self, bytes(chunk))

    async def write_eof(self, chunk: bytes = b"") -> None:
        if chunk:
            await self.write(chunk)

    async def write_headers(self, status_line: str, headers: CIMultiDict[str]) -> None:
        pass

    async def drain(self) -> None:
        pass

    def _ignore(self, *args: Any, **options: Any) -> None:
        pass

    enable_compression = enable_chunking = pause_reading = resume_reading = _ignore
