"""TLS for targets: the validation of their settings, the contexts built from them, and resumable connections."""

import asyncio
import ctypes
import os
import ssl
import time
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

lazy from cryptography import x509  # slow to import, and most jobs do not need it
lazy from cryptography.exceptions import UnsupportedAlgorithm
lazy from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
lazy from cryptography.hazmat.primitives.serialization import load_pem_private_key

from executor.base.secret_refs import FieldError, is_placeholder

CONTEXTS_CACHED_MAX = 128
"""A context that trusts the system's certificates takes about 1 MB."""
RSA_BITS_MAX = 4096
"""A larger key would make every handshake take a large part of a second."""
SESSIONS_CACHED_MAX = 1024
SESSION_KEPT_S = 600.0
"""Time after which a server's certificate is verified again. A resumed handshake does not include it."""
RECORD_BYTES_MAX = 16 * 1024
_MFD_CLOEXEC = 1
_THREADS = ThreadPoolExecutor(2, thread_name_prefix="tls")
"""Separate from the event loop's threads, so that jobs cannot delay the node's file operations."""


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class TlsSettings:
    """The PEM texts of a target's `tls` field."""

    ca_cert: str | None = None
    client_cert: str | None = None
    client_key: str | None = None
    adds_system_cas: bool = False
    """Trust the system's certificates as well as `ca_cert`."""


def tls_settings(target: Mapping[str, Any]) -> TlsSettings | None:
    """Return the settings of a target whose secrets are expanded, or None if it has none."""
    fields = target.get("tls")
    return TlsSettings(**fields) if fields and any(fields.values()) else None


def check_tls(target: Mapping[str, Any]) -> Iterator[FieldError]:
    """Yield the errors in a target's `tls` field. Values of secrets are checked when an attempt starts."""
    fields = target.get("tls") or {}
    for name in ("ca_cert", "client_cert"):
        if (text := fields.get(name)) is None or is_placeholder(text.strip()):
            continue
        if "PRIVATE KEY" in text:
            yield f"target.tls.{name}", "contains a private key; store the key as a secret and set tls.client_key"
        elif (problem := _certificate_error(text)) is not None:
            yield f"target.tls.{name}", problem
    for name, other in (("client_cert", "client_key"), ("client_key", "client_cert")):
        if fields.get(name) is None and fields.get(other) is not None:
            yield f"target.tls.{name}", f"is required with tls.{other}"
    if fields.get("ca_cert") is not None and not target.get("verify_tls", True):
        yield "target.tls.ca_cert", "has no effect while verify_tls is false; remove one of them"


class TlsContexts:
    """The most recently used TLS contexts. Those with a target's own settings are not shared between teams."""

    def __init__(self) -> None:
        self._default = {verify: _default_context(verify) for verify in (True, False)}
        self._cached: OrderedDict[tuple[str, TlsSettings, bool], asyncio.Future[ssl.SSLContext]] = OrderedDict()

    async def get(self, team: str, settings: TlsSettings | None, verify: bool) -> ssl.SSLContext:
        """Return the context, which is built in a thread on first use. Raises ValueError naming an invalid field."""
        if settings is None:
            return self._default[verify]
        key = team, settings, verify
        if (context := self._cached.get(key)) is None:
            context = self._cached[key] = asyncio.wrap_future(_THREADS.submit(_context, settings, verify))
            context.add_done_callback(lambda done: done.exception() and self._cached.pop(key, None))
            if len(self._cached) > CONTEXTS_CACHED_MAX:
                self._cached.popitem(last=False)
        self._cached.move_to_end(key)
        return await asyncio.shield(context)


class TlsStream:
    """The client's side of one TLS connection. It does no I/O, so its handshake can run in any thread.

    The constructor starts the handshake. `on_session` gets the session of a full handshake once it can be resumed.
    """

    def __init__(
        self,
        context: ssl.SSLContext,
        host: str,
        session: ssl.SSLSession | None,
        on_session: Callable[[ssl.SSLSession], None],
    ) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host, session=session)
        self._on_session: Callable[[ssl.SSLSession], None] | None = on_session
        self.is_closed = False
        self.alert: str | None = None
        """OpenSSL's name for the error that closed the stream."""
        self.continue_handshake(b"")

    def continue_handshake(self, received: bytes) -> bool:
        """Process bytes from the server, and return whether the handshake is complete. Raises ssl.SSLError."""
        self._incoming.write(received)
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True

    def take_outgoing(self) -> bytes:
        """Return the bytes to send to the server."""
        return self._outgoing.read()

    def encrypt(self, data: bytes) -> bytes:
        """Return the bytes to send to the server. Raises ssl.SSLError."""
        self._tls.write(data)
        return self._outgoing.read()

    def decrypt(self, received: bytes) -> bytes:
        """Return the data of the complete records. An alert or an invalid record sets `is_closed`."""
        self._incoming.write(received)
        records = []
        try:
            while self._incoming.pending and not self.is_closed:
                records.append(self._tls.read(RECORD_BYTES_MAX))
                self.is_closed = not records[-1]
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:  # TLS 1.3 rejects a client certificate only after the handshake.
            self.is_closed, self.alert = True, getattr(error, "reason", None)
        if self._on_session is not None and received:  # A TLS 1.3 server sends its tickets before any response.
            on_session, self._on_session = self._on_session, None
            if not self._tls.session_reused and self.alert is None and (session := self._tls.session) is not None:
                on_session(session)
        return b"".join(records)


