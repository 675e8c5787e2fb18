"""Open HTTP connections within one budget of CPU time for all teams.

A TLS handshake costs as much as 10 to 50 requests, on both sides. The pace of new connections therefore follows the
measured time of the handshakes, and most requests of a burst get a released connection first.

That time depends on the system's OpenSSL settings: a resumed handshake took 0.9 ms with X25519 and 4.3 ms with P-384.
"""

import asyncio
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from weakref import WeakValueDictionary

from executor.base.resolver import Resolver
from executor.http.connection import Connection, ProxyConnection, RequestFailed, TlsConnection
from executor.http.dialer import Dialer, authority, connecting
from executor.http.egress import EgressRules
from executor.http.tls import CONTEXTS_CACHED_MAX, SESSIONS_CACHED_MAX, TlsContexts, TlsSessions, TlsStream
from executor.http.urls import Endpoint

CONNECT_COST_S = 0.0005
"""The part of the budget that a connection takes without its handshake: twice its time on the event loop."""
HANDSHAKE_SHARE_MIN = 0.125
"""Fraction of a core that handshakes get however busy the event loop is."""
PLENTY = 100
"""Connections to a server at which the requests' CPU time counts double against opening another."""
QUANTUM_S = 0.025
"""The most of the budget that is saved up, and the most that one team's handshake takes from the others."""
ACCEPT_TIMEOUT_S = 60.0
"""Time for a server to attend to a connection that its kernel has accepted. All of its workers may be busy."""
HANDSHAKE_READ_BYTES = 32 * 1024


