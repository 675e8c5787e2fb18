"""One HTTP/1.1 connection to an untrusted server. llhttp parses the response, within size limits and a CPU budget."""

import asyncio
import errno
import re
import socket
import struct
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import cast
lazy import fcntl  # The CLI imports this module on any system.
lazy import termios

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser
from multidict import CIMultiDict

from executor.base.interface import OutputSink
from executor.base.masking import MaskedOutput, is_expensive
from executor.base.pacing import CURRENT_RUN, PacedStream
from executor.http.content_length import SingleLength
from executor.http.proxy import Proxy
from executor.http.tls import TlsStream

HEAD_BYTES_MAX = 128 * 1024
"""Size limit for a response's headers plus any 1xx responses: enough for a 102 every 20 s for a day. It also limits
the trailers, and the framing between two chunks.
"""
RESPONSE_BYTES_MAX = 64 * 1024 * 1024
"""The connection is closed after this many body bytes. The limit is far above what the run log keeps, so that a target
that streams its progress is not interrupted.
"""
SHORT_BYTES_MAX = 128 * 1024
"""A response without Content-Length is taken for a stream once this much of it has arrived."""
UNPACED_BYTES_MAX = 2048
"""Bytes of each response that are parsed outside the CPU budget, which would otherwise limit the rate of attempts."""
UNPACED_READ_BYTES_MIN = 512
"""Each read counts as at least this many bytes, so that single bytes cannot cause thousands of unpaced reads."""
UNPACED_TLS_BYTES_MAX = 4096
"""Bytes of each response that are decrypted outside the CPU budget, including the session tickets before it."""
STALE_WITHIN_S = 5.0
"""A connection that breaks later than this after a request is stale only if the request was not acknowledged."""
SWITCHING_PROTOCOLS = 101
HTTP2_ONLY = "the server speaks only HTTP/2, and Horae needs HTTP/1.1; enable that, or use a grpc target for gRPC"
_HTTP2_FRAME = re.compile(rb"\0..[\x04\x07]\0{5}", re.DOTALL)
"""The header of a SETTINGS or GOAWAY frame."""
_TOTAL_RETRANSMITS = slice(100, 104)
"""The field `tcpi_total_retrans` of Linux's `struct tcp_info`."""


class RequestFailed(Exception):
    """A request got no complete response. The message is one line for the job's owner and contains no secret."""


class ConnectFailed(RequestFailed):
    """No connection could be opened, so no byte of the request was sent."""


class ConnectionBroken(RequestFailed):
    """The connection was closed or reset after the request, and before the end of the response."""


class StaleConnection(RequestFailed):
    """A connection was closed before any byte of a response. The target probably never read the request."""


class NotReceived(RequestFailed):
    """The server closed a pooled connection before the request reached it, so it is safe to send on another."""


class Response:
    """A response, filled in as it arrives. The body goes to `output`.

    If `skips_body` returns True for the status and headers, the body is not read and the connection is closed.
    """

    __slots__ = (
        "_tail",
        "is_forwarded",
        "is_requested",
        "missing_text",
        "output",
        "raw_headers",
        "raw_reason",
        "run_id",
        "skips_body",
        "status",
    )

    def __init__(
        self, output: OutputSink | None, skips_body: Callable[[Response], bool] | None = None, run_id: str | None = None
    ) -> None:
        self.output = output
        self.skips_body = skips_body
        self.run_id = run_id or CURRENT_RUN.get()
        self.is_requested = False
        """False as long as no byte of the request can have been sent."""
        self.is_forwarded = False
        """True if the request went through the node's proxy without a tunnel, so that the proxy may have answered."""
        self.status = 0
        """0 until the headers of the final response have arrived."""
        self.raw_reason = b""
        self.raw_headers: dict[bytes, bytes] = {}
        self.missing_text = b""
        """Text to look for in the body. It is emptied when it is found."""
        self._tail = b""

    def write_body(self, data: bytes) -> None:
        if self.missing_text:
            searched = self._tail + data
            self._tail = searched[-len(self.missing_text) :]
            if self.missing_text in searched:
                self.missing_text = b""
        if self.output is not None:
            self.output.write(data)

    @property
    def reason(self) -> str:
        return _text(self.raw_reason)

    @property
    def headers(self) -> Mapping[str, str]:
        """The headers, with case-insensitive names. They are decoded on each use, because most are never read."""
        return CIMultiDict((_text(name), _text(value).strip()) for name, value in self.raw_headers.items())

    def ends_with_connection(self) -> bool:
        """Return True if the body has no framing, so that closing the connection completes it (RFC 9112, 6.3)."""
        headers = self.headers
        if "Transfer-Encoding" in headers:
            return headers["Transfer-Encoding"].rpartition(",")[2].strip().lower() != "chunked"
        return "Content-Length" not in headers