class TlsSessions:
    """The latest session of each of the most recently verified servers. A session keeps its context in memory."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._cached: OrderedDict[Hashable, tuple[ssl.SSLContext, ssl.SSLSession, float]] = OrderedDict()

    def connector(self, server: Hashable, context: ssl.SSLContext, host: str) -> Callable[[], TlsStream]:
        """Return a function that starts a handshake. Connections with an equal `server` key share a session."""
        cached = self._cached.get(server)
        session = cached[1] if cached and cached[0] is context and time.monotonic() < cached[2] else None
        return partial(TlsStream, context, host, session, partial(self._store, server, context))

    def forget(self, server: Hashable) -> None:
        """Make the next handshake with `server` a full one."""
        self._cached.pop(server, None)

    def _store(self, server: Hashable, context: ssl.SSLContext, session: ssl.SSLSession) -> None:
        self._cached[server] = context, session, time.monotonic() + SESSION_KEPT_S
        self._cached.move_to_end(server)
        if len(self._cached) > self._size_max:
            self._cached.popitem(last=False)


@cache
def _default_context(verify: bool) -> ssl.SSLContext:
    """Return the shared context. The first call blocks while it loads the system's certificates."""
    return _context(TlsSettings(), verify)


def _context(settings: TlsSettings, verify: bool) -> ssl.SSLContext:
    if verify and (settings.ca_cert is None or settings.adds_system_cas):
        context = ssl.create_default_context()
    else:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if not verify:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["http/1.1"])
    if settings.ca_cert is not None:
        if (problem := _certificate_error(settings.ca_cert)) is not None:
            raise ValueError(f"tls.ca_cert {problem}")
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate CA may be the trust anchor
        context.load_verify_locations(cadata=settings.ca_cert.encode("ascii", "ignore").decode())
    if settings.client_cert is not None and settings.client_key is not None:
        _load_client_certificate(context, settings.client_cert, settings.client_key)
    return context


def _load_client_certificate(context: ssl.SSLContext, certificate: str, key: str) -> None:
    for name, problem in (("client_cert", _certificate_error(certificate)), ("client_key", _key_error(key))):
        if problem is not None:
            raise ValueError(f"tls.{name} {problem}")
    # The ssl module loads keys only from files, so use one in memory. Some Python builds lack os.memfd_create.
    if (descriptor := ctypes.CDLL(None, use_errno=True).memfd_create(b"client-certificate", _MFD_CLOEXEC)) < 0:
        raise ValueError(f"tls.client_key cannot be loaded: {os.strerror(ctypes.get_errno())}")
    with os.fdopen(descriptor, "wb", buffering=0) as file:
        file.write(f"{key}\n{certificate}\n".encode())
        try:
            context.load_cert_chain(f"/proc/self/fd/{file.fileno()}", password="")  # never prompt for a password
        except ssl.SSLError as error:
            raise ValueError(f"tls.client_key cannot be used with tls.client_cert: {error.reason}") from None


def _certificate_error(text: str) -> str | None:
    try:
        x509.load_pem_x509_certificates(text.encode())
    except ValueError, x509.InvalidVersion:
        return "is not a PEM certificate; use the file's text, starting with -----BEGIN CERTIFICATE-----"
    return None


def _key_error(text: str) -> str | None:
    try:
        key = load_pem_private_key(text.encode(), None, unsafe_skip_rsa_key_validation=True)
    except TypeError:
        return "is encrypted; remove its passphrase with `openssl pkey`"
    except ValueError, UnsupportedAlgorithm:
        return "is not a PEM private key; store the text of the key file in the secret"
    if isinstance(key, ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey):
        return None
    if isinstance(key, rsa.RSAPrivateKey):
        parts = key.private_numbers()
        if max(parts.public_numbers.n, parts.p, parts.q, parts.d, parts.dmp1, parts.dmq1).bit_length() <= RSA_BITS_MAX:
            return None
    return f"is not supported; use ECDSA, EdDSA, or RSA with at most {RSA_BITS_MAX} bits"
