"""The certificate authority of `horae cluster init`, with its files in a test's folder."""

import math
import ssl
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from horae.server.authority import CertificateAuthority

GOOD_FOR = timedelta(days=1)


class Authority:
    """A self-signed CA whose certificate is in `file`."""

    def __init__(self, folder: Path, name: str = "authority") -> None:
        self._folder = folder
        self._authority = CertificateAuthority.create(name)
        self.file = folder / f"{name}.pem"
        self.file.write_bytes(self._authority.certificate_pem)

    def issue(
        self, name: str, address: str = "127.0.0.1", *others: str, good_for: timedelta = GOOD_FOR
    ) -> tuple[Path, Path]:
        """Issue a certificate for the addresses and return the certificate and key files."""
        files = self._folder / f"{name}.pem", self._folder / f"{name}.key"
        for file, pem in zip(files, self._authority.issue(name, [address, *others], good_for), strict=True):
            file.write_bytes(pem)
        return files


def costly_chain(folder: Path, length: int = 75) -> tuple[str, ssl.SSLContext]:
    """Return a root certificate, and the context of a server for 127.0.0.1 whose chain is slow to verify.

    Each CA has an RSA exponent that is as long as its modulus.
    """
    leaf_key = rsa.generate_private_key(65537, 3072)
    p, q = leaf_key.private_numbers().p, leaf_key.private_numbers().q
    order = (p - 1) * (q - 1)
    e = next(e for e in range(order // 3 | 1, order, 2) if math.gcd(e, order) == 1)
    d = pow(e, -1, order)
    numbers = rsa.RSAPrivateNumbers(p, q, d, d % (p - 1), d % (q - 1), pow(q, -1, p), rsa.RSAPublicNumbers(e, p * q))
    key, now = numbers.private_key(unsafe_skip_rsa_key_validation=True), datetime.now(UTC)

    def issue(number: int) -> bytes:
        issuer, subject = (x509.Name.from_rfc4514_string(f"CN={one}") for one in (max(number - 1, 0), number))
        public_key = (key if number < length else leaf_key).public_key()
        builder = x509.CertificateBuilder(issuer, subject, public_key, number + 1, now - GOOD_FOR, now + GOOD_FOR)
        builder = builder.add_extension(x509.BasicConstraints(number < length, None), True)
        builder = builder.add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))]), False)
        return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)

    root, *chain = map(issue, range(length + 1))
    formats = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    (file := folder / "costly.pem").write_bytes(b"".join([leaf_key.private_bytes(*formats), *reversed(chain)]))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.num_tickets = 0  # A resumed session is not verified again.
    context.load_cert_chain(file)
    return root.decode(), context
