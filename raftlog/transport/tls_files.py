"""Loading and hot reloading of TLS certificate files, for Raft and the HTTP API.

New connections use the files loaded last. If changed files are invalid, the previous ones stay in use.
"""

import logging
import ssl
from collections.abc import Callable, Sequence
from pathlib import Path

RELOAD_PERIOD_S = 10.0

logger = logging.getLogger(__name__)

Stamp = tuple[tuple[int, int, int], ...]
"""The (mtime in nanoseconds, size, inode) of each file."""


class TlsFilesError(ValueError):
    """The TLS files are unusable. The message names the files and their settings."""


class WatchedFiles:
    """A set of files that `load` reads now and whenever they change.

    `load` raises TlsFilesError, which propagates only from the constructor. `log_reloads` enables logging of reloads.
    """

    def __init__(self, files: Sequence[Path], load: Callable[[], None], *, log_reloads: bool = True) -> None:
        self._files = tuple(dict.fromkeys(files))
        self._load = load
        self._is_logged = log_reloads
        self._stamp = self._current_stamp()  # before loading, so that a concurrent change triggers a reload
        load()

    def reload(self) -> bool:
        """Reload the files if they have changed, and return True on success. A failure is logged once."""
        stamp = self._current_stamp()
        if stamp == self._stamp:
            return False
        self._stamp = stamp
        try:
            self._load()
        except TlsFilesError as error:
            if self._is_logged:
                logger.error("failed to reload TLS files; keeping the previous certificate: %s", error)
            return False
        if self._is_logged:
            logger.info("reloaded TLS files: %s", ", ".join(map(str, self._files)))
        return True

    def _current_stamp(self) -> Stamp:
        return tuple(map(_stamp_of, self._files))


def load_pair(context: ssl.SSLContext, certificate: Path, key: Path, *, settings: str = "tls") -> None:
    """Load a certificate and key into `context`. Raises TlsFilesError.

    The pair is tested on a scratch context first, because a failed load leaves a context partly updated. `settings` is
    the prefix of the setting names used in error messages.
    """
    _check_readable(f"{settings}-cert", certificate)
    _check_readable(f"{settings}-key", key)
    trial = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    for target in (trial, context):
        try:
            target.load_cert_chain(certificate, key, password=_no_password)
        except (OSError, ValueError) as error:
            files = f"{settings}-cert {certificate}, {settings}-key {key}"
            raise TlsFilesError(f"{files}: {_reason(error)}") from None


def load_ca_certificates(context: ssl.SSLContext, ca: Path, *, settings: str = "tls") -> None:
    """Add the CA certificates in a file to `context`. An intermediate needs no root. Raises TlsFilesError."""
    _check_readable(f"{settings}-ca", ca)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        context.load_verify_locations(ca)
    except OSError as error:
        raise TlsFilesError(f"{settings}-ca {ca}: contains no PEM certificates ({_reason(error)})") from None


def _stamp_of(path: Path) -> tuple[int, int, int]:
    try:
        found = path.stat()
    except OSError:
        return (0, 0, 0)
    return (found.st_mtime_ns, found.st_size, found.st_ino)


def _check_readable(setting: str, path: Path) -> None:
    try:
        path.open("rb").close()
    except OSError as error:
        raise TlsFilesError(f"{setting} {path}: {error.strerror or error}") from None


def _no_password() -> str:
    raise ValueError("the key is password-protected; use an unencrypted key")


def _reason(error: Exception) -> str:
    reason = getattr(error, "reason", None)
    if reason == "KEY_VALUES_MISMATCH":
        return "the key does not match the certificate"
    if isinstance(error, ssl.SSLError):
        return f"the certificate or key is not valid PEM ({reason or error})"
    return str(error)


def client_context(ca: Path | None) -> ssl.SSLContext:
    """Create the TLS context for calling other nodes, trusting only `ca` if given. Raises TlsFilesError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if ca is None:
        context.load_default_certs()
    else:
        load_ca_certificates(context, ca)
    return context
