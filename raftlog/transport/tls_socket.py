"""A framed socket with TLS beneath its frames; one without TLS has nothing of this in its way."""

from __future__ import annotations

import contextlib
import selectors
import socket
import ssl
from collections.abc import Callable

from raftlog.transport.framed_socket import FramedSocket, FrameOwner
from raftlog.transport.tls import TlsLayer, why

SEALED_BYTES_MAX = 256 * 1024
"""Beyond it no more is sealed before the socket has taken it, so that what waits is counted once."""


class TlsFramedSocket(FramedSocket):
    def __init__(
        self,
        sock: socket.socket,
        selector: selectors.BaseSelector,
        owner: FrameOwner,
        layer: TlsLayer,
        *,
        frame_bytes_max: int,
        outgoing_bytes_max: int,
        on_connected: Callable[[], None] | None = None,
    ) -> None:
        self._layer = layer
        self._sealed = memoryview(b"")
        super().__init__(
            sock,
            selector,
            owner,
            frame_bytes_max=frame_bytes_max,
            outgoing_bytes_max=outgoing_bytes_max,
            on_connected=on_connected,
        )

    def flush(self) -> None:
        """Write what the socket takes now; the rest follows when it is writable, or when hands are shaken."""
        if self.is_closed:
            return
        try:
            if not self._layer.is_up:
                self._layer.shake_hands()
            while self._send_sealed() and self._layer.is_up and self._outgoing:
                self._seal()
        except (BlockingIOError, InterruptedError):
            pass
        except ssl.SSLError as error:
            self._refuse(error)
            return
        except OSError as error:
            self.close(f"cannot send: {error.strerror}")
            return
        self._watch(selectors.EVENT_READ | (selectors.EVENT_WRITE if self._sealed else 0))

    def _seal(self) -> None:
        sealed_bytes = 0
        while self._outgoing and sealed_bytes < SEALED_BYTES_MAX:
            piece = memoryview(self._outgoing[0])[:SEALED_BYTES_MAX]
            self._layer.say(piece)
            self._sent(len(piece))
            sealed_bytes += len(piece)

    def _send_sealed(self) -> bool:
        """All of it; raises BlockingIOError if the socket takes no more."""
        while self._sealed or self._take_sealed():
            self._sealed = self._sealed[self._sock.send(self._sealed) :]
        return True

    def _take_sealed(self) -> bool:
        self._sealed = memoryview(self._layer.sealed())
        return bool(self._sealed)

    def _received(self, data: bytes) -> None:
        """What the socket gave is still sealed."""
        self._layer.feed(data)
        self.flush()  # shakes hands as far as they go, and answers
        if self.is_closed or not self._layer.is_up:
            return
        try:
            for said in self._layer.said():
                if not said:
                    self.close("closed by the other side")
                    return
                super()._received(said)
                if self.is_closed:
                    return
        except ssl.SSLError as error:
            self._refuse(error)

    def _refuse(self, error: ssl.SSLError) -> None:
        """The peer is told why, if its socket takes it now."""
        with contextlib.suppress(OSError):
            self._send_sealed()
        self.close(why(error), refused=True)
