"""The HTTP server that runs the API application on a socket.

Even unparsable requests get a problem document, because the sender may be a Horae client behind a broken proxy. Each is
logged as one short line, without a traceback.
"""

import asyncio
import logging
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from typing import Any, cast

from aiohttp import EMPTY_PAYLOAD, StreamReader, web

from executor.base.keepalive import enable_keepalive
from httpapi.aiohttp_adapter import (
    ConnectionHandler,
    ContentEncodingError,
    HttpProcessingError,
    LineTooLong,
    rewrite_urls,
)
from httpapi.formats.decode import shorten
from httpapi.formats.problem import ExpectationFailed, Unexpected, problem_response
from httpapi.framework.parsing import has_undecoded_body
from httpapi.framework.proxy import PROXY
from httpapi.middleware.connections import CONNECTIONS, Connections
from httpapi.middleware.core import harden_headers
from node.interface.errors import Malformed

READ_BUFFER_BYTES = 4 * 1024
"""Maximum body data that aiohttp decodes ahead of the handler. That work is not charged to any time slice."""
HEADER_BYTES_MAX = 8190
"""Size limit of one header, and of the URL."""
HEAD_BYTES_MAX = 32 * 1024
"""Maximum bytes of request lines and headers between two responses. aiohttp alone allows 1 MiB per request."""
PIPELINED_MAX = 2
"""Maximum pipelined requests waiting on a connection. With more, it is closed after the next response."""
UNSUPPORTED_ENCODING = "Unsupported Content-Encoding. Send the body uncompressed, or use gzip or deflate."

logger = logging.getLogger("horae.http")

BACKLOG = 1024
ACCEPTS_MAX = 64
"""Connections accepted per loop iteration."""
RETRY_S = 0.5
TLS_HANDSHAKE_S = 10.0
TCP_NOTSENT_LOWAT: int = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
"""Some Python builds (conda-forge's, for example) lack the constant; 25 is its value on Linux."""
UNSENT_BYTES_MAX = 64 * 1024
"""Unsent data that the kernel buffers per connection. The rest stays in the node, where it counts against a limit."""
RECEIVE_BUFFER_BYTES = 32 * 1024
"""Socket receive buffer size. It limits each read, and therefore the TLS and HTTP parser buffers too."""


class Listener:
    """A listener that serves a bound socket with `protocol`. `close` also closes the socket.

    It accepts connections in batches. uvloop's own server accepts one per loop iteration. While handlers keep the loop
    busy, that is about 50 per second, and a health check would wait 20 seconds behind a full backlog.
    """

    def __init__(
        self, listening: socket.socket, protocol: Callable[[], asyncio.Protocol], tls: ssl.SSLContext | None
    ) -> None:
        self._socket = listening
        self._protocol = protocol
        self._tls = tls
        self._loop = asyncio.get_running_loop()
        self._connecting: set[asyncio.Task[None]] = set()
        listening.setblocking(False)
        listening.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        enable_keepalive(listening).listen(BACKLOG)
        self._retry: asyncio.TimerHandle | None = None
        self._resume()

    def close(self) -> None:
        """Stop accepting and abort unfinished TLS handshakes. Established connections stay open."""
        if self._retry is not None:
            self._retry.cancel()
        self._loop.remove_reader(self._socket)
        self._socket.close()
        for task in self._connecting:
            self._loop.call_soon(task.cancel)  # deferred, so that the task first hands its socket to the loop

    def _resume(self) -> None:
        self._loop.add_reader(self._socket, self._accept)

    def _accept(self) -> None:
        for _ in range(ACCEPTS_MAX):
            try:
                connection, _ = self._socket.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError as error:
                # Usually out of file descriptors. The socket stays readable, so polling it would spin.
                logger.warning("cannot accept API connections: %s; retrying in %g s", error, RETRY_S)
                self._loop.remove_reader(self._socket)
                self._retry = self._loop.call_later(RETRY_S, self._resume)
                return
            task = self._loop.create_task(self._connect(connection))
            self._connecting.add(task)
            task.add_done_callback(self._connecting.discard)

    async def _connect(self, connection: socket.socket) -> None:
        timeout_s = None if self._tls is None else TLS_HANDSHAKE_S
        with suppress(OSError):  # the client disconnected or failed the TLS handshake
            await self._loop.connect_accepted_socket(
                self._protocol, connection, ssl=self._tls, ssl_handshake_timeout=timeout_s
            )


