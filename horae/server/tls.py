"""A node's TLS certificates, loaded at start-up and reloaded when their files change."""

import asyncio
import ssl
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from horae.server.own_certificate import OwnCertificate
from horae.server.settings import ServeSettings
from node.base.config import ConfigError
from node.telemetry.certificate_expiry import CertificateExpiry, CertificateFile
from raftlog.transport.tls import RaftTls, RaftTlsFiles
from raftlog.transport.tls_files import (
    RELOAD_PERIOD_S,
    TlsFilesError,
    WatchedFiles,
    client_context,
    load_ca_certificates,
    load_pair,
)


def server_context(certificate: Path, key: Path) -> ssl.SSLContext:
    """Create the API's TLS context. Raises TlsFilesError naming the unusable file."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    load_pair(context, certificate, key)
    return context


@dataclass(frozen=True, kw_only=True, slots=True)
class NodeTls:
    """A node's TLS contexts and watched files. The contexts are None if the API does not use TLS."""

    expiry: CertificateExpiry
    listener: ssl.SSLContext | None = None
    peers: ssl.SSLContext | None = None
    watched: Sequence[WatchedFiles] = ()
    key_pair: Callable[[], tuple[bytes, bytes]] | None = None
    """Returns the key and certificate that `listener` uses, as PEM."""
    own: OwnCertificate | None = None
    """None if the operator provides the certificates."""

    @classmethod
    def of(cls, settings: ServeSettings, wall_ms: Callable[[], int]) -> NodeTls:
        """Load the configured files. `wall_ms` returns Unix milliseconds. Raises ConfigError for an unusable file."""
        try:
            if settings.tls_ca_key is None:
                return cls._of(settings, CertificateExpiry(wall_ms))
            own = OwnCertificate(settings, wall_ms)
            expiry = CertificateExpiry(wall_ms, renewed=settings.own_certificate, overdue_s=own.overdue_s)
            return replace(cls._of(settings, expiry), own=own)
        except TlsFilesError as error:
            raise ConfigError(str(error)) from None

    @classmethod
    def _of(cls, settings: ServeSettings, expiry: CertificateExpiry) -> NodeTls:
        ca, api, raft = settings.tls_ca, settings.api_tls_files(), settings.raft_tls_files()
        watched = [] if raft is None else [_watched_raft(raft, expiry)]
        if api is None:
            return cls(expiry=expiry, watched=watched)
        certificate, key = api
        listener, peers = server_context(certificate, key), client_context(ca)
        pair = _ListenerPair(listener, certificate, key)
        watched.append(WatchedFiles((certificate, key), _loading(pair.load, {"tls-cert": certificate}, expiry)))
        if ca is not None:
            load = _loading(lambda: load_ca_certificates(peers, ca), {"tls-ca": ca}, expiry)
            watched.append(WatchedFiles((ca,), load))
        return cls(expiry=expiry, listener=listener, peers=peers, watched=watched, key_pair=lambda: pair.pem)

    async def watch_files(self, *, every_s: float = RELOAD_PERIOD_S) -> None:
        """Renew the node's own certificate, reload changed files and warn about expiry, until cancelled."""
        while True:
            if self.own is not None:
                await asyncio.to_thread(self.own.renew_if_due)
            for item in self.watched:
                item.reload()
            self.expiry.maybe_warn()
            await asyncio.sleep(every_s)


class _ListenerPair:
    """The API's key and certificate. The gRPC server cannot use an SSLContext, and reads them from `pem`."""

    def __init__(self, listener: ssl.SSLContext, certificate: Path, key: Path) -> None:
        self._listener, self._certificate, self._key = listener, certificate, key
        self.pem = b"", b""

    def load(self) -> None:
        load_pair(self._listener, self._certificate, self._key)
        try:
            self.pem = self._key.read_bytes(), self._certificate.read_bytes()
        except OSError as error:
            raise TlsFilesError(f"cannot read {error.filename}: {error.strerror}") from None


def _watched_raft(files: RaftTlsFiles, expiry: CertificateExpiry) -> WatchedFiles:
    """Watch the Raft TLS files without logging reloads, which the Raft process already logs.

    This process repeats the same validation, to fail early at start-up and to track which certificates are in use.
    """
    certificates = {"raft-tls-cert": files.certificate, "raft-tls-ca": files.ca}
    load = _loading(lambda: RaftTls(files, clock=float), certificates, expiry)
    return WatchedFiles(files.all, load, log_reloads=False)


def _loading(
    load: Callable[[], object], certificates: Mapping[str, Path], expiry: CertificateExpiry
) -> Callable[[], None]:
    """Wrap `load` so that a successful load records the certificates' expiry times."""

    def loading() -> None:
        found = [CertificateFile.read(setting, path) for setting, path in certificates.items()]
        load()
        for item in found:
            expiry.use(item)

    return loading
