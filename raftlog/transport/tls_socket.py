"""A framed socket over TLS. It is a subclass so that unencrypted sockets have no TLS overhead."""

import contextlib
import selectors
import socket
import ssl
from collections.abc import Callable

from raftlog.transport.framed_socket import FramedSocket, FrameOwner
from raftlog.transport.tls import TlsLayer, describe_tls_error

CIPHERTEXT_BYTES_MAX = 256 * 1024
"""Maximum bytes encrypted ahead of the socket. The rest stays queued, where it counts toward the buffer limit."""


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
        self._ciphertext = memoryview(b"")
        super().__init__(
            sock,
            selector,
            owner,
            frame_bytes_max=frame_bytes_max,
            outgoing_bytes_max=outgoing_bytes_max,
            on_connected=on_connected,
        )

    def flush(self) -> None:
        """Write as much as the socket accepts now. The rest follows when it is writable and the handshake is done."""
        if self.is_closed:
            return
        try:
            if not self._layer.is_up:
                self._layer.do_handshake()
            self._send_ciphertext()
            while self._layer.is_up and self._outgoing:
                self._encrypt_queued()
                self._send_ciphertext()
        except BlockingIOError, InterruptedError:
            pass
        except ssl.SSLError as error:
            self._reject(error)
            return
        except OSError as error:
            self.close(f"cannot send: {error.strerror}")
            return
        self._watch(selectors.EVENT_READ | (selectors.EVENT_WRITE if self._ciphertext else 0))

    def _encrypt_queued(self) -> None:
        encrypted_bytes = 0
        while self._outgoing and encrypted_bytes < CIPHERTEXT_BYTES_MAX:
            piece = memoryview(self._outgoing[0])[:CIPHERTEXT_BYTES_MAX]
            self._layer.encrypt(piece)
            self._sent(len(piece))
            encrypted_bytes += len(piece)

    def _send_ciphertext(self) -> None:
        """Send all pending ciphertext. Raises BlockingIOError if the socket is full."""
        while self._ciphertext or self._take_ciphertext():
            self._ciphertext = self._ciphertext[self._sock.send(self._ciphertext) :]

    def _take_ciphertext(self) -> bool:
        self._ciphertext = memoryview(self._layer.take_ciphertext())
        return bool(self._ciphertext)

    def _received(self, data: bytes) -> None:
        """Decrypt received data and parse its frames."""
        self._layer.feed(data)
        self.flush()  # advances the handshake and sends its response
        if self.is_closed or not self._layer.is_up:
            return
        try:
            for plaintext in self._layer.decrypt():
                if not plaintext:
                    self.close("closed by the peer")
                    return
                super()._received(plaintext)
                if self.is_closed:
                    return
        except ssl.SSLError as error:
            self._reject(error)

    def _reject(self, error: ssl.SSLError) -> None:
        """Try to send the TLS alert to the peer, then close."""
        with contextlib.suppress(OSError):
            self._send_ciphertext()
        self.close(describe_tls_error(error), rejected=True)