class _SharedTransport:
    """A transport that reads only while aiohttp has not paused it and its handler does not hold it."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._is_paused = self._is_held = False

    def __getattr__(self, name: str) -> Any:
        setattr(self, name, method := getattr(self._transport, name))  # Later calls go straight to the transport.
        return method

    def pause_reading(self) -> None:
        self._is_paused = True
        self._update()

    def resume_reading(self) -> None:
        self._is_paused = False
        self._update()

    def hold(self, is_held: bool) -> None:
        self._is_held = is_held
        self._update()

    def _update(self) -> None:
        if self._transport.is_closing():
            return
        if self._is_paused or self._is_held:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()


class ProblemHandler(ConnectionHandler):
    """A connection handler that sends aiohttp's own error responses as problem documents."""

    def __init__(self, manager: web.Server, connections: Connections) -> None:
        no_log: Any = None  # The middleware logs requests, and aiohttp's type hints do not allow None.
        super().__init__(
            manager,
            loop=asyncio.get_running_loop(),
            access_log=no_log,
            read_bufsize=READ_BUFFER_BYTES,
            max_line_size=HEADER_BYTES_MAX,
            max_field_size=HEADER_BYTES_MAX,
        )
        self._connections = connections
        self._deferred = b""
        self._head_bytes = 0
        self._last_body = EMPTY_PAYLOAD

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # aiohttp clears self.transport before connection_lost.
        self._tracked = cast("Any", _SharedTransport(cast("asyncio.Transport", transport)))
        self._connections.add(self._tracked)
        if hasattr(transport, "set_read_buffer_limits"):  # a paused TLS transport would read 256 KiB ahead
            transport.set_read_buffer_limits(high=1, low=0)
        super().connection_made(self._tracked)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._connections.remove(self._tracked)
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Parse `data` now, or stop reading until this connection's turn. Thousands can become readable at once."""
        if not data:  # aiohttp resumes its parser from a handler, which has a time slice.
            self._parse(data)
        elif self._connections.may_parse and not self._deferred:
            self._connections.parse(self._parse, data)
        else:
            if not self._deferred:
                self._connections.defer(self._tracked, self._parse_deferred)
            self._deferred += data
            self._tracked.hold(True)

    def _parse_deferred(self) -> None:
        data, self._deferred = self._deferred, b""
        if self.transport is not None:
            self._connections.parse(self._parse, data)
            self._tracked.hold(False)

    def _parse(self, data: bytes) -> None:
        """Parse `data`. Close the connection if it exceeds HEAD_BYTES_MAX or PIPELINED_MAX."""
        if self.is_websocket:  # It limits its own frames.
            super().data_received(data)
            return
        body_bytes = _received_bytes(self._last_body)
        new_bodies = self.feed(data)
        body_bytes = _received_bytes(self._last_body) - body_bytes
        for body in new_bodies:
            self._last_body = body
            body_bytes += _received_bytes(body)
        self._head_bytes = max(0, self._head_bytes + len(data) - body_bytes)
        # Inside a body, the count also includes data that the parser has not reached yet.
        if self.queued_requests > PIPELINED_MAX or (self._head_bytes > HEAD_BYTES_MAX and self._last_body.is_eof()):
            self.close()

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Return the response to an unparsable request (400) or to an error outside the middleware."""
        if request.writer.output_size > 0:
            raise ConnectionError("cannot send an error: the response has already started")
        if isinstance(exc, UnicodeEncodeError) and not request.headers.get("Expect", "").isascii():
            return _expectation_failed(request)  # aiohttp could not quote the header in its own 417
        response = _malformed_request(request, exc, message) if status == 400 else _internal_error(request, exc)
        response.force_close()
        harden_headers(response)
        return response

    def log_exception(self, *args: Any, **kw: Any) -> None:
        """Log an exception. A malformed request body is the client's error, so it gets one line and no traceback."""
        error = kw.get("exc_info")
        if isinstance(error, web.RequestPayloadError | HttpProcessingError):
            logger.info("cannot read the rest of a request body: %s", _one_line(error))
            return
        super().log_exception(*args, **kw)

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        if isinstance(resp, web.HTTPExpectationFailed):  # raised before any middleware is called
            resp = _expectation_failed(request)
        if has_undecoded_body(request):
            # aiohttp would decode the unread rest without yielding. A closing connection discards it undecoded.
            self.close()
        if self.is_closing:
            resp.force_close()
        self._head_bytes = 0
        result = await super().finish_response(request, resp, start_time)
        if isinstance(resp, web.Response):
            resp.body = None  # aiohttp keeps the last response for as long as the connection is idle
        return result


