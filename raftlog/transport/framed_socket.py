"""A non-blocking stream socket that carries frames, used for peer connections and the local socket."""

import os
import selectors
import socket
import struct
from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Protocol

from raftlog.base.errors import MessageRejected
from raftlog.base.wire import FrameParser, WireError, frame
from raftlog.transport.link_meter import TcpCounters, read_counters

RECEIVE_BYTES = 256 * 1024
RECEIVES_MAX = 8
"""Maximum reads per readiness event, so that one busy peer cannot starve the others."""
BUFFERS_PER_WRITE = 64


class FrameOwner(Protocol):
    """The receiver of socket events."""

    def bytes_received(self) -> None:
        """Handle the arrival of any data, even a partial frame."""

    def frame_received(self, content: bytes) -> None:
        """Handle a frame. Raise WireError or MessageRejected to close the socket."""

    def socket_closed(self, reason: str, *, rejected: bool) -> None:
        """Handle closure, exactly once. `rejected` is true if the peer violated the protocol."""


class FramedSocket:
    """A framed socket that registers `on_ready` with the selector. Pass `on_connected` if it is still connecting.

    After it is closed, it delivers no more frames, even buffered ones.
    """

    def __init__(
        self,
        sock: socket.socket,
        selector: selectors.BaseSelector,
        owner: FrameOwner,
        *,
        frame_bytes_max: int,
        outgoing_bytes_max: int,
        on_connected: Callable[[], None] | None = None,
    ) -> None:
        self.is_closed = False
        self.outgoing_bytes = 0
        self._sock = sock
        self._selector = selector
        self._owner = owner
        self._on_connected = on_connected
        self._outgoing_bytes_max = outgoing_bytes_max
        self._parser = FrameParser(frame_bytes_max)
        self._outgoing: deque[bytes | memoryview] = deque()
        self._interest = selectors.EVENT_WRITE if on_connected else selectors.EVENT_READ
        selector.register(sock, self._interest, self.on_ready)

    def raise_frame_limit(self, frame_bytes_max: int) -> None:
        """Raise the size limit in both directions, starting with the next frame."""
        self._parser.limit_bytes = frame_bytes_max

    def tcp_counters(self) -> TcpCounters | None:
        return read_counters(self._sock)

    def on_ready(self, mask: int) -> None:
        if self.is_closed:
            return
        if self._on_connected is not None:
            self._connected(self._on_connected)
        elif mask & selectors.EVENT_READ:
            self._read()
        if mask & selectors.EVENT_WRITE and not self.is_closed:
            self.flush()

    def write(self, content: bytes) -> None:
        """Queue a frame until `flush`. Closes the socket if its buffer is full. Raises FrameTooLarge."""
        framed = frame(content, self._parser.limit_bytes)
        if self.is_closed:
            return
        self.outgoing_bytes += len(framed)
        if self.outgoing_bytes > self._outgoing_bytes_max:
            self.close(f"the send buffer exceeds {self._outgoing_bytes_max} bytes")
            return
        self._outgoing.append(framed)

    def flush(self) -> None:
        """Write as much as the socket accepts now. The rest is written when it becomes writable."""
        if self.is_closed:
            return
        try:
            while self._outgoing:
                self._sent(self._sock.sendmsg(islice(self._outgoing, BUFFERS_PER_WRITE)))
        except BlockingIOError, InterruptedError:
            pass
        except OSError as error:
            self.close(f"cannot send: {error.strerror}")
            return
        self._watch(selectors.EVENT_READ | (selectors.EVENT_WRITE if self._outgoing else 0))

    def close(self, reason: str, *, rejected: bool = False) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        self._selector.unregister(self._sock)
        self._sock.close()
        self._outgoing.clear()
        self._owner.socket_closed(reason, rejected=rejected)

    def reset(self, reason: str) -> None:
        """Close an open socket, and discard the data in the kernel's buffer, which `close` would still deliver."""
        self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", True, 0))
        self.close(reason)

    def _connected(self, on_connected: Callable[[], None]) -> None:
        error = self._sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if error:
            self.close(os.strerror(error))
            return
        self._on_connected = None
        on_connected()

    def _read(self) -> None:
        for _ in range(RECEIVES_MAX):
            try:
                data = self._sock.recv(RECEIVE_BYTES)
            except BlockingIOError, InterruptedError:
                return
            except OSError as error:
                self.close(f"cannot receive: {error.strerror}")
                return
            if not data:
                self.close("closed by the peer")
                return
            self._received(data)
            if self.is_closed or len(data) < RECEIVE_BYTES:
                return

    def _received(self, data: bytes) -> None:
        self._owner.bytes_received()
        self._parser.feed(data)
        try:
            while not self.is_closed and (content := self._parser.next_frame()) is not None:
                self._owner.frame_received(content)
        except (WireError, MessageRejected) as error:
            self.close(str(error), rejected=True)

    def _sent(self, count: int) -> None:
        self.outgoing_bytes -= count
        while count:
            first = self._outgoing.popleft()
            if count < len(first):
                self._outgoing.appendleft(memoryview(first)[count:])
                return
            count -= len(first)

    def _watch(self, interest: int) -> None:
        if interest != self._interest:
            self._interest = interest
            self._selector.modify(self._sock, interest, self.on_ready)
