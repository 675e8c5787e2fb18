"""Mutual TLS for peer connections.

Both sides present a certificate from the cluster's CA. The cluster secret handshake still runs inside TLS, so a
certificate alone does not grant access.
"""

import ssl
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from raftlog.transport.tls_files import RELOAD_PERIOD_S, WatchedFiles, load_ca_certificates, load_pair

READ_BYTES = 256 * 1024

NO_TLS = frozenset({"WRONG_VERSION_NUMBER", "HTTP_REQUEST", "UNSUPPORTED_PROTOCOL", "UNKNOWN_PROTOCOL"})
"""OpenSSL error reasons which mean that the peer is not using TLS."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RaftTlsFiles:
    """PEM files: this node's certificate and key, and the cluster's CA certificate."""

    certificate: Path
    key: Path
    ca: Path

    @property
    def all(self) -> tuple[Path, Path, Path]:
        return self.certificate, self.key, self.ca


class TlsLayer:
    """The TLS state of one end of a connection. Sans-IO."""

    def __init__(self, context: ssl.SSLContext, *, accepts: bool, host: str | None = None) -> None:
        self.is_up = False
        self._from_peer = ssl.MemoryBIO()
        self._to_peer = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._from_peer, self._to_peer, server_side=accepts, server_hostname=host)

    def feed(self, data: bytes) -> None:
        self._from_peer.write(data)

    def do_handshake(self) -> None:
        """Advance the handshake with the data fed so far. Raises ssl.SSLError."""
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return
        self.is_up = True

    def decrypt(self) -> Iterator[bytes]:
        """Yield all available plaintext, then b"" at the end of the stream. Raises ssl.SSLError.

        Consume all of it, because the selector does not report data that is buffered here.
        """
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

    def encrypt(self, data: bytes | memoryview) -> None:
        """Encrypt data into the memory buffer, which never blocks. Raises ssl.SSLError."""
        self._tls.write(data)

    def take_ciphertext(self) -> bytes:
        """Return and clear the ciphertext to send."""
        return self._to_peer.read()


class RaftTls:
    """A factory for TLS layers that reloads changed certificates. `clock` returns seconds. Raises TlsFilesError."""

    def __init__(self, files: RaftTlsFiles, clock: Callable[[], float]) -> None:
        self._files = files
        self._watched = WatchedFiles(files.all, self._load)
        self._reload_at_s = clock() + RELOAD_PERIOD_S

    def accepting(self) -> TlsLayer:
        return TlsLayer(self._acceptor, accepts=True)

    def dialing(self, host: str) -> TlsLayer:
        """Create a client layer that verifies the peer's certificate against `host`."""
        return TlsLayer(self._dialer, accepts=False, host=host)

    def turn(self, now_s: float) -> None:
        """Reload the files if a check is due and they have changed."""
        if now_s >= self._reload_at_s:
            self._reload_at_s = now_s + RELOAD_PERIOD_S
            self._watched.reload()

    def _load(self) -> None:
        self._acceptor, self._dialer = _contexts(self._files)


def describe_tls_error(error: ssl.SSLError) -> str:
    """Describe a TLS error for the operator."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"peer certificate rejected: {error.verify_message}"
    if error.reason in NO_TLS:
        return "the peer does not use TLS (set --raft-tls-cert on all nodes)"
    if error.reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
        return "the peer presented no certificate"
    return f"TLS: {error.reason or 'connection failed'}"


def _contexts(files: RaftTlsFiles) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    acceptor, dialer = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context in (acceptor, dialer):
        context.minimum_version = ssl.TLSVersion.TLSv1_3  # no renegotiation, so a write never waits for a read
        context.verify_mode = ssl.CERT_REQUIRED
        load_pair(context, files.certificate, files.key, settings="raft-tls")
        load_ca_certificates(context, files.ca, settings="raft-tls")
    acceptor.num_tickets = 0  # no session resumption: every connection presents its certificate
    return acceptor, dialer