def _received_bytes(body: StreamReader) -> int:
    return 0 if body is EMPTY_PAYLOAD else body.total_raw_bytes


def _expectation_failed(request: web.BaseRequest) -> web.Response:
    error = ExpectationFailed(f"{ExpectationFailed.__doc__} Omit the Expect header.")
    response = problem_response(error, method=request.method)
    response.force_close()  # the client may or may not send the body
    harden_headers(response)
    return response


def _malformed_request(request: web.BaseRequest, error: BaseException | None, message: str | None) -> web.Response:
    if isinstance(error, ContentEncodingError):
        logger.info("rejected request from %s: unsupported Content-Encoding", request.remote)
        return problem_response(Malformed(UNSUPPORTED_ENCODING), method=request.method)
    if isinstance(error, LineTooLong):  # aiohttp's message quotes the header, which is often a token.
        detail = f"A header or the URL is longer than the limit of {HEADER_BYTES_MAX:,} bytes; shorten it."
        logger.info("rejected request from %s: a header or the URL is too long", request.remote)
        return problem_response(Malformed(detail), method=request.method)
    reason = f"{type(error).__name__}: {_one_line(message or error)}"
    logger.info("rejected malformed HTTP request from %s: %s", request.remote, reason)
    return problem_response(Malformed(f"Malformed HTTP request. {reason}"), method=request.method)


def _one_line(error: object) -> str:
    """Return a parser's message, which may quote client input, as one short ASCII line."""
    return shorten(" ".join(str(error).split()).encode("ascii", "backslashreplace").decode())


def _internal_error(request: web.BaseRequest, error: BaseException | None) -> web.Response:
    unexpected = Unexpected()
    logger.error("request failed before it was routed: id=%s", unexpected.occurrence, exc_info=error)
    return problem_response(unexpected, method=request.method)


@asynccontextmanager
async def serving(
    app: web.Application, listening: socket.socket, *, close_s: float, tls: ssl.SSLContext | None = None
) -> AsyncIterator[None]:
    """Serve `app` on the socket, taking ownership of it. On exit, requests in progress get `close_s` to finish."""
    runner = web.AppRunner(app, access_log=None, handle_signals=False, shutdown_timeout=close_s)
    await runner.setup()
    manager: Any = runner.server
    if (proxy := app.get(PROXY)) is not None and proxy.prefix:
        rewrite_urls(manager, proxy.without_prefix)
    connections = app.get(CONNECTIONS) or Connections()
    try:
        with closing(Listener(listening, lambda: ProblemHandler(manager, connections), tls)):
            yield
    finally:
        await runner.cleanup()
