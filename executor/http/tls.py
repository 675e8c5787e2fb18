"""A target's TLS settings: their validation, and the TLS contexts that are built from them."""

from __future__ import annotations

import asyncio
import ctypes
import os
import ssl
from collections import OrderedDict
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache
from typing import Any

from executor.base.secret_refs import FieldError, is_placeholder

CONTEXTS_CACHED_MAX = 128
"""A context that trusts the system's certificates takes about 1 MB."""
RSA_BITS_MAX = 4096
"""Handshakes run in the event loop, which a larger key would block for too long."""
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
    from cryptography import x509  # slow to import, and most jobs do not need it

    try:
        x509.load_pem_x509_certificates(text.encode())
    except (ValueError, x509.InvalidVersion):
        return "is not a PEM certificate; use the file's text, starting with -----BEGIN CERTIFICATE-----"
    return None


def _key_error(text: str) -> str | None:
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    try:
        key = load_pem_private_key(text.encode(), None, unsafe_skip_rsa_key_validation=True)
    except TypeError:
        return "is encrypted; remove its passphrase with `openssl pkey`"
    except (ValueError, UnsupportedAlgorithm):
        return "is not a PEM private key; store the text of the key file in the secret"
    if isinstance(key, ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey):
        return None
    if isinstance(key, rsa.RSAPrivateKey):
        parts = key.private_numbers()
        if max(parts.public_numbers.n, parts.p, parts.q, parts.d, parts.dmp1, parts.dmq1).bit_length() <= RSA_BITS_MAX:
            return None
    return f"is not supported; use ECDSA, EdDSA, or RSA with at most {RSA_BITS_MAX} bits"
