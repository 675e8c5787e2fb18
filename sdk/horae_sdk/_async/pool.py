"""The connections to the nodes, direct or through the proxy that the environment selects."""

import asyncio
import ssl
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from typing import Any, cast

import httpx

from horae_sdk._failover import is_proxy_error
from horae_sdk._proxies import ProxiedError, Proxy, ProxyProgress, proxy_for
from horae_sdk._requests import SOCKET_OPTIONS, default_tls

CONNECTIONS_MAX = 100


class _Connections:
    """The connections of one process or event loop.

    Each request in flight has an httpx transport to itself, because the cost of httpx's own pool grows with the square
    of its connections.
    """

    def __init__(self) -> None:
        self.owner = asyncio.get_running_loop()
        self.slots = asyncio.Semaphore(CONNECTIONS_MAX)
        self.idle: defaultdict[Proxy | None, list[httpx.AsyncBaseTransport]] = defaultdict(list)


class AsyncPool(httpx.AsyncBaseTransport):
    """The default `transport` of a client. Several clients can share one.

    `addresses` are base URLs. The constructor raises BadArgument if their CA file or their proxy is invalid.
    """

    def __init__(self, addresses: Sequence[str], tls: ssl.SSLContext | None = None) -> None:
        self._tls = tls or default_tls(addresses)
        self._proxies = {(url.scheme, url.netloc): proxy_for(url) for url in map(httpx.URL, addresses)}
        self._connections: _Connections | None = None

    async def aclose(self) -> None:
        """Close the idle connections now, and the others when their requests end."""
        connections, self._connections = self._connections, None
        if connections is not None and connections.owner == asyncio.get_running_loop():
            for idle in list(connections.idle.values()):
                while idle:
                    await idle.pop().aclose()

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Return the response once its headers arrive. The caller must close it. Raises httpx.RequestError."""
        if (origin := (request.url.scheme, request.url.netloc)) not in self._proxies:
            self._proxies[origin] = proxy_for(request.url)
        proxy, connections = self._proxies[origin], self._connections
        if connections is None or connections.owner != asyncio.get_running_loop():  # Owners must not share sockets.
            connections = self._connections = _Connections()
        await connections.slots.acquire()
        try:
            connection = connections.idle[proxy].pop()
        except IndexError:
            settings = proxy.settings if proxy else None
            connection = httpx.AsyncHTTPTransport(verify=self._tls, proxy=settings, socket_options=SOCKET_OPTIONS)
        try:
            response = await _send(connection, proxy, request)
        except BaseException:
            connections.slots.release()
            await connection.aclose()  # httpcore never frees a tunnel whose TLS handshake failed.
            raise
        release = partial(self._release, connections, proxy, connection)
        body = _Body(cast("httpx.AsyncByteStream", response.stream), release)
        return httpx.Response(response.status_code, headers=response.headers, stream=body)

    async def _release(self, connections: _Connections, proxy: Proxy | None, used: httpx.AsyncBaseTransport) -> None:
        connections.slots.release()
        if connections is self._connections:
            connections.idle[proxy].append(used)
        else:
            await used.aclose()


async def _send(connection: httpx.AsyncBaseTransport, proxy: Proxy | None, request: httpx.Request) -> httpx.Response:
    if proxy is None:
        return await connection.handle_async_request(request)
    progress = ProxyProgress(proxy, request)

    async def trace(event: str, details: dict[str, Any]) -> None:
        progress.trace(event, details)

    request.extensions = {**request.extensions, "trace": trace}
    try:
        response = await connection.handle_async_request(request)
    except httpx.RequestError as error:
        raise ProxiedError(progress, error) from None
    if request.url.scheme == "http" and is_proxy_error(response):  # The page may quote credentials, so it is not read.
        raise ProxiedError(progress, httpx.ProxyError(f"{response.status_code} {response.reason_phrase}"))
    return response


class _Body(httpx.AsyncByteStream):
    """A response body that calls `release` when it is closed."""

    def __init__(self, stream: httpx.AsyncByteStream, release: Callable[[], Awaitable[None]]) -> None:
        self._stream = stream
        self._release = release

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self._stream.__aiter__()

    async def aclose(self) -> None:
        try:
            await self._stream.aclose()
        finally:
            await self._release()
