# Generated from _async/pool.py by `make sdk`. Do not edit.
"""The connections to the nodes, direct or through the proxy that the environment selects."""

import os
import ssl
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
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
        self.owner = os.getpid()
        self.slots = threading.Semaphore(CONNECTIONS_MAX)
        self.idle: defaultdict[Proxy | None, list[httpx.BaseTransport]] = defaultdict(list)


class Pool(httpx.BaseTransport):
    """The default `transport` of a client. Several clients can share one.

    `addresses` are base URLs. The constructor raises BadArgument if their CA file or their proxy is invalid.
    """

    def __init__(self, addresses: Sequence[str], tls: ssl.SSLContext | None = None) -> None:
        self._tls = tls or default_tls(addresses)
        self._proxies = {(url.scheme, url.netloc): proxy_for(url) for url in map(httpx.URL, addresses)}
        self._connections: _Connections | None = None

    def close(self) -> None:
        """Close the idle connections now, and the others when their requests end."""
        connections, self._connections = self._connections, None
        if connections is not None and connections.owner == os.getpid():
            for idle in list(connections.idle.values()):
                while idle:
                    idle.pop().close()

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Return the response once its headers arrive. The caller must close it. Raises httpx.RequestError."""
        if (origin := (request.url.scheme, request.url.netloc)) not in self._proxies:
            self._proxies[origin] = proxy_for(request.url)
        proxy, connections = self._proxies[origin], self._connections
        if connections is None or connections.owner != os.getpid():  # Owners must not share sockets.
            connections = self._connections = _Connections()
        connections.slots.acquire()
        try:
            connection = connections.idle[proxy].pop()
        except IndexError:
            settings = proxy.settings if proxy else None
            connection = httpx.HTTPTransport(verify=self._tls, proxy=settings, socket_options=SOCKET_OPTIONS)
        try:
            response = _send(connection, proxy, request)
        except BaseException:
            connections.slots.release()
            connection.close()  # httpcore never frees a tunnel whose TLS handshake failed.
            raise
        release = partial(self._release, connections, proxy, connection)
        body = _Body(cast("httpx.SyncByteStream", response.stream), release)
        return httpx.Response(response.status_code, headers=response.headers, stream=body)

    def _release(self, connections: _Connections, proxy: Proxy | None, used: httpx.BaseTransport) -> None:
        connections.slots.release()
        if connections is self._connections:
            connections.idle[proxy].append(used)
        else:
            used.close()


def _send(connection: httpx.BaseTransport, proxy: Proxy | None, request: httpx.Request) -> httpx.Response:
    if proxy is None:
        return connection.handle_request(request)
    progress = ProxyProgress(proxy, request)

    def trace(event: str, details: dict[str, Any]) -> None:
        progress.trace(event, details)

    request.extensions = {**request.extensions, "trace": trace}
    try:
        response = connection.handle_request(request)
    except httpx.RequestError as error:
        raise ProxiedError(progress, error) from None
    if request.url.scheme == "http" and is_proxy_error(response):  # The page may quote credentials, so it is not read.
        raise ProxiedError(progress, httpx.ProxyError(f"{response.status_code} {response.reason_phrase}"))
    return response


class _Body(httpx.SyncByteStream):
    """A response body that calls `release` when it is closed."""

    def __init__(self, stream: httpx.SyncByteStream, release: Callable[[], None]) -> None:
        self._stream = stream
        self._release = release

    def __iter__(self) -> Iterator[bytes]:
        return self._stream.__iter__()

    def close(self) -> None:
        try:
            self._stream.close()
        finally:
            self._release()
