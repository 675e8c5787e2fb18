"""The HTTP client for untrusted servers, used for targets and webhooks: opens connections and reuses them.

It never resends a request, keeps no cookies, ignores the environment's proxy variables and never decompresses.
"""

from __future__ import annotations

import asyncio
import ssl
from collections import OrderedDict
from collections.abc import Callable
from functools import cached_property, partial

from executor.base.pacing import CURRENT_TEAM
from executor.http.connection import Connection, ProxyConnection, RequestFailed, Response
from executor.http.dialer import Dialer, authority, connecting
from executor.http.egress import EgressRules
from executor.http.resolver import Resolver
from executor.http.tls import TlsContexts
from executor.http.urls import Endpoint

EXPIRE_EVERY_S = 0.25
"""Interval at which idle connections are closed if they are too old to reuse."""

Pool = tuple[str, Endpoint]
"""A team, and a server with its TLS settings. Another team's connections may be left broken or authenticated."""
KEEPALIVE_S = 0.25
"""Well below any server's idle timeout."""
PROVEN_KEEPALIVE_S = 1.5
"""The limit after a successful probe. It keeps connections open between the bursts of consecutive seconds."""
PROBE_S = 3.0
"""Time for which the server must keep an idle connection open."""
PROBE_CONNECTIONS_MIN = 16
"""Idle connections to a server at which it is probed. A probe would block a server that handles one at a time."""
RESULT_KEPT_S = 600.0
RESULTS_MAX = 1024


class HttpClient:
    """A client with at most `connections_max` connections, provided that the caller sends no more requests at a time.

    It can be created outside an event loop, but must be used in only one.
    """

    def __init__(self, rules: EgressRules, resolver: Resolver | None, connections_max: int) -> None:
        self._dialer = Dialer(rules, resolver)
        self._connections_max = connections_max
        self._tls = TlsContexts()
        self._idle: dict[Pool, list[Connection]] = {}
        """Idle connections by pool, oldest first."""
        self._count = 0
        """Connections that are idle, in use or being opened. A probe is not counted."""
        self._keepalive = KeepaliveLimits()
        self._expiry: asyncio.TimerHandle | None = None
        self._unsent: list[tuple[Connection, bytes, Response, asyncio.Future[None]]] = []

    @cached_property
    def loop(self) -> asyncio.AbstractEventLoop:
        """The event loop. Cached, because Python 3.11 makes a system call for each lookup."""
        return asyncio.get_running_loop()

    async def send(self, endpoint: Endpoint, request: bytes, response: Response, *, reuse: bool) -> None:
        """Send a request once and fill in `response`. Raises RequestFailed. Cancelling closes the connection.

        Without `reuse`, the request gets a connection of its own.
        """
        key = CURRENT_TEAM.get(), endpoint
        connection = (self.take_idle(key) if reuse else None) or await self._open(endpoint)
        try:
            await self.send_on(connection, request, response)
        except BaseException as error:
            self.discard(key, connection, error)
            raise
        if reuse:
            self.release(key, connection)
        else:
            self._discard(connection)

    def take_idle(self, key: Pool) -> Connection | None:
        """Return a pooled connection, if there is one. The caller must `release` or `discard` it."""
        idle, now_s = self._idle.get(key), self.loop.time()
        while idle:
            connection = idle.pop()
            if not idle:
                del self._idle[key]
            if connection.is_open and now_s - connection.idle_since_s < self._keepalive.limit_s(key, now_s):
                return connection
            self._discard(connection)
        return None

    def send_on(self, connection: Connection, request: bytes, response: Response) -> asyncio.Future[None]:
        """Send a request. The future completes with `response`, or raises RequestFailed."""
        # The requests of one event loop iteration are written back to back. That is cheaper for both sides, which
        # otherwise wake each other for every request.
        if not self._unsent:
            self.loop.call_soon(self._send_all)
        done = self.loop.create_future()
        self._unsent.append((connection, request, response, done))
        return done

    def _send_all(self) -> None:
        unsent, self._unsent = self._unsent, []
        for connection, request, response, done in unsent:
            try:
                connection.send(request, response, done)
            except Exception as error:  # It must fail only this request.
                if not done.done():
                    done.set_exception(error)

    def release(self, key: Pool, connection: Connection) -> None:
        """Return a connection to its pool after a complete response."""
        if not connection.is_open:
            self._discard(connection)
            return
        connection.idle_since_s = self.loop.time()
        self._idle.setdefault(key, []).append(connection)
        if self._expiry is None:
            self._expiry = self.loop.call_later(EXPIRE_EVERY_S, self._expire)

    def discard(self, key: Pool, connection: Connection, error: BaseException | None) -> None:
        """Close a connection whose request has failed with `error` or was cancelled."""
        self._discard(connection)
        if isinstance(error, RequestFailed):
            self._keepalive.forget(key)

    async def close(self) -> None:
        """Close the idle connections. The caller cancels running requests first."""
        if self._expiry is not None:
            self._expiry.cancel()
            self._expiry = None
        while self._idle:
            self._discard_oldest(next(iter(self._idle)))
        self._keepalive.close()
        self._dialer.close()
        await asyncio.sleep(0)  # transports release their sockets in the next iteration

    def _expire(self) -> None:
        loop, now_s = self.loop, self.loop.time()
        for key, idle in list(self._idle.items()):
            if self._keepalive.needs_probe(key, len(idle), now_s):
                self._count -= 1
                self._keepalive.probe(key, idle.pop(0))
            while idle and now_s - idle[0].idle_since_s >= self._keepalive.limit_s(key, now_s):
                self._discard_oldest(key)
        self._expiry = loop.call_later(EXPIRE_EVERY_S, self._expire) if self._idle else None

    def _discard_oldest(self, key: Pool) -> None:
        self._discard(self._idle[key].pop(0))
        if not self._idle[key]:
            del self._idle[key]

    def _discard(self, connection: Connection) -> None:
        self._count -= 1
        connection.close()

    async def _open(self, endpoint: Endpoint) -> Connection:
        if self._count >= self._connections_max and self._idle:
            self._discard_oldest(next(iter(self._idle)))
        self._count += 1
        try:
            return await self._connect(endpoint)
        except BaseException:
            self._count -= 1
            raise

    async def _connect(self, endpoint: Endpoint) -> Connection:
        host, port = endpoint.host, endpoint.port
        protocol: Callable[[], Connection] = Connection
        tls, name = (await self._tls_context(endpoint), host.rstrip(".")) if endpoint.is_tls else (None, None)
        if tls is None and (proxy := self._dialer.forwarding_proxy(host)) is not None:
            protocol = partial(ProxyConnection, proxy, authority(host, port).removesuffix(":80"))
            connected = await self._dialer.connect_for_forwarding(proxy, host, port)
        else:
            connected = await self._dialer.connect(host, port)
        async with connecting(f"{host}:{port}"):
            return (await self.loop.create_connection(protocol, sock=connected, ssl=tls, server_hostname=name))[1]

    async def _tls_context(self, endpoint: Endpoint) -> ssl.SSLContext:
        try:
            return await self._tls.get(CURRENT_TEAM.get(), endpoint.tls, endpoint.verify_tls)
        except ValueError as error:
            raise RequestFailed(f"invalid target: {error}") from None


