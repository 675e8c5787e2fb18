"""Serving an application on a socket. Even what is no HTTP at all is answered with a problem document, since whoever
sent it may be a program of ours behind a broken proxy; and it costs the log one short line, never a traceback."""

from __future__ import annotations

import asyncio
import logging
import secrets
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import Any, cast

from aiohttp import EMPTY_PAYLOAD, StreamReader, web
from aiohttp.http_exceptions import ContentEncodingError, HttpProcessingError

from httpapi.middleware.core import harden_headers
from httpapi.server.listener import Listener
from httpapi.web.connections import CONNECTIONS, Connections
from httpapi.web.parsing import has_undecoded_body
from httpapi.wire.decode import shorten
from httpapi.wire.problem import ExpectationFailed, Unexpected, problem_response
from node.interface import Malformed

READ_BUFFER_BYTES = 4 * 1024
"""Bounds how much of a body aiohttp parses and decompresses before a handler asks for it, outside any time slice."""
HEAD_BYTES_MAX = 32 * 1024
"""Request lines and headers received between two responses. aiohttp's own limits allow 1 MiB per request."""
PIPELINED_MAX = 2
"""Requests that may wait on a connection. Beyond it, the connection closes after the next response."""
ENCODING_UNKNOWN = "The body's Content-Encoding cannot be read: send it as it is, or packed with gzip or deflate."

logger = logging.getLogger("horae.http")


class ProblemHandler(web.RequestHandler):
    """One connection. Everything that aiohttp would answer by itself leaves as problem+json."""

    def __init__(self, manager: web.Server, connections: Connections) -> None:
        no_log: Any = None  # the middleware logs requests; aiohttp's types know no connection without a log
        super().__init__(manager, loop=asyncio.get_running_loop(), access_log=no_log, read_bufsize=READ_BUFFER_BYTES)
        self._connections = connections
        self._head_bytes = 0
        self._last_body = EMPTY_PAYLOAD

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._tracked = cast("asyncio.Transport", transport)  # aiohttp clears self.transport before connection_lost
        self._connections.add(self._tracked)
        if hasattr(transport, "set_read_buffer_limits"):  # a paused TLS transport would read 256 KiB ahead
            transport.set_read_buffer_limits(high=1, low=0)
        super().connection_made(transport)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._connections.remove(self._tracked)
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Parse `data`, and close a connection that makes the node buffer headers or pipelined requests."""
        requests, body_bytes = self._request_count, _received_bytes(self._last_body)
        super().data_received(data)
        body_bytes = _received_bytes(self._last_body) - body_bytes
        for index in range(requests - self._request_count, 0):
            self._last_body = self._messages[index][1]
            body_bytes += _received_bytes(self._last_body)
        self._head_bytes = max(0, self._head_bytes + len(data) - body_bytes)
        # Inside a body, the count also includes data that the parser has not reached yet.
        if len(self._messages) > PIPELINED_MAX or (self._head_bytes > HEAD_BYTES_MAX and self._last_body.is_eof()):
            if self._waiter is not None and not self._messages:
                self.force_close()
            else:
                self.close()

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """The answer to what could not be parsed (400), and to what went wrong outside of every middleware."""
        if request.writer.output_size > 0:
            raise ConnectionError("the answer has begun; another one cannot follow")
        if isinstance(exc, UnicodeEncodeError) and not request.headers.get("Expect", "").isascii():
            return _expectation_failed(request)  # aiohttp could not quote the header in its own 417
        response = _not_http(request, exc, message) if status == 400 else _broken(request, exc)
        response.force_close()
        harden_headers(response)
        return response

    def log_exception(self, *args: Any, **kw: Any) -> None:
        """What is left of a body is read after the answer; one that cannot be is its sender's fault, not an error."""
        fault = kw.get("exc_info")
        if isinstance(fault, web.RequestPayloadError | HttpProcessingError):
            logger.info("the rest of a request cannot be read: %s", _said(fault))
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
        if self._close:
            resp.force_close()
        self._head_bytes = 0
        result = await super().finish_response(request, resp, start_time)
        if isinstance(resp, web.Response):
            resp.body = None  # aiohttp keeps the last response for as long as the connection is idle
        return result


def _received_bytes(body: StreamReader) -> int:
    return 0 if body is EMPTY_PAYLOAD else body.total_raw_bytes


def _expectation_failed(request: web.BaseRequest) -> web.Response:
    error = ExpectationFailed(f"{ExpectationFailed.__doc__} Leave the Expect header out.")
    response = problem_response(error, method=request.method)
    response.force_close()  # the client may or may not send the body
    harden_headers(response)
    return response


def _not_http(request: web.BaseRequest, fault: BaseException | None, message: str | None) -> web.Response:
    if isinstance(fault, ContentEncodingError):
        logger.info("refused what %s sent: its Content-Encoding is not known", request.remote)
        return problem_response(Malformed(ENCODING_UNKNOWN), method=request.method)
    what = f"{type(fault).__name__}: {_said(message or fault)}"
    logger.info("refused what %s sent: it is not HTTP: %s", request.remote, what)
    return problem_response(Malformed(f"This is not an HTTP request that can be read. {what}"), method=request.method)


def _said(fault: object) -> str:
    """A library's words about what somebody sent, as one short line."""
    return shorten(" ".join(str(fault).split()).encode("ascii", "backslashreplace").decode())


def _broken(request: web.BaseRequest, fault: BaseException | None) -> web.Response:
    occurrence = secrets.token_hex(8)
    logger.error("request failed before it was routed: id=%s", occurrence, exc_info=fault)
    error = Unexpected(f"{Unexpected.__doc__} Id: {occurrence}")
    return problem_response(error, method=request.method, instance=f"urn:horae:occurrence:{occurrence}")


@asynccontextmanager
async def serving(
    app: web.Application, listening: socket.socket, *, close_s: float, tls: ssl.SSLContext | None = None
) -> AsyncIterator[None]:
    """Answer requests on that socket, which it takes over. At the end requests under way get `close_s` seconds."""
    runner = web.AppRunner(app, access_log=None, handle_signals=False, shutdown_timeout=close_s)
    await runner.setup()
    manager: Any = runner.server
    connections = app.get(CONNECTIONS) or Connections()
    try:
        with closing(Listener(listening, lambda: ProblemHandler(manager, connections), tls)):
            yield
    finally:
        await runner.cleanup()
