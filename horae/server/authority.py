"""A certificate authority for a cluster. Its certificates pass Python's strict verification."""

import hashlib
import ipaddress
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from node.base.clock import SystemClock

CA_LIFETIME = timedelta(days=3650)
BACKDATE = timedelta(days=1)
"""Certificates start in the past, so that a node with a slow clock accepts them."""
FINGERPRINT_DIGITS = 32

PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


@dataclass(frozen=True, slots=True)
class CertificateAuthority:
    """A CA certificate and its private key."""

    certificate: x509.Certificate
    key: PrivateKey

    @classmethod
    def create(cls, name: str, lifetime: timedelta = CA_LIFETIME) -> CertificateAuthority:
        key, now = ec.generate_private_key(ec.SECP256R1()), _now()
        builder = _builder(name, key, now, now + lifetime, is_ca=True).issuer_name(_name(name))
        return cls(builder.sign(key, hashes.SHA256()), key)

    @classmethod
    def load(cls, certificate_pem: bytes, key_pem: bytes) -> CertificateAuthority:
        """Load a CA. `certificate_pem` may hold several certificates. Raises ValueError."""
        try:
            key = serialization.load_pem_private_key(key_pem, password=None)
            certificates = x509.load_pem_x509_certificates(certificate_pem)
        except TypeError, ValueError:
            raise ValueError("the certificate or key is not unencrypted PEM") from None
        if not isinstance(key, PrivateKey):
            raise ValueError("the key is neither an ECDSA nor an RSA key")
        matching = [certificate for certificate in certificates if certificate.public_key() == key.public_key()]
        if not matching:
            raise ValueError("the key does not match the certificate")
        certificate = max(matching, key=lambda one: one.not_valid_after_utc)
        constraints, usage = _extension(certificate, x509.BasicConstraints), _extension(certificate, x509.KeyUsage)
        if constraints is None or not constraints.ca:
            raise ValueError("the certificate is not that of a CA")
        if usage is None or not usage.key_cert_sign:
            raise ValueError("clients would reject this CA; create it with -addext keyUsage=critical,keyCertSign")
        return cls(certificate, key)

    @property
    def certificate_pem(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    @property
    def key_pem(self) -> bytes:
        return _key_pem(self.key)

    @property
    def limits_names(self) -> bool:
        return _extension(self.certificate, x509.NameConstraints) is not None

    def issue(
        self, name: str, hosts: Iterable[str], lifetime: timedelta, now: datetime | None = None
    ) -> tuple[bytes, bytes]:
        """Return a server and client certificate for host names or IP addresses, and its new key, both as PEM."""
        key, now = ec.generate_private_key(ec.SECP256R1()), now or _now()
        purposes = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        certificate = (
            _builder(name, key, now, min(now + lifetime, self.certificate.not_valid_after_utc), is_ca=False)
            .issuer_name(self.certificate.subject)
            .add_extension(alternative_names(hosts), critical=False)
            .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
            .add_extension(self._key_identifier(), critical=False)
            .sign(self.key, hashes.SHA256())
        )
        return certificate.public_bytes(serialization.Encoding.PEM), _key_pem(key)

    def _key_identifier(self) -> x509.AuthorityKeyIdentifier:
        """Prefer the CA's own identifier, because other tools derive it from the key in other ways."""
        own = _extension(self.certificate, x509.SubjectKeyIdentifier)
        identifier = own or x509.SubjectKeyIdentifier.from_public_key(self.key.public_key())
        return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier)


def fingerprint(certificate: x509.Certificate) -> str:
    """Return hex digits that identify a CA by its public key."""
    key = certificate.public_key().public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return hashlib.sha256(key).hexdigest()[:FINGERPRINT_DIGITS]


def alternative_names(hosts: Iterable[str]) -> x509.SubjectAlternativeName:
    return x509.SubjectAlternativeName(map(_alternative_name, dict.fromkeys(hosts)))


def _builder(
    name: str, key: ec.EllipticCurvePrivateKey, now: datetime, expires: datetime, *, is_ca: bool
) -> x509.CertificateBuilder:
    usage = x509.KeyUsage(
        digital_signature=not is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .subject_name(_name(name))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATE)
        .not_valid_after(expires)
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=0 if is_ca else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _extension[T: x509.ExtensionType](certificate: x509.Certificate, kind: type[T]) -> T | None:
    try:
        return certificate.extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None


def _now() -> datetime:
    return datetime.fromtimestamp(SystemClock().wall_ms() // 1000, UTC)


def _name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _key_pem(key: PrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
