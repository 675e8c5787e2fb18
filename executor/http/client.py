"""The HTTP client for untrusted servers, used for targets and webhooks. Connections pull the requests that wait.

It never resends a request that a server may have received, keeps no cookies, ignores the environment's proxy variables
and never decompresses.

A request with a 1 KB body took 27 µs of CPU time with httptools 0.9, 91 µs with pyreqwest 0.15 and 143 µs with pycurl
7.49. Over HTTPS, it took 56, 246 and 184 µs. libcurl also computes handshakes on the event loop and resends POSTs.
"""

import asyncio
from bisect import bisect
from collections import Counter, OrderedDict, deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cached_property, partial
from math import inf

from executor.base.fair_queue import FairQueue
from executor.base.pacing import CURRENT_TEAM
from executor.base.resolver import Resolver
from executor.http.connection import Connection, NotReceived, Response
from executor.http.connector import Connector
from executor.http.egress import EgressRules
from executor.http.urls import Endpoint

IDLE_S = 4.0
"""Time for which an idle connection is reused. Apache, Node.js and Uvicorn close theirs after 5 s."""
AGE_MAX_S = 45.0
"""Time after which no connection is reused. With the DNS cache, calls follow a name that moves within a minute."""
UNACCEPTED_MIN, UNACCEPTED_MAX = 4, 32
"""Connections of all teams that may wait for one server to accept them. Further requests wait here, unsent."""
STALL_S = 0.2
"""Time after which a server that accepts no connection is taken to be stuck on idle ones, which hold its threads."""
OPEN_EACH_S = 0.04
"""Time that a warm-up allows for each connection. It starts no earlier than needed, because servers close idle ones."""


class Request:
    """A request and its place in the client. A subclass implements the three callbacks, which must not raise."""

    __slots__ = ("connection", "endpoint", "is_repeatable", "pool", "response", "team", "tolerates_loss")

    team: str
    endpoint: Endpoint
    response: Response
    is_repeatable: bool
    """False if the request should have a new connection, because a used one may turn out to be stale."""
    tolerates_loss: bool
    """False if it must not have a connection that was opened more than IDLE_S ahead."""
    pool: _Pool | None
    """Set by the client while it has the request."""
    connection: Connection | None

    def on_queued(self) -> None:
        """Note that the request has to wait for a connection."""

    def encode(self) -> bytes | None:
        """Return the bytes to send now, or None after calling `HttpClient.cancel`."""
        raise NotImplementedError

    def on_end(self, error: BaseException | None) -> None:
        """Note that `response` is complete, or that the request has failed, normally with RequestFailed."""
        raise NotImplementedError


