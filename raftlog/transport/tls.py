"""TLS beneath the links between nodes: both sides show a certificate of the cluster's authority. The handshake with the
cluster's secret stays on top, so a certificate alone lets nobody in.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from raftlog.transport.tls_files import RELOAD_PERIOD_S, WatchedFiles, load_ca_certificates, load_pair

READ_BYTES = 256 * 1024

NO_TLS = frozenset({"WRONG_VERSION_NUMBER", "HTTP_REQUEST", "UNSUPPORTED_PROTOCOL", "UNKNOWN_PROTOCOL"})
"""What OpenSSL calls bytes that are not its own."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RaftTlsFiles:
    """PEM files: this node's certificate, its key, and the authority of all nodes of the cluster."""

    certificate: Path
    key: Path
    ca: Path

    @property
    def all(self) -> tuple[Path, Path, Path]:
        return self.certificate, self.key, self.ca


class TlsLayer:
    """One end of one connection, without the socket: bytes of the peer in, what they say out; and the other way."""

    def __init__(self, context: ssl.SSLContext, *, accepts: bool, host: str | None = None) -> None:
        self.is_up = False
        self._from_peer = ssl.MemoryBIO()
        self._to_peer = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._from_peer, self._to_peer, server_side=accepts, server_hostname=host)

    def feed(self, data: bytes) -> None:
        self._from_peer.write(data)

    def shake_hands(self) -> None:
        """As far as it goes with what was fed. Raises ssl.SSLError."""
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return
        self.is_up = True

    def said(self) -> Iterator[bytes]:
        """All that has become readable: nothing stays here that no selector would show. b'' is the end.
        Raises ssl.SSLError."""
        while True:
            try:
                data = self._tls.read(READ_BYTES)
            except ssl.SSLWantReadError:
                return
            except ssl.SSLZeroReturnError:
                data = b""
            yield data
            if not data:
                return

    def say(self, data: bytes | memoryview) -> None:
        """Raises ssl.SSLError. Memory takes it all: there is nothing to wait for."""
        self._tls.write(data)

    def sealed(self) -> bytes:
        """What is to be sent to the peer now."""
        return self._to_peer.read()


class RaftTls:
    """Makes a layer for each connection. `clock` gives seconds. Raises TlsFilesError."""

    def __init__(self, files: RaftTlsFiles, clock: Callable[[], float]) -> None:
        self._files = files
        self._watched = WatchedFiles(files.all, self._load)
        self._look_at_s = clock() + RELOAD_PERIOD_S

    def accepting(self) -> TlsLayer:
        return TlsLayer(self._acceptor, accepts=True)

    def dialing(self, host: str) -> TlsLayer:
        """The peer's certificate must be good for that host."""
        return TlsLayer(self._dialer, accepts=False, host=host)

    def turn(self, now_s: float) -> None:
        """Look now and then whether there are new files."""
        if now_s >= self._look_at_s:
            self._look_at_s = now_s + RELOAD_PERIOD_S
            self._watched.reload()

    def _load(self) -> None:
        self._acceptor, self._dialer = _contexts(self._files)


def why(error: ssl.SSLError) -> str:
    """For the log: what the operator can do something about."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not accepted: {error.verify_message}"
    if error.reason in NO_TLS:
        return "it speaks no TLS (--raft-tls-cert goes on all nodes)"
    if error.reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
        return "it shows no certificate"
    return f"TLS: {error.reason or 'the connection broke'}"


def _contexts(files: RaftTlsFiles) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    acceptor, dialer = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context in (acceptor, dialer):
        context.minimum_version = ssl.TLSVersion.TLSv1_3  # no renegotiation: to write never waits for a read
        context.verify_mode = ssl.CERT_REQUIRED
        load_pair(context, files.certificate, files.key, settings="raft-tls")
        load_ca_certificates(context, files.ca, settings="raft-tls")
    acceptor.num_tickets = 0  # each connection shows its certificate
    return acceptor, dialer
