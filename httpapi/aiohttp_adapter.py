"""The only module that uses private names and undocumented modules of aiohttp.

The limits on a connection's memory and parsing time depend on them. An override that aiohttp no longer calls would
remove a limit silently, so a node runs `verify_aiohttp` before it starts.
"""

import asyncio
import inspect
from collections.abc import Callable
from typing import Any

import aiohttp
from aiohttp import EMPTY_PAYLOAD, HttpVersion11, StreamReader, http, web
from aiohttp.http_exceptions import ContentEncodingError as ContentEncodingError
from aiohttp.http_exceptions import HttpProcessingError as HttpProcessingError
from aiohttp.http_exceptions import LineTooLong as LineTooLong
from multidict import CIMultiDict, CIMultiDictProxy
from yarl import URL
lazy from aiohttp._websocket import reader as websocket_reader  # lazy, so that `verify_aiohttp` can report its absence

from node.base.config import ConfigError

TESTED_VERSION = "3.14.5"
USED_NAMES: dict[type, tuple[str, ...]] = {
    web.RequestHandler: ("_messages", "_waiter", "request_factory", "handle_error", "finish_response", "log_exception"),
    web.WebSocketResponse: ("_post_start", "_writer", "_reader", "_parser", "set_parser", "keep_alive"),
    web.Request: ("_match_info",),
}
"""The undocumented names that the methods of each class must still use."""
OVERRIDDEN = {
    (web.RequestHandler, "handle_error"): ["self", "request", "status", "exc", "message"],
    (web.RequestHandler, "finish_response"): ["self", "request", "resp", "start_time"],
    (web.WebSocketResponse, "_post_start"): ["self", "request", "protocol", "writer"],
}
"""The parameters that Horae's overrides expect."""


class ConnectionHandler(web.RequestHandler):
    """aiohttp's protocol for one connection, with a view of the requests that it has parsed but not started."""

    is_websocket = is_closing = False

    def set_parser(self, *args: Any, **options: Any) -> None:
        self.is_websocket = True
        super().set_parser(*args, **options)

    def close(self) -> None:
        """Close the connection after the current response, or now if it is waiting for a request."""
        self.is_closing = True
        if self._waiter is not None and not self._messages:
            self.force_close()
        else:
            super().close()

    @property
    def queued_requests(self) -> int:
        return len(self._messages)

    def feed(self, data: bytes) -> list[StreamReader]:
        """Parse `data`, and return the bodies of the requests that it adds to the queue."""
        before = len(self._messages)
        super().data_received(data)
        return [self._messages[index][1] for index in range(before, len(self._messages))]


class BoundedWebSocket(web.WebSocketResponse):
    """A WebSocket that parses at most twice `read_ahead_bytes` ahead of its handler. aiohttp has no setting for it."""

    def __init__(self, *, read_ahead_bytes: int, message_bytes_max: int) -> None:
        # Compression would let a small frame cost much time, and pongs would be written without back-pressure.
        super().__init__(compress=False, autoping=False, autoclose=False)
        self._limits = read_ahead_bytes, message_bytes_max

    def _post_start(self, request: web.BaseRequest, protocol: str | None, writer: http.WebSocketWriter) -> None:
        self._writer = writer
        self._reader, self._parser = _queue_and_parser(request.protocol, *self._limits)
        request.protocol.set_parser(self._parser)
        request.protocol.keep_alive(False)

    @property
    def queued_messages(self) -> int:
        return 0 if self._reader is None else len(self._reader._buffer)


def _queue_and_parser(connection: Any, read_ahead_bytes: int, message_bytes_max: int) -> tuple[Any, Any]:
    queue = websocket_reader.WebSocketDataQueue(connection, read_ahead_bytes, loop=asyncio.get_running_loop())
    return queue, http.WebSocketReader(queue, message_bytes_max, compress=False, decode_text=False)


def rewrite_urls(server: web.Server, rewrite: Callable[[URL], URL]) -> None:
    """Change the URL of each request before it is routed. Middleware runs too late for that."""
    make_request = server.request_factory

    def rewritten(message: http.RawRequestMessage, *rest: Any) -> web.BaseRequest:
        if (url := rewrite(message.url)) is not message.url:
            message = message._replace(url=url, path=url.raw_path_qs)
        return make_request(message, *rest)

    server.request_factory = rewritten


def routed_request(
    match: web.UrlMappingMatchInfo, url: URL, headers: CIMultiDict[str], body: StreamReader, connection: Any
) -> web.Request:
    """Return a request for a known route, without a socket. `connection` is both its protocol and its writer."""
    head = (match.route.method, url.path, HttpVersion11, CIMultiDictProxy(headers))
    message = http.RawRequestMessage(*head, (), False, None, False, False, url)
    task: Any = asyncio.current_task()
    request = web.Request(message, body, connection, connection, task, asyncio.get_running_loop())
    request._match_info = match
    return request


async def verify_aiohttp() -> None:
    """Raise ConfigError if the installed aiohttp has changed a name or signature that this module depends on."""
    changed = [
        f"{kind.__name__}.{name}" for kind, names in USED_NAMES.items() for name in names if not _uses(kind, name)
    ]
    try:
        for (kind, name), parameters in OVERRIDDEN.items():
            if list(inspect.signature(getattr(kind, name)).parameters) != parameters:
                changed.append(f"the parameters of {kind.__name__}.{name}")
        connection = ConnectionHandler(web.Server(_respond), loop=asyncio.get_running_loop())
        bodies = connection.feed(b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\n.")
        if [body.total_raw_bytes for body in bodies] != [1]:
            changed.append("the queue of requests")
        queue, parser = _queue_and_parser(connection, 1, 2)
        parser.feed_data(b"\x82\x80mask" * 100)  # Empty binary frames.
        if not 0 < len(queue._buffer) < 100:
            changed.append("the limit of WebSocketDataQueue")
        match = web.UrlMappingMatchInfo({}, web.UrlDispatcher().add_get("/", _respond))
        routed_request(match, URL("/"), CIMultiDict(), EMPTY_PAYLOAD, connection)
    except (AttributeError, ImportError, LookupError, TypeError) as error:
        changed.append(str(error))
    if changed:
        raise ConfigError(
            f"aiohttp {aiohttp.__version__} has changed internals that Horae needs ({'; '.join(changed)}); "
            f"upgrade Horae, or install aiohttp=={TESTED_VERSION}"
        )


def _uses(kind: type, name: str) -> bool:
    return any(name in method.__code__.co_names for _, method in inspect.getmembers(kind, inspect.isfunction))


async def _respond(request: web.BaseRequest) -> web.Response:
    return web.Response()