@dataclass(slots=True, eq=False)
class _Server:
    """The state that all teams share for one host, port and scheme. Handshakes with a plain port can hang."""

    pools: dict[_Pool, None] = field(default_factory=dict)
    size: int = 0
    """Open connections."""
    unaccepted: OrderedDict[object, float] = field(default_factory=OrderedDict)
    """With their start times: pools about to connect, tasks that do, and plain connections without a sign of life."""
    accepted_s: deque[float] = field(default_factory=lambda: deque(maxlen=UNACCEPTED_MAX))
    """The latest times at which it accepted a connection."""
    open_s: float = 0.0
    """The time that opening its last connection took."""
    first_turns: deque[_Pool] = field(default_factory=deque)
    turns: deque[_Pool] = field(default_factory=deque)
    """The pools that wait for room in `unaccepted`."""
    check: asyncio.Task[None] | None = None
    """A running `Connector.wait_accepted`."""
    stalled_s: float = -inf
    stalled_size: int = 0
    """The time of its last stall, and `size` at that time."""
    no_warm_up_until_s: float = -inf
    queue_size: float = UNACCEPTED_MAX
    """This node's part of a plain server's listen queue. It shrinks when the server's kernel drops connections."""
    shrunk_s: float = -inf

    def was_alone(self, started_s: float) -> bool:
        """Return whether a connection was opened when the queue already had room for only one."""
        return self.queue_size < 2 and started_s >= self.shrunk_s

    def has_silent_connection(self, before_s: float) -> bool:
        """Return whether a request that was sent on a new plain connection before this time has no response."""
        return any(at_s < before_s and isinstance(one, Connection) for one, at_s in self.unaccepted.items())

    def unaccepted_max(self, endpoint: Endpoint, now_s: float) -> int:
        """Handshakes follow the server's pace, because their wait delays its other clients and shows in no latency."""
        if not endpoint.is_tls:
            return int(self.queue_size)
        recent = len(self.accepted_s) - bisect(self.accepted_s, now_s - 2 * STALL_S)
        return min(UNACCEPTED_MIN + recent // 2 + self.size // UNACCEPTED_MAX, UNACCEPTED_MAX)


@dataclass(slots=True, eq=False)
class _Pool:
    """One team's connections to an endpoint. Those of another team may be left broken or authenticated."""

    team: str
    endpoint: Endpoint
    server: _Server
    size: int = 0
    """Open connections."""
    idle: list[Connection] = field(default_factory=list)
    waiting: OrderedDict[Request, None] = field(default_factory=OrderedDict)
    opening: set[asyncio.Task[Connection]] = field(default_factory=set)
    has_turn: bool = False
    """True while it is queued for opening a connection."""
    warm_size: int = 0
    warm_from_s: float = inf
    warm_until_s: float = -inf
    """The period in which the pool grows to `warm_size` without requests."""

    def needs_connection(self, now_s: float) -> bool:
        is_warming = self.warm_from_s <= now_s < self.warm_until_s and now_s > self.server.no_warm_up_until_s
        return len(self.opening) < max(len(self.waiting), self.warm_size - self.size if is_warming else 0)


class HttpClient:
    """A client with at most `connections_max` connections.

    It can be created outside an event loop, but must be used in only one.
    """

    def __init__(self, rules: EgressRules, resolver: Resolver | None, connections_max: int) -> None:
        self._connector = Connector(rules, resolver)
        self._connections_max = connections_max
        self._pools: dict[tuple[str, Endpoint], _Pool] = {}
        self._servers: dict[tuple[str, int, bool], _Server] = {}
        self._size = 0
        """Connections that are open or being opened."""
        self._turns: FairQueue[str, _Pool] = FairQueue()
        self._unsent: list[tuple[Request, bytes]] = []
        self._ended: list[tuple[Request, Exception | None]] = []
        self._open_timer: asyncio.TimerHandle | None = None
        self._sweep_timer: asyncio.TimerHandle | None = None

    @cached_property
    def loop(self) -> asyncio.AbstractEventLoop:
        """The event loop. A client may be created before it runs."""
        return asyncio.get_running_loop()

    def submit(self, request: Request) -> None:
        """Send a request on an idle connection, or else on the first that is released or opened."""
        key = request.team, request.endpoint
        pool = request.pool = self._pools.get(key) or self._add_pool(*key)
        request.connection = None
        while pool.idle and (request.is_repeatable or _may_reuse(request, pool)):
            connection = pool.idle.pop()
            if not connection.is_open or self.loop.time() >= connection.expires_s:
                self._discard(pool, connection)
                continue
            if not request.tolerates_loss and self.loop.time() >= connection.unused_since_s + IDLE_S:
                self._discard(pool, connection)  # A firewall may have dropped it since the warm-up.
                break
            if not self._assign(request, connection):
                pool.idle.append(connection)
            return
        pool.waiting[request] = None
        request.on_queued()
        self._ask_turn(pool)

    def cancel(self, request: Request) -> None:
        """Forget a request without calling `on_end`, and close its connection."""
        pool, request.pool = request.pool, None
        if pool is None:
            return
        if request.connection is not None:
            self._discard(pool, request.connection)
        elif pool.waiting.pop(request, True) is None and not pool.waiting:
            _stop_opening(pool)

    def is_unreachable(self, request: Request) -> bool:
        """Return whether a request waits because no connection to its server opens, and not just for its turn."""
        server = None if request.pool is None else request.pool.server
        return server is not None and not server.size and min(server.unaccepted.values(), default=inf) < inf

    async def send(self, endpoint: Endpoint, data: bytes, response: Response) -> None:
        """Send a request of the current team and fill in `response`. Raises RequestFailed."""
        request = _AwaitedRequest(endpoint, data, response, self.loop.create_future())
        try:
            self.submit(request)
            await request.done
        finally:
            self.cancel(request)

    def warm_up(self, requests: Iterable[tuple[str, Endpoint, bool]], in_s: float) -> None:
        """Open a connection for each (team, endpoint, tolerates_loss), as far as the budget allows in `in_s` seconds.

        Failures are ignored, because the requests report them.
        """
        wanted, now_s = Counter(requests), self.loop.time()
        long_lead_s = OPEN_EACH_S * wanted.total()
        for team, endpoint in dict.fromkeys(key[:2] for key in wanted):
            tolerant, others = wanted[team, endpoint, True], wanted[team, endpoint, False]
            # The others take only connections that were opened or used within IDLE_S.
            lead_s = max(IDLE_S / 2, long_lead_s if tolerant >= others else 0)
            from_s, count = now_s + (in_s - lead_s), tolerant + others  # Zero must not be rounded up.
            pool = self._pools.get((team, endpoint)) or self._add_pool(team, endpoint)
            if not now_s < pool.warm_until_s < now_s + in_s - STALL_S:  # An earlier burst goes first.
                pool.warm_size, pool.warm_from_s, pool.warm_until_s = count, from_s, now_s + in_s
                self._ask_turn(pool)

    async def close(self) -> None:
        """Close the idle connections. The caller cancels running requests first."""
        tasks: list[asyncio.Task[Connection | None]] = [one.check for one in self._servers.values() if one.check]
        for pool in self._pools.values():
            pool.warm_size = 0
            pool.server.turns.clear()
            tasks += pool.opening
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for pool in self._pools.values():
            self._close_idle(pool, inf)
        for timer in filter(None, (self._open_timer, self._sweep_timer)):
            timer.cancel()
        self._open_timer = self._sweep_timer = None
        self._connector.close()
        await asyncio.sleep(0)  # transports release their sockets in the next iteration

    # Sending

    def _assign(self, request: Request, connection: Connection) -> bool:
        if (data := request.encode()) is None:
            return False
        request.connection, connection.unused_since_s = connection, inf
        # The requests of one event loop iteration are written back to back. That is cheaper for both sides, which
        # otherwise wake each other for every request.
        if not self._unsent:
            self.loop.call_soon(self._send_all)
        self._unsent.append((request, data))
        return True

    def _send_all(self) -> None:
        unsent, self._unsent, on_end = self._unsent, [], self._on_end
        for request, data in unsent:
            if request.pool is not None and request.connection is not None:
                request.connection.send(data, request.response, partial(on_end, request))

    def _on_end(self, request: Request, error: Exception | None) -> None:
        if not self._ended:  # The parser is the caller, and the watchdog may interrupt it.
            self.loop.call_soon(self._end_all)
        self._ended.append((request, error))

    def _end_all(self) -> None:
        ended, self._ended, now_s = self._ended, [], self.loop.time()
        for request, error in ended:
            pool, connection = request.pool, request.connection
            if pool is None or connection is None:
                continue
            request.pool = None
            if connection in pool.server.unaccepted:
                self._note_accepted(pool.server, connection)
            self._release(pool, connection, now_s)
            if error is not None and isinstance(error, NotReceived):
                self.submit(request)
            else:
                request.on_end(error)

    def _release(self, pool: _Pool, connection: Connection, now_s: float) -> None:
        """Give a connection to the request that has waited longest, or keep it for IDLE_S after `now_s`."""
        connection.mark_idle(now_s + IDLE_S)
        if not connection.is_open or now_s >= connection.expires_s:
            self._discard(pool, connection)
        elif not (pool.waiting and self._pull(pool, connection, is_new=False)):
            pool.idle.append(connection)

    def _pull(self, pool: _Pool, connection: Connection, *, is_new: bool) -> bool:
        while pool.waiting and (is_new or _may_reuse(next(iter(pool.waiting)), pool)):
            if self._assign(pool.waiting.popitem(last=False)[0], connection):
                return True
        return False

    def _discard(self, pool: _Pool, connection: Connection) -> None:
        self._size, pool.size, pool.server.size = self._size - 1, pool.size - 1, pool.server.size - 1
        pool.server.unaccepted.pop(connection, None)
        connection.close()

    # Opening connections

    def _add_pool(self, team: str, endpoint: Endpoint) -> _Pool:
        server = self._servers.get(endpoint[:3]) or self._servers.setdefault(endpoint[:3], _Server())
        pool = self._pools[team, endpoint] = _Pool(team, endpoint, server)
        server.pools[pool] = None
        self._sweep_timer = self._sweep_timer or self.loop.call_later(STALL_S / 2, self._sweep)
        return pool

    def _ask_turn(self, pool: _Pool) -> None:
        """Queue a pool that needs a connection: first for its server, then for the budget."""
        if not pool.has_turn and pool.needs_connection(self.loop.time()):
            pool.has_turn = True
            # A team's first request does not wait for the further connections of others.
            is_first = pool.waiting and not (pool.size or pool.opening)
            (pool.server.first_turns if is_first else pool.server.turns).append(pool)
            self._unblock(pool.server)

    def _unblock(self, server: _Server) -> None:
        while turns := server.first_turns or server.turns:
            if len(server.unaccepted) >= server.unaccepted_max(turns[0].endpoint, self.loop.time()):
                if not turns[0].endpoint.is_tls and server.has_silent_connection(inf):
                    self._check_server(turns[0])
                return
            pool = turns.popleft()
            server.unaccepted[pool] = inf
            self._turns.push(pool.team, pool)
            self._open_timer = self._open_timer or self.loop.call_later(0, self._open_in_turn)

    def _open_in_turn(self) -> None:
        now_s = self.loop.time()
        while self._turns and self._connector.next_s <= now_s:
            pool = self._turns.pop()
            pool.has_turn = False
            del pool.server.unaccepted[pool]
            if pool.needs_connection(now_s) and self._make_room(pool):
                self._connector.charge(pool.endpoint, now_s, pool.server.size if pool.waiting and pool.size else 0)
                task = self.loop.create_task(self._open(pool))
                task.add_done_callback(partial(self._on_opened, pool))
                self._size, pool.server.unaccepted[task] = self._size + 1, now_s
                pool.opening.add(task)
                self._ask_turn(pool)
            self._unblock(pool.server)
        wait_s = max(self._connector.next_s - now_s, 0.001)  # the resolution of timers
        self._open_timer = self.loop.call_later(wait_s, self._open_in_turn) if self._turns else None

    async def _open(self, pool: _Pool) -> Connection:
        CURRENT_TEAM.set(pool.team)
        return await self._connector.open(pool.team, pool.endpoint)

    def _on_opened(self, pool: _Pool, task: asyncio.Task[Connection]) -> None:
        server, now_s = pool.server, self.loop.time()
        pool.opening.remove(task)
        started_s = server.unaccepted.pop(task)
        if task.cancelled():
            self._size -= 1
        elif (error := task.exception()) is not None:
            self._size -= 1
            self._fail_waiting(pool, error)
        elif not pool.endpoint.is_tls and not server.was_alone(started_s) and task.result().has_retransmitted():
            self._size -= 1
            task.result().reset()  # It may be open only on this side, and a request on it would wait for minutes.
            self._shrink_queue(server, (started_s + now_s) / 2)
        else:
            server.open_s = now_s - started_s
            self._add_connection(pool, task.result(), now_s)
        self._unblock(server)
        self._ask_turn(pool)

    def _shrink_queue(self, server: _Server, before_s: float) -> None:
        """Note a connection that the server has dropped, and give up those that have been opening since `before_s`."""
        dropped = [task for pool in server.pools for task in pool.opening if server.unaccepted[task] < before_s]
        server.queue_size = max(server.queue_size - 1 - sum(task.cancel() for task in dropped), 1)
        server.shrunk_s = self.loop.time()

    def _fail_waiting(self, pool: _Pool, error: BaseException) -> None:
        """Fail one request, or all if the pool has no connection: each would only find the same, and perhaps slowly."""
        pool.warm_size = 0
        for request in list(pool.waiting)[-1 if pool.size else 0 :]:
            self.cancel(request)
            request.on_end(error)

    def _add_connection(self, pool: _Pool, connection: Connection, now_s: float) -> None:
        server = pool.server
        pool.size, server.size = pool.size + 1, server.size + 1
        connection.retires_s = now_s + AGE_MAX_S * (1 - server.size % 64 / 256)  # They must not all end together.
        if pool.endpoint.is_tls:
            server.accepted_s.append(now_s)
        if self._pull(pool, connection, is_new=True):
            if not pool.endpoint.is_tls:
                server.unaccepted[connection] = now_s
            return
        connection.unused_since_s = now_s
        self._release(pool, connection, max(now_s, pool.warm_until_s if pool.warm_from_s <= now_s else 0))
        if not connection.is_open:
            pool.warm_size = 0
        elif now_s < pool.warm_until_s and not (server.unaccepted or server.turns or pool.needs_connection(now_s)):
            self._check_server(pool)  # The warm-up may have taken its last thread.

    def _check_server(self, pool: _Pool) -> None:
        """Find out whether the server still accepts connections. Without TLS, only a response would show that."""

        def on_done(task: asyncio.Task[None]) -> None:
            server.check = None
            self._note_accepted(server, task)

        if (server := pool.server).check is None:
            server.check = self.loop.create_task(self._connector.wait_accepted(pool.endpoint))
            server.check.add_done_callback(on_done)
            server.unaccepted[server.check] = self.loop.time()

    def _note_accepted(self, server: _Server, accepted: object) -> None:
        """Note that the server has accepted a connection, and so those before it."""
        server.accepted_s.append(self.loop.time())
        server.queue_size = min(server.queue_size + 1 / UNACCEPTED_MAX, UNACCEPTED_MAX)
        for other in list(server.unaccepted):
            if other is accepted or isinstance(other, Connection):
                del server.unaccepted[other]
            if other is accepted:
                break
        self._unblock(server)

    # Closing connections

    def _make_room(self, pool: _Pool) -> bool:
        """Return whether the pool may open a connection. Its requests displace an idle one of any team."""
        if not pool.waiting:  # A warm-up leaves a quarter, because connections that hang cannot be displaced.
            return 4 * self._size < 3 * self._connections_max
        if self._size < self._connections_max:
            return True
        other = next((one for one in self._pools.values() if one.idle), None)
        if other is not None:
            self._discard(other, other.idle.pop(0))
        return other is not None

    def _is_stalled(self, server: _Server, now_s: float) -> bool:
        """A server gets more time if it is far away or busy, or has shown that it keeps many connections."""
        if not server.unaccepted or not server.size:
            return False
        since_s = min(map(self._connector.silent_since_s, server.unaccepted))
        kept = max(server.size - len(server.unaccepted), 0)
        patience_s = STALL_S * (1 + kept / UNACCEPTED_MAX) + min(server.open_s, 3 * STALL_S)
        return now_s - max([since_s, server.stalled_s, *server.accepted_s]) > patience_s

    def _relieve(self, server: _Server, now_s: float) -> None:
        """Free a few threads of a stalled server. Free all if it has stalled again with no more connections."""
        has_recovered = bool(server.accepted_s) and server.accepted_s[-1] > server.stalled_s
        is_full, left = has_recovered and server.size <= server.stalled_size, UNACCEPTED_MIN
        server.stalled_s, server.stalled_size = now_s, server.size
        for pool in server.pools:
            if pool.endpoint.is_tls and now_s >= pool.warm_until_s:
                continue  # The server may be busy with handshakes, and closing these would cause more.
            while pool.idle and (is_full or left > 0 or not pool.endpoint.is_tls):
                self._discard(pool, pool.idle.pop(0))
                left -= 1
            if not pool.waiting:
                _stop_opening(pool)
        warm_until_s = max(pool.warm_until_s for pool in server.pools)
        server.no_warm_up_until_s = (warm_until_s if is_full else now_s) + 4 * STALL_S

    def _close_idle(self, pool: _Pool, by_s: float) -> None:
        """Close the idle connections that expire by `by_s`."""
        idle, pool.idle = pool.idle, []
        for connection in idle:
            if connection.is_open and by_s < connection.expires_s:
                pool.idle.append(connection)
                continue
            if not connection.is_open and connection.expires_s > by_s + IDLE_S:
                pool.warm_size = 0  # The server does not keep connections that are opened ahead.
            self._discard(pool, connection)

    def _sweep(self) -> None:
        """Close the connections that have expired or block their server, and forget unused pools."""
        now_s = self.loop.time()
        for address, server in list(self._servers.items()):
            if self._is_stalled(server, now_s):
                self._relieve(server, now_s)
            for pool in list(server.pools):
                self._close_idle(pool, now_s)
                if pool.idle and not pool.endpoint.is_tls and server.has_silent_connection(now_s - STALL_S / 2):
                    self._check_server(pool)
                if not (pool.size or pool.waiting or pool.opening or server.check or now_s < pool.warm_until_s):
                    del server.pools[pool], self._pools[pool.team, pool.endpoint]
                self._ask_turn(pool)
            self._unblock(server)
            if not server.pools:
                del self._servers[address]
        self._sweep_timer = self.loop.call_later(STALL_S / 2, self._sweep) if self._servers else None


class _AwaitedRequest(Request):
    __slots__ = ("_data", "done")

    def __init__(self, endpoint: Endpoint, data: bytes, response: Response, done: asyncio.Future[None]) -> None:
        self.team, self.endpoint, self.response, self.is_repeatable = CURRENT_TEAM.get(), endpoint, response, False
        self._data, self.done, self.tolerates_loss = data, done, False

    def encode(self) -> bytes:
        return self._data

    def on_end(self, error: BaseException | None) -> None:
        if self.done.cancelled():
            return
        if error is None:
            self.done.set_result(None)
        else:
            self.done.set_exception(error)


def _may_reuse(request: Request, pool: _Pool) -> bool:
    """Under load, every request takes a used connection: a handshake for each would overload both sides."""
    server = pool.server
    return request.is_repeatable or server.size >= UNACCEPTED_MAX or bool(server.turns or server.first_turns)


def _stop_opening(pool: _Pool) -> None:
    for task in pool.opening:
        task.cancel()
