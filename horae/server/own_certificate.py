"""The certificate that a node issues to itself with the cluster's CA.

Renewal needs no other node, so it also works without a quorum and after the node was off past the expiry.
"""

import logging
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509

from horae.server.authority import CertificateAuthority, alternative_names
from horae.server.settings import ServeSettings
from raftlog.base.files import write_private
from raftlog.transport.tls_files import TlsFilesError, WatchedFiles

LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1")
"""The names for a tunnel, a published port and a health check."""

logger = logging.getLogger(__name__)


class OwnCertificate:
    """The file with a node's certificate, its issuer and its key. One file lets them change together.

    The constructor issues a certificate if one is due. It raises TlsFilesError if the node then has none.
    """

    def __init__(self, settings: ServeSettings, wall_ms: Callable[[], int]) -> None:
        assert settings.tls_ca is not None and settings.tls_ca_key is not None
        self._ca_files = settings.tls_ca, settings.tls_ca_key
        self._path = settings.own_certificate
        self._node = settings.node_id
        self._configured_hosts = settings.certificate_hosts()
        self._lifetime = timedelta(days=settings.tls_days)
        self._wall_ms = wall_ms
        self._failure = ""
        self._watched = WatchedFiles(self._ca_files, self._load_authority)
        self.renew_if_due()
        if self._failure and not self._path.exists():
            raise TlsFilesError(self._failure)

    @property
    def overdue_s(self) -> float:
        """The remaining lifetime that shows that renewal has been failing."""
        return self._lifetime.total_seconds() / 4

    def renew_if_due(self) -> None:
        """Issue a certificate if the current one is half expired or no longer fits. A failure is logged once."""
        self._watched.reload()
        now = datetime.fromtimestamp(self._wall_ms() // 1000, UTC)
        try:
            if self._is_due(now):
                self._issue(now)
        except TlsFilesError as error:
            if str(error) != self._failure:
                logger.error("%s", error)
            self._failure = str(error)
        else:
            self._failure = ""

    def _load_authority(self) -> None:
        self.authority = load_authority(*self._ca_files)
        # One name outside a CA's constraints would make the whole certificate invalid.
        loopback = () if self.authority.limits_names else LOOPBACK_HOSTS
        self._hosts = list(dict.fromkeys([*self._configured_hosts, *loopback]))

    def _is_due(self, now: datetime) -> bool:
        try:
            certificate, issuer = x509.load_pem_x509_certificates(self._path.read_bytes())
        except OSError, ValueError:
            return True
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        if issuer != self.authority.certificate or names != alternative_names(self._hosts):
            return True
        if now < certificate.not_valid_before_utc:  # The clock was ahead when it was issued.
            return True
        expires = certificate.not_valid_after_utc
        could_last_longer = expires < issuer.not_valid_after_utc
        return could_last_longer and expires - now <= self._lifetime / 2

    def _issue(self, now: datetime) -> None:
        issuer = self.authority.certificate
        if not issuer.not_valid_before_utc <= now < issuer.not_valid_after_utc:
            raise TlsFilesError(
                f"cannot issue a certificate: tls-ca is valid from {issuer.not_valid_before_utc:%F} to "
                f"{issuer.not_valid_after_utc:%F}, and this machine's date is {now:%F}"
            )
        certificate, key = self.authority.issue(self._node, self._hosts, self._lifetime, now)
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            write_private(self._path, certificate + self.authority.certificate_pem + key)
        except OSError as error:
            raise TlsFilesError(f"cannot write the node's certificate {self._path}: {error.strerror}") from None
        logger.info("issued a certificate for %s", ", ".join(self._hosts))


def load_authority(certificate: Path, key: Path) -> CertificateAuthority:
    """Read a CA's files. Raises TlsFilesError."""
    try:
        return CertificateAuthority.load(certificate.read_bytes(), key.read_bytes())
    except OSError as error:
        raise TlsFilesError(f"cannot read {error.filename}: {error.strerror}") from None
    except ValueError as error:
        raise TlsFilesError(f"tls-ca {certificate}, tls-ca-key {key}: {error}") from None