class Connector:
    """Opens connections. It can be created outside an event loop, but must be used in only one."""

    def __init__(self, rules: EgressRules, resolver: Resolver | None) -> None:
        self._dialer = Dialer(rules, resolver)
        self._contexts = TlsContexts()
        self._sessions = TlsSessions(SESSIONS_CACHED_MAX)
        self._custom_sessions = TlsSessions(CONTEXTS_CACHED_MAX)
        """The sessions of targets with their own TLS settings, each of which can have a context of its own."""
        self._threads: WeakValueDictionary[str, ThreadPoolExecutor] = WeakValueDictionary()
        """A thread for each team's current handshakes, so that certificates that are slow to verify delay no other."""
        self._cores = threading.Semaphore(2)
        """Limits the threads that compete with the event loop. One team cannot hold both."""
        self._receiving: dict[object, tuple[socket.socket, float]] = {}
        self._handshake_s = 4 * CONNECT_COST_S
        """A moving average of the CPU time of a handshake."""
        self._sampled, self._loop_share = (float("-inf"), 0.0), 0.0
        """The event loop's time and CPU time at the last sample, and the fraction of a core that it had used."""
        self.next_s = float("-inf")
        """The event loop time from which the budget allows another connection."""

    def charge(self, endpoint: Endpoint, now_s: float, in_use: int) -> None:
        """Take a connection's expected cost from the budget. Call this before `open`.

        The budget is the part of one core that the event loop leaves. It is less if the server has many connections
        `in_use`, because one more then gains little.
        """
        if now_s >= (sampled := self._sampled)[0] + 4 * QUANTUM_S:
            self._sampled = now_s, time.thread_time()
            self._loop_share = (self._sampled[1] - sampled[1]) / (now_s - sampled[0])
        cost_s = CONNECT_COST_S
        if endpoint.is_tls:
            cost_s += self._handshake_s / max(1 - self._loop_share * (1 + in_use / PLENTY), HANDSHAKE_SHARE_MIN)
        self.next_s = max(self.next_s, now_s - QUANTUM_S) + cost_s

    async def open(self, team: str, endpoint: Endpoint) -> Connection:
        """Return a new connection. Raises RequestFailed."""
        if endpoint.is_tls:
            return await self._open_tls(team, endpoint)
        host, port = endpoint.host, endpoint.port
        protocol: Callable[[], Connection] = Connection
        if (proxy := self._dialer.forwarding_proxy(host)) is not None:
            protocol = partial(ProxyConnection, proxy, authority(host, port).removesuffix(":80"))
        connected = await self._connect(endpoint)
        async with connecting(f"{host}:{port}"):
            return (await asyncio.get_running_loop().create_connection(protocol, sock=connected))[1]

    async def wait_accepted(self, endpoint: Endpoint) -> None:
        """Wait until the server has accepted the connections that are open now, or has had enough time for that.

        A server accepts connections in order, and closes one that ends without a request.
        """
        with suppress(OSError, RequestFailed), await self._connect(endpoint) as connected:
            connected.shutdown(socket.SHUT_WR)
            async with asyncio.timeout(ACCEPT_TIMEOUT_S):
                await self._receive(connected)

    def silent_since_s(self, task: object) -> float:
        """Return the time since which a task of `open` or `wait_accepted` has waited for the server, or infinity."""
        if task in self._receiving:
            connected, since_s = self._receiving[task]
            with suppress(OSError):
                try:
                    connected.recv(1, socket.MSG_PEEK)  # A busy event loop may not have read the answer yet.
                except BlockingIOError:
                    return since_s
        return float("inf")

    def close(self) -> None:
        self._dialer.close()

    async def _connect(self, endpoint: Endpoint) -> socket.socket:
        if not endpoint.is_tls and (proxy := self._dialer.forwarding_proxy(endpoint.host)) is not None:
            return await self._dialer.connect_for_forwarding(proxy, endpoint.host, endpoint.port)
        return await self._dialer.connect(endpoint.host, endpoint.port)

    async def _open_tls(self, team: str, endpoint: Endpoint) -> Connection:
        try:
            context = await self._contexts.get(team, endpoint.tls, endpoint.verify_tls)
        except ValueError as error:
            raise RequestFailed(f"invalid target: {error}") from None
        sessions = self._sessions if endpoint.tls is None else self._custom_sessions
        times_s: list[float] = []
        connected = await self._connect(endpoint)
        async with connecting(f"{endpoint.host}:{endpoint.port}", ACCEPT_TIMEOUT_S):
            try:
                begin = sessions.connector((team, endpoint), context, endpoint.host.rstrip("."))
                stream = await self._shake_hands(team, connected, begin, times_s)
            except BaseException:
                connected.close()
                sessions.forget((team, endpoint))  # Some servers fail or hang on a session that they no longer accept.
                raise
            finally:
                self._handshake_s += (min(sum(times_s), QUANTUM_S) - self._handshake_s) / 4
            protocol = partial(TlsConnection, stream)
            return (await asyncio.get_running_loop().create_connection(protocol, sock=connected))[1]

    async def _shake_hands(
        self, team: str, connected: socket.socket, begin: Callable[[], TlsStream], times_s: list[float]
    ) -> TlsStream:
        loop, is_complete = asyncio.get_running_loop(), False
        thread = self._threads.get(team) or self._threads.setdefault(team, ThreadPoolExecutor(1, "handshake"))
        stream = await loop.run_in_executor(thread, self._compute, begin, times_s)
        while True:
            if outgoing := stream.take_outgoing():
                await loop.sock_sendall(connected, outgoing)
            if is_complete:
                return stream
            if not (received := await self._receive(connected)):
                raise ConnectionResetError
            step = partial(stream.continue_handshake, received)
            is_complete = await loop.run_in_executor(thread, self._compute, step, times_s)

    async def _receive(self, connected: socket.socket) -> bytes:
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        self._receiving[task] = connected, loop.time()
        try:
            return await loop.sock_recv(connected, HANDSHAKE_READ_BYTES)
        finally:
            del self._receiving[task]

    def _compute[T](self, step: Callable[[], T], times_s: list[float]) -> T:
        """Run a step in the team's thread, and append its CPU time. The team waits for what exceeds QUANTUM_S."""
        started_s = time.thread_time()
        try:
            with self._cores:
                return step()
        finally:
            times_s.append(time.thread_time() - started_s)
            if times_s[-1] > QUANTUM_S:
                time.sleep(times_s[-1])
