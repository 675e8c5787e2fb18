"""Files of certificates, as whatever speaks TLS in a node reads them: when it starts, and again when they have changed,
without a restart.

New connections use what was read last. New files that cannot be used leave the ones before them in place.
"""

from __future__ import annotations

import logging
import ssl
from collections.abc import Callable, Sequence
from pathlib import Path

RELOAD_PERIOD_S = 10.0

logger = logging.getLogger(__name__)

Stamp = tuple[tuple[int, int, int], ...]
"""Of each file what changes with it: its time in nanoseconds, its size and its inode."""


class TlsFilesError(ValueError):
    """Files that cannot be used; the message names them, and their settings."""


class WatchedFiles:
    """Files, and what is to be done with them now and when they have changed. `load` raises TlsFilesError; the first
    time it does so out of here. `log_reloads`: whether the log says what becomes of new ones."""

    def __init__(self, files: Sequence[Path], load: Callable[[], None], *, log_reloads: bool = True) -> None:
        self._files = tuple(files)
        self._load = load
        self._is_logged = log_reloads
        self._stamp = self._look()  # before they are read: what changes meanwhile is read again
        load()

    def reload(self) -> bool:
        """Load again what has changed; whether that was so. What cannot be used is logged, once."""
        stamp = self._look()
        if stamp == self._stamp:
            return False
        self._stamp = stamp
        try:
            self._load()
        except TlsFilesError as fault:
            if self._is_logged:
                logger.error("the new certificate is not used, the one before it still is: %s", fault)
            return False
        if self._is_logged:
            logger.info("read again: %s", ", ".join(map(str, self._files)))
        return True

    def _look(self) -> Stamp:
        return tuple(map(_stamp_of, self._files))


def load_pair(context: ssl.SSLContext, certificate: Path, key: Path, *, settings: str = "tls") -> None:
    """Raises TlsFilesError. The pair is tried elsewhere first: what cannot be used would leave half of itself here.
    `settings` is how the names of those begin that the files are told by."""
    _check_readable(f"{settings}-cert", certificate)
    _check_readable(f"{settings}-key", key)
    trial = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    for one in (trial, context):
        try:
            one.load_cert_chain(certificate, key, password=_no_password)
        except (OSError, ValueError) as error:
            told = f"{settings}-cert {certificate}, {settings}-key {key}"
            raise TlsFilesError(f"{told}: {_reason(error)}") from None


def load_ca_certificates(context: ssl.SSLContext, ca: Path, *, settings: str = "tls") -> None:
    """Add those in the file. Raises TlsFilesError."""
    _check_readable(f"{settings}-ca", ca)
    try:
        context.load_verify_locations(ca)
    except OSError as error:
        raise TlsFilesError(f"{settings}-ca {ca}: holds no certificates in PEM ({_reason(error)})") from None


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
    raise ValueError("the key asks for a password, which a node that starts by itself cannot be told")


def _reason(error: Exception) -> str:
    reason = getattr(error, "reason", None)
    if reason == "KEY_VALUES_MISMATCH":
        return "the key is not that of the certificate"
    if isinstance(error, ssl.SSLError):
        return f"one of them is not what it should be, in PEM ({reason or error})"
    return str(error)