OnEnd = Callable[[Exception | None], None]


class _StopParsing(Exception):
    """Raised by a parser callback to ignore the remaining bytes. The connection is then closed."""


class Connection(asyncio.Protocol):
    """A connection that carries one request at a time. Anything unexpected closes it, so it is never out of step."""

    def __init__(self) -> None:
        self.is_open = False
        self.expires_s = 0.0
        """The event loop time after which a pooled connection is not reused."""
        self.unused_since_s = float("inf")
        """The event loop time at which it was opened, until its first request."""
        self.retires_s = float("inf")
        """The latest `expires_s`."""
        self._is_pooled = False
        self._sent_bytes = 0
        self._is_broken = False
        """True if the connection ended with an error, such as a reset."""
        self._is_acknowledged = True
        """False if it ended before the server's kernel took any of the request, as when a listen queue overflows."""
        self._sent_s = 0.0
        self._transport: asyncio.Transport
        self._headers: dict[bytes, bytes] = {}
        self.on_header = self._headers.__setitem__
        """A parser callback that runs no Python code. The last of several headers with the same name wins."""
        self._parser = self._new_parser()
        self._stream = PacedStream(self._parse, self._on_drained, self._finish)
        self._is_paused = False
        self._is_lost = False
        self._done: OnEnd | None = None
        """The callback of the current request, or None while the connection is idle."""
        self._response: Response
        self._is_head_request = False
        self._is_complete = False
        self._keeps_alive = False
        self._reason = b""
        self._head = bytearray()
        """The bytes of a response whose headers are incomplete, in case they have to be parsed again."""
        self._single_length: SingleLength | None = None
        self._chunks: list[bytes] = []
        self._unpaced_bytes = 0
        self._framing_bytes = 0
        self._body_bytes = 0
        self._received_bytes = 0
        self._early: bytes | None = b""
        """Bytes that arrived before the first request, as from a canned response. None after that request."""

    def send(self, request: bytes, response: Response, done: OnEnd) -> None:
        """Send a request. `done` gets None when `response` is complete, or an error. `close` cancels the request."""
        self._response, response.is_requested = response, self.is_open or not self._is_pooled
        self._stream.run_id, self._stream.waited_s = response.run_id, 0.0
        self._is_head_request = request.startswith(b"HEAD ")
        self._is_complete = self._keeps_alive = False
        self._single_length = None
        self._framing_bytes = self._body_bytes = self._received_bytes = 0
        self._unpaced_bytes = 0 if is_expensive(response.output) else UNPACED_BYTES_MAX
        self._done, early, self._early = done, self._early, None
        self._sent_s = time.monotonic()
        if not self.is_open:
            self._on_closed()
            return
        try:
            self._write(request)
        except Exception as error:  # It must fail only this request.
            self._finish(error)
            return
        if early:
            self._transport.resume_reading()
            self._receive(early)

    def delay_s(self) -> float:
        """Return the time for which the current response has waited for the CPU budget behind other output."""
        return self._stream.delay_s()

    def may_be_endless(self) -> bool:
        """Return whether the current response has no declared length, and is already long."""
        is_long = self._received_bytes > SHORT_BYTES_MAX and self._response.status != 0
        return is_long and "Content-Length" not in self._response.headers

    def has_retransmitted(self) -> bool:
        """Return whether the kernel had to send a segment again. On a new connection, that is its SYN."""
        if (connected := self._transport.get_extra_info("socket")) is not None:
            with suppress(OSError, ValueError):
                info = connected.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TOTAL_RETRANSMITS.stop)
                return any(info[_TOTAL_RETRANSMITS])
        return False

    def is_unacknowledged(self) -> bool:
        """Return whether the server's kernel has confirmed no byte of the current request."""
        if (connected := self._transport.get_extra_info("socket")) is not None:
            with suppress(OSError, ValueError):
                return _unacknowledged(connected) >= self._sent_bytes
        return False

    def mark_idle(self, expires_s: float) -> None:
        """Prepare the connection for the pool. From now on, data that no request has asked for closes it."""
        self.expires_s, self._is_pooled = expires_s if expires_s < self.retires_s else self.retires_s, True
        if self._early:
            self.close()
        self._early = None

    def close(self) -> None:
        """Close immediately. A TLS shutdown would let the server hold the socket."""
        self._done = None
        self._stream.pending.clear()
        if self.is_open:
            self.is_open = False
            self._transport.abort()

    def reset(self) -> None:
        """Close without a FIN, whose retransmissions would take places in the server's listen queue."""
        with suppress(OSError, ValueError):
            no_linger = struct.pack("ii", 1, 0)
            self._transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, no_linger)
        self.close()

    def _write(self, request: bytes) -> None:
        self._sent_bytes = len(request)
        self._transport.write(request)

    def _describe_close(self) -> str:
        return "the connection was closed without a response"

    # Transport callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport, self.is_open = cast(asyncio.Transport, transport), True

    def _receive(self, data: bytes) -> None:
        if self._early is not None:
            self._early += data
            self._transport.pause_reading()
            return
        if self._done is None:
            self.close()
            return
        self._unpaced_bytes -= max(len(data), UNPACED_READ_BYTES_MIN)
        if self._unpaced_bytes >= 0 and self._stream.write_unpaced(data):
            return
        self._stream.write(data)
        if self._stream.pending and not self._is_paused:
            self._is_paused = True
            self._transport.pause_reading()

    def data_received(self, data: bytes) -> None:
        self._received_bytes += len(data)
        self._receive(data)

    def eof_received(self) -> None:
        if self._done is not None and self.is_open:
            with suppress(OSError):
                self._inspect_close(self._transport.get_extra_info("socket"))
        self.is_open = False  # `connection_lost` follows in a later iteration of the event loop
        self._transport.abort()

    def _inspect_close(self, connected: socket.socket) -> None:
        """Find out from the kernel how the server closed the connection during a request."""
        error = connected.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        self._is_broken |= error == errno.ECONNRESET  # uvloop can report a reset after data as an ordinary end.
        self._is_acknowledged = _unacknowledged(connected) < self._sent_bytes
        if self._is_pooled and not (self._is_broken or self._framing_bytes or self._response.status):
            # The server's last segment acknowledges all that it had received by then.
            self._response.is_requested = self._is_acknowledged

    def connection_lost(self, exc: Exception | None) -> None:
        if self._done is not None and self.is_open:
            self._is_acknowledged = not self.is_unacknowledged()
        self._is_broken |= exc is not None
        self.is_open, self._is_lost = False, True
        if not self._stream.pending:  # otherwise the response may already be complete
            self._on_drained()

    def _on_drained(self) -> None:
        if self._is_lost:
            self._on_closed()
            self._drop_callbacks()
        elif self._is_paused and self.is_open:
            self._is_paused = False
            self._transport.resume_reading()

    def _drop_callbacks(self) -> None:
        """Break the reference cycles of a lost connection. The garbage collector may not visit it for days."""
        self._parser, self._stream = HttpResponseParser(None), _unconnected_stream()

    def _on_closed(self) -> None:
        if self._done is None:
            return
        if not self._response.is_requested and not self._response.status:
            self._finish(NotReceived(self._describe_close()))
        elif not self._response.status:
            is_early = time.monotonic() - self._sent_s < STALE_WITHIN_S
            is_stale = not self._framing_bytes and (self._is_pooled if is_early else not self._is_acknowledged)
            self._finish((StaleConnection if is_stale else ConnectionBroken)(self._describe_close()))
        elif self._response.ends_with_connection() and not self._is_broken:
            self._finish()
        else:
            self._finish(ConnectionBroken("the response ended before it was complete"))

    # Parsing

    def _new_parser(self) -> HttpResponseParser:
        parser = HttpResponseParser(self)
        # Browsers accept these deviations. Each team has its own connections, so they cannot affect another team.
        parser.set_dangerous_leniencies(
            lenient_headers=True, lenient_optional_cr_before_lf=True, lenient_spaces_after_chunk_size=True
        )
        return parser

    def _parse(self, data: bytes) -> None:
        try:
            self._feed(data)
        except Exception as error:  # includes errors of the output, which must fail only this request
            self._finish(error)

    def _feed(self, data: bytes) -> None:
        response, had_status = self._response, self._response.status
        is_valid = self._feed_parser(data)
        if not response.status:
            self._head += data
        elif self._head:
            self._head.clear()
        self._framing_bytes += len(data)
        if self._chunks or (response.status and not had_status):
            self._framing_bytes = 0
        if self._chunks:
            self._write_body()
        if self._is_complete or self._body_bytes > RESPONSE_BYTES_MAX:
            self._finish()
        elif not is_valid:
            raise RequestFailed(HTTP2_ONLY if _HTTP2_FRAME.match(data) else "the response is not valid HTTP")
        elif self._framing_bytes > HEAD_BYTES_MAX:
            parts = "trailers or chunk extensions" if response.status else "headers and 1xx responses"
            raise RequestFailed(f"the response {parts} exceed {HEAD_BYTES_MAX // 1024} KiB")

    def _feed_parser(self, data: bytes) -> bool:
        """Return whether the data is valid. Only a response whose Content-Length the parser rejects is filtered."""
        try:
            self._parser.feed_data(data if self._single_length is None else self._single_length.filter(data))
        except (HttpParserError, HttpParserUpgrade) as error:
            if self._single_length is None and not self._response.status and "Content-Length" in str(error):
                self._parser, self._single_length = self._new_parser(), SingleLength()
                return self._feed_parser(bytes(self._head) + data)
            self._keeps_alive = False
            return False
        return True

    def _write_body(self) -> None:
        body = b"".join(self._chunks)
        self._chunks.clear()
        self._body_bytes += len(body)
        self._response.write_body(body)

    def _finish(self, error: Exception | None = None) -> None:
        done, self._done = self._done, None
        # Unparsed or unsent bytes would be taken for part of the next exchange.
        is_in_step = self._keeps_alive and self.is_open and not self._stream.pending
        if error is not None or not is_in_step or self._transport.get_write_buffer_size():
            self.close()
        elif self._is_head_request:
            self._parser = self._new_parser()  # the old one still expects the body
        if done is not None:
            done(error)

    # Parser callbacks

    def on_message_begin(self) -> None:
        if self._is_complete:
            raise _StopParsing
        self._reason = b""
        self._headers.clear()

    def on_status(self, reason: bytes) -> None:
        self._reason += reason

    def on_headers_complete(self) -> None:
        status, response = self._parser.get_status_code(), self._response
        if status < 100:
            raise _StopParsing
        if status < 200 and status != SWITCHING_PROTOCOLS:
            return
        response.status, response.raw_reason = status, self._reason
        response.raw_headers = self._headers.copy()  # trailers must not count as headers
        if status == SWITCHING_PROTOCOLS or (response.skips_body is not None and response.skips_body(response)):
            self._is_complete = True
            raise _StopParsing
        if self._is_head_request:
            self.on_message_complete()

    def on_body(self, chunk: bytes) -> None:
        if self._is_complete or not self._response.status:
            raise _StopParsing
        self._chunks.append(chunk)

    def on_message_complete(self) -> None:
        if self._response.status:
            self._is_complete, self._keeps_alive = True, self._parser.should_keep_alive()