class KeepaliveLimits:
    """How long an idle connection of each pool may be reused. One probe runs at a time.

    An attempt fails if the server closes a connection just as it is reused, and servers do not announce their idle
    timeout. The limit is therefore very short, until a busy server has kept an idle connection much longer.
    """

    def __init__(self) -> None:
        self._results: OrderedDict[Pool, tuple[float, float]] = OrderedDict()
        """The limit and the time at which it expires, by pool."""
        self._probe: tuple[Connection, asyncio.TimerHandle] | None = None

    def limit_s(self, pool: Pool, now_s: float) -> float:
        result = self._results.get(pool)
        return result[0] if result is not None and now_s < result[1] else KEEPALIVE_S

    def needs_probe(self, pool: Pool, idle_count: int, now_s: float) -> bool:
        is_known = pool in self._results and now_s < self._results[pool][1]
        return self._probe is None and idle_count >= PROBE_CONNECTIONS_MIN and not is_known

    def probe(self, pool: Pool, connection: Connection) -> None:
        """Take over an idle connection, and close it after PROBE_S unless the server has."""
        self._probe = connection, asyncio.get_running_loop().call_later(PROBE_S, self._end_probe, pool, connection)

    def forget(self, pool: Pool) -> None:
        """Return to the short limit, because a request failed and the server may have changed."""
        self._results.pop(pool, None)

    def close(self) -> None:
        if self._probe is not None:
            (connection, timer), self._probe = self._probe, None
            timer.cancel()
            connection.close()

    def _end_probe(self, pool: Pool, connection: Connection) -> None:
        limit_s = PROVEN_KEEPALIVE_S if connection.is_open else KEEPALIVE_S
        self.close()
        self._results[pool] = limit_s, asyncio.get_running_loop().time() + RESULT_KEPT_S
        self._results.move_to_end(pool)
        if len(self._results) > RESULTS_MAX:
            self._results.popitem(last=False)
