"""The HTTP client for untrusted servers, used for targets and webhooks.

aiohttp parses everything a socket delivers and queues every response it finds, without limit. It has no public hook
below the response, so this module replaces the connector's protocol. tests/executor/http/test_floods.py fails if an
upgrade breaks that.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import aiohttp
from aiohttp.abc import AbstractResolver
from aiohttp.client_proto import ResponseHandler
from aiohttp.client_reqrep import ConnectionKey
from aiohttp.http import RawResponseMessage

from executor.base.pacing import CURRENT_TEAM, PacedStream
from executor.http.egress import EgressRules
from executor.http.resolver import SystemResolver

HEAD_BYTES_MAX = 128 * 1024
"""Size limit for a response's headers plus any 1xx responses: enough for a 102 every 20 s for a day."""
READ_BUFFER_BYTES = 32 * 1024
CONNECT_TIMEOUT_S = 10.0
"""Time to connect to each IP address of a host, unless the request's own timeout expires first."""


class HeadTooLarge(aiohttp.ClientError):
    """The server sent more than HEAD_BYTES_MAX before the body."""


def open_session(
    rules: EgressRules, resolver: AbstractResolver | None, **connector_options: Any
) -> aiohttp.ClientSession:
    """Create a session that enforces the egress rules and response limits. It keeps no cookies, ignores proxy settings
    and never decompresses."""
    connector = aiohttp.TCPConnector(
        resolver=resolver or SystemResolver(), socket_factory=rules.guarded_socket, **connector_options
    )
    connector._factory = partial(_BoundedProtocol, loop=asyncio.get_running_loop())  # type: ignore[assignment]
    return aiohttp.ClientSession(
        connector=connector,
        request_class=_TeamRequest,
        cookie_jar=aiohttp.DummyCookieJar(),
        timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_TIMEOUT_S),
        trust_env=False,
        auto_decompress=False,
        read_bufsize=READ_BUFFER_BYTES,
    )


class _TeamRequest(aiohttp.ClientRequest):
    """A request that reuses only its team's connections: another team's may be left broken or authenticated."""

    @property
    def connection_key(self) -> ConnectionKey:
        return super().connection_key._replace(proxy_headers_hash=hash(CURRENT_TEAM.get()))  # proxies are not used


class _BoundedProtocol(ResponseHandler):
    """A response parser that obeys the CPU budget, limits header size and accepts one final response per request."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self._stream = PacedStream(self._parse, self._on_drained)
        self._is_throttled = False
        self._head_bytes = 0
        self._has_response = False
        self._deferred_loss: partial[None] | None = None

    @property
    def should_close(self) -> bool:
        return bool(self._stream.pending) or super().should_close

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if hasattr(transport, "set_read_buffer_limits"):
            # A paused TLS transport reads ahead, and discards that data if the server closes. Make it pause the socket.
            transport.set_read_buffer_limits(high=1, low=0)

    def set_response_params(self, **params: Any) -> None:
        """Called before each request on this connection."""
        self._stream.team, self._head_bytes, self._has_response = CURRENT_TEAM.get(), 0, False
        super().set_response_params(**params)

    def data_received(self, data: bytes) -> None:
        if not data:  # aiohttp resumes its own parser this way
            super().data_received(data)
            return
        self._stream.write(data)
        if self._stream.pending:
            self._is_throttled = True
            self._pause_transport_reading()

    def feed_data(self, data: tuple[RawResponseMessage, aiohttp.StreamReader], size: int = 0) -> None:
        status = data[0].code
        if self._has_response:
            self.close()
        elif status // 100 != 1 or status == 101:
            self._has_response = True
            super().feed_data(data, size)

    def resume_reading(self, resume_parser: bool = True) -> None:
        super().resume_reading(resume_parser)
        if self._is_throttled:
            self._pause_transport_reading()

    def connection_lost(self, exc: BaseException | None) -> None:
        if self._stream.pending and self.transport is not None:
            self._deferred_loss = partial(super().connection_lost, exc)  # the response may already be complete
        else:
            super().connection_lost(exc)

    def close(self) -> None:
        self._stream.pending.clear()
        super().close()

    def _on_drained(self) -> None:
        was_throttled, self._is_throttled = self._is_throttled, False
        if self._deferred_loss is not None:
            self._deferred_loss()
        elif was_throttled and not (self._reading_paused or self._buffer_paused):
            self._resume_transport_reading()

    def _parse(self, data: bytes) -> None:
        if self.transport is None or self.exception() is not None:
            self._stream.pending.clear()
            return
        super().data_received(data)
        if self.exception() is not None and self._payload is not None and not self._payload.is_eof():
            self._payload.set_exception(aiohttp.ClientPayloadError())  # aiohttp would leave the reader waiting
        if not self._has_response:
            self._head_bytes += len(data)
            if self._head_bytes > HEAD_BYTES_MAX:
                self.abort()
                self.set_exception(
                    HeadTooLarge(f"the response headers and 1xx responses exceed {HEAD_BYTES_MAX // 1024} KiB")
                )
