"""The certificate authority of `horae cluster init`, with its files in a test's folder."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

from horae.cli.cluster.authority import CertificateAuthority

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