class TlsConnection(Connection):
    """A connection whose TLS handshake is complete.

    The event loop's TLS transport is not used, because it computes handshakes in the loop and cannot resume a session.
    Decryption uses the CPU budget too: session tickets and tiny records are costly, but give the parser little.
    """

    def __init__(self, tls: TlsStream) -> None:
        super().__init__()
        self._tls = tls
        self._records = PacedStream(self._decrypt, self._on_decrypted, self._finish)
        self._unpaced_tls_bytes = UNPACED_TLS_BYTES_MAX
        self._plaintext = b""

    def send(self, request: bytes, response: Response, done: OnEnd) -> None:
        self._records.run_id, self._records.waited_s = response.run_id, 0.0
        if self._early is not None and self.is_open:
            self._records.process(b"")  # Records may have arrived with the end of the handshake.
            self._deliver()
        self._unpaced_tls_bytes = UNPACED_TLS_BYTES_MAX
        super().send(request, response, done)

    def delay_s(self) -> float:
        return super().delay_s() + self._records.delay_s()

    def close(self) -> None:
        self._records.pending.clear()
        super().close()

    def data_received(self, data: bytes) -> None:
        self._received_bytes += len(data)
        self._unpaced_tls_bytes -= max(len(data), UNPACED_READ_BYTES_MIN)
        if self._unpaced_tls_bytes >= 0 and self._records.write_unpaced(data):
            self._deliver()
        else:
            self._transport.pause_reading()
            self._records.write(data)

    def _drop_callbacks(self) -> None:
        super()._drop_callbacks()
        self._records.pending.clear()
        self._records = _unconnected_stream()

    def _decrypt(self, data: bytes) -> None:
        self._plaintext += self._tls.decrypt(data)

    def _on_decrypted(self) -> None:
        asyncio.get_running_loop().call_soon(self._resume)  # The budget must not be used from its own callback.

    def _resume(self) -> None:
        if self.is_open:
            self._deliver()
        if self.is_open and not (self._is_paused or self._early or self._records.pending):
            self._transport.resume_reading()

    def _deliver(self) -> None:
        plaintext, self._plaintext = self._plaintext, b""
        if plaintext:
            self._receive(plaintext)
        if self._tls.is_closed:
            self._is_broken |= self._tls.alert is not None
            if not self._early:
                self.eof_received()
        elif self.is_open and (outgoing := self._tls.take_outgoing()):  # the reply to a key update or renegotiation
            self._transport.write(outgoing)

    def _write(self, request: bytes) -> None:
        super()._write(self._tls.encrypt(request))

    def _describe_close(self) -> str:
        return super()._describe_close() + (f" ({self._tls.alert})" if self._tls.alert else "")


