"""The server of one drawn host. nginx cannot imitate limited workers, so this is a minimal asyncio protocol."""

import asyncio
import contextlib
import math
import re
import socket
import ssl
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import cast

from bench.random_load.workload import Host, Job

BACKLOG = 8_192
NO_RESPONSE = 0
DRAWN_ERRORS = (500, 502, NO_RESPONSE)
_HEAD = re.compile(rb"POST /\d+\?job=(\d+) .*?\r\nHorae-Due-At: (\S+)", re.DOTALL | re.IGNORECASE)
_LENGTH = re.compile(rb"\r\nContent-Length: (\d+)", re.IGNORECASE)


@dataclass(slots=True)
class Request:
    """A request that arrived. Its status is None until a worker takes it."""

    arrived_s: float
    status: int | None = None


class Server:
    """Serves `host` on `address` while `serve` runs. `now_s` returns the seconds since the first tick."""

    def __init__(
        self, host: Host, jobs: Sequence[Job], address: str, tls: ssl.SSLContext, now_s: Callable[[], float]
    ) -> None:
        self.requests: dict[tuple[int, bytes], list[Request]] = defaultdict(list)
        """The requests by job index and `Horae-Due-At`."""
        self.connections: list[_Connection] = []
        self.most_at_once = 0
        self._host, self._jobs, self._now_s = host, jobs, now_s
        self._tls = tls if host.tls else None
        self._loop = asyncio.get_running_loop()
        self._busy = 0
        self._of_customer = Counter[int]()
        """The requests of limited jobs in each second."""
        self._queue = deque[tuple[asyncio.Transport, Job, Request, list[Request]]]()
        self._socket = socket.socket()
        self._socket.setblocking(False)
        self._socket.bind((address, 0))
        self.address: tuple[str, int] = self._socket.getsockname()
        if not host.refuses:
            self._socket.listen(BACKLOG)
        head = b"HTTP/1.1 %d -\r\nContent-Length: %d\r\n" + (b"Connection: close\r\n" if host.kind == "sync" else b"")
        sizes = {200: host.response_bytes, 429: 2, 500: 2, 502: 2, 503: 2}
        self._responses = {status: head % (status, size) + b"\r\n" + b"x" * size for status, size in sizes.items()}

    def url(self, job: int) -> str:
        address, port = self.address
        return f"{'https' if self._tls else 'http'}://{address}:{port}/{self._jobs[job].path}?job={job}"

    async def serve(self) -> None:
        """Serve until cancelled, then close every socket."""
        try:
            if self._host.refuses:
                await asyncio.sleep(self._host.down_until_s - self._now_s())
                self._socket.listen(BACKLOG)
            if self._host.kind == "sync":
                turn = asyncio.Lock()
                await asyncio.gather(*(self._run_sync_worker(turn) for _ in range(self._host.workers)))
            else:
                server = await self._loop.create_server(self._accept, sock=self._socket, ssl=self._tls, backlog=BACKLOG)
                with contextlib.closing(server):
                    await self._loop.create_future()
        finally:
            self._socket.close()
            self._queue.clear()
            for connection in self.connections:
                if connection.transport is not None:
                    connection.transport.abort()

    async def _run_sync_worker(self, turn: asyncio.Lock) -> None:
        while True:
            with contextlib.suppress(OSError):  # The client left before or during the handshake.
                async with turn:
                    accepted, _ = await self._loop.sock_accept(self._socket)
                await self._serve_once(accepted)

    async def _serve_once(self, accepted: socket.socket) -> None:
        connection = self._accept()
        await self._loop.connect_accepted_socket(lambda: connection, accepted, ssl=self._tls)
        await connection.closed.wait()

    def _accept(self) -> _Connection:
        self.connections.append(_Connection(self._receive))
        return self.connections[-1]

    def _receive(self, transport: asyncio.Transport, job: int, due_at: bytes) -> None:
        request, of_tick = Request(self._now_s()), self.requests[job, due_at]
        of_tick.append(request)
        request.status = self._rejection(self._jobs[job])
        if request.status is not None:
            self._respond(transport, request.status)
        else:
            self._queue.append((transport, self._jobs[job], request, of_tick))
            self.most_at_once = max(self.most_at_once, self._busy + len(self._queue))
            self._start_queued()

    def _rejection(self, job: Job) -> int | None:
        """Return the status with which a request is turned away at once, or None."""
        host, second = self._host, math.floor(self._now_s())
        if host.kind == "shed" and self._busy >= host.workers:
            return host.shed_status
        self._of_customer[second] += job.limited
        return 429 if job.limited and self._of_customer[second] > host.customer_per_s else None

    def _start_queued(self) -> None:
        """Give requests to the free workers. Like a real server, they do the work even if the client has left."""
        host = self._host
        while self._queue and (host.kind == "large" or self._busy < host.workers):
            transport, job, request, of_tick = self._queue.popleft()
            fails = job.errors and job.errors > sum(earlier.status in DRAWN_ERRORS for earlier in of_tick)
            if not host.refuses and host.down_from_s <= self._now_s() < host.down_until_s:
                request.status = 503
                self._respond(transport, 503)
            elif fails and job.hangs:
                request.status = NO_RESPONSE
            else:
                request.status = job.error_status if fails else 200
                self._busy += 1
                latency_s = job.latency_s * host.slowdown(self._now_s()) / host.slowdown(job.start_s)
                self._loop.call_later(latency_s, self._finish, transport, request.status)

    def _finish(self, transport: asyncio.Transport, status: int) -> None:
        self._busy -= 1
        self._respond(transport, status)
        self._start_queued()

    def _respond(self, transport: asyncio.Transport, status: int) -> None:
        if transport.is_closing():
            return
        transport.write(self._responses[status])
        if self._host.kind == "sync":
            # Closing a TLS transport waits for the client's reply, which must not occupy the worker.
            cast(_Connection, transport.get_protocol()).closed.set()
            transport.close()


class _Connection(asyncio.Protocol):
    def __init__(self, receive: Callable[[asyncio.Transport, int, bytes], None]) -> None:
        self.transport: asyncio.Transport | None = None
        self.closed = asyncio.Event()
        self._receive = receive
        self._buffer = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self.transport = None
        self.closed.set()

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        head, complete, body = self._buffer.partition(b"\r\n\r\n")
        length = int(found[1]) if (found := _LENGTH.search(head)) else 0
        if complete and len(body) >= length and self.transport is not None:
            self._buffer = body[length:]
            if call := _HEAD.match(head):
                self._receive(self.transport, int(call[1]), call[2])
            else:
                self.transport.close()
