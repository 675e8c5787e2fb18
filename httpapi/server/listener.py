"""Accept API connections in batches.

uvloop's own server accepts one connection per loop iteration. While handlers keep the loop busy, that is about 50 per
second, and a health check would wait 20 seconds behind a full backlog.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress

BACKLOG = 1024
ACCEPTS_MAX = 64
"""Connections accepted per loop iteration."""
RETRY_S = 0.5
TLS_HANDSHAKE_S = 10.0
TCP_NOTSENT_LOWAT: int = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
"""Some Python builds (conda-forge's, for example) lack the constant; 25 is its value on Linux."""
UNSENT_BYTES_MAX = 64 * 1024
"""Unsent data that the kernel buffers per connection. The rest stays in the node, where it counts against a limit."""
RECEIVE_BUFFER_BYTES = 32 * 1024
"""Socket receive buffer size. It limits each read, and therefore the TLS and HTTP parser buffers too."""

logger = logging.getLogger("horae.http")


class Listener:
    """A listener that serves a bound socket with `protocol`. `close` also closes the socket."""

    def __init__(
        self, listening: socket.socket, protocol: Callable[[], asyncio.Protocol], tls: ssl.SSLContext | None
    ) -> None:
        self._socket = listening
        self._protocol = protocol
        self._tls = tls
        self._loop = asyncio.get_running_loop()
        self._connecting: set[asyncio.Task[None]] = set()
        listening.setblocking(False)
        listening.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        listening.listen(BACKLOG)
        self._retry: asyncio.TimerHandle | None = None
        self._resume()

    def close(self) -> None:
        """Stop accepting and abort unfinished TLS handshakes. Established connections stay open."""
        if self._retry is not None:
            self._retry.cancel()
        self._loop.remove_reader(self._socket)
        self._socket.close()
        for task in self._connecting:
            self._loop.call_soon(task.cancel)  # deferred, so that the task first hands its socket to the loop

    def _resume(self) -> None:
        self._loop.add_reader(self._socket, self._accept)

    def _accept(self) -> None:
        for _ in range(ACCEPTS_MAX):
            try:
                connection, _ = self._socket.accept()
            except (BlockingIOError, ConnectionAbortedError):
                return
            except OSError as error:
                # Usually out of file descriptors. The socket stays readable, so polling it would spin.
                logger.warning("cannot accept API connections: %s; retrying in %g s", error, RETRY_S)
                self._loop.remove_reader(self._socket)
                self._retry = self._loop.call_later(RETRY_S, self._resume)
                return
            task = self._loop.create_task(self._connect(connection))
            self._connecting.add(task)
            task.add_done_callback(self._connecting.discard)

    async def _connect(self, connection: socket.socket) -> None:
        timeout_s = None if self._tls is None else TLS_HANDSHAKE_S
        with suppress(OSError):  # the client disconnected or failed the TLS handshake
            await self._loop.connect_accepted_socket(
                self._protocol, connection, ssl=self._tls, ssl_handshake_timeout=timeout_s
            )