class ProxyConnection(Connection):
    """A connection to a proxy, which forwards one plain HTTP request to `authority`."""

    def __init__(self, proxy: Proxy, authority: str) -> None:
        super().__init__()
        self._proxy = proxy
        self._origin = f"http://{authority}".encode()
        self._masked: MaskedOutput | None = None

    def send(self, request: bytes, response: Response, done: OnEnd) -> None:
        response.is_forwarded = True
        if self._proxy.credentials is not None and response.output is not None:
            # The error pages of some proxies repeat the request's headers.
            response.output = self._masked = MaskedOutput(response.output, [self._proxy.credentials])
        line, _, rest = request.partition(b"\r\n")
        line = line.replace(b" ", b" " + self._origin, 1)
        super().send(b"".join((line, b"\r\n", self._proxy.authorization, rest)), response, done)

    def _finish(self, error: Exception | None = None) -> None:
        self._keeps_alive = False  # tinyproxy closes the connection without announcing it
        if self._masked is not None and error is None:
            self._masked.close()
        super()._finish(error)


def _unacknowledged(connected: socket.socket) -> int:
    """Return the number of sent bytes that the peer has not acknowledged."""
    return int.from_bytes(fcntl.ioctl(connected.fileno(), termios.TIOCOUTQ, bytes(4)), sys.byteorder)


def _unconnected_stream() -> PacedStream:
    return PacedStream(lambda data: None, lambda: None, lambda error: None)


def _text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")
