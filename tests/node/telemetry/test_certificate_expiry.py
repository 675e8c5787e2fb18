"""Certificate expiry metrics and warnings."""

import logging
import re
import shutil
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from horae.server.authority import CA_LIFETIME
from node.telemetry.certificate_expiry import DAY_S, WARN_BEFORE_S, CertificateExpiry, CertificateFile
from tests.support.certificates import Authority
from tests.support.horae.tls import tls_of

YEAR = timedelta(days=365)
METRIC = re.compile(r'^horae_certificate_expiry_timestamp_seconds\{setting="(.*)"\} (\S+)$', re.MULTILINE)


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


def exported(expiry: CertificateExpiry) -> dict[str, timedelta]:
    """Return the remaining lifetime of each exported certificate, rounded to minutes."""
    found = {setting: float(value) - datetime.now(UTC).timestamp() for setting, value in METRIC.findall(text(expiry))}
    return {setting: timedelta(minutes=round(left_s / 60)) for setting, left_s in found.items()}


def text(expiry: CertificateExpiry) -> str:
    return expiry.metrics_text().decode()


def test_metric_has_no_samples_without_certificates(tmp_path: Path) -> None:
    expiry = tls_of(tmp_path).expiry
    assert exported(expiry) == {}
    assert "# TYPE horae_certificate_expiry_timestamp_seconds gauge" in text(expiry)


def test_each_certificate_in_use_is_exported(authority: Authority, tmp_path: Path) -> None:
    certificate, key = authority.issue("api", good_for=YEAR)
    raft_certificate, raft_key = authority.issue("raft", good_for=2 * YEAR)
    tls = tls_of(
        tmp_path,
        tls_cert=certificate,
        tls_key=key,
        tls_ca=authority.file,
        raft_tls_cert=raft_certificate,
        raft_tls_key=raft_key,
        raft_tls_ca=authority.file,
    )
    authorities = {"tls-ca": CA_LIFETIME, "raft-tls-ca": CA_LIFETIME}
    assert exported(tls.expiry) == {"tls-cert": YEAR, "raft-tls-cert": 2 * YEAR} | authorities


@pytest.mark.parametrize("settings", ["tls", "raft_tls"])
def test_renewed_certificate_is_exported_once_it_is_loaded(
    authority: Authority, tmp_path: Path, settings: str, caplog: pytest.LogCaptureFixture
) -> None:
    certificate, key = authority.issue("node", good_for=YEAR)
    files = {f"{settings}_cert": certificate, f"{settings}_key": key, f"{settings}_ca": authority.file}
    tls, name = tls_of(tmp_path, **files), f"{settings.replace('_', '-')}-cert"
    new_certificate, new_key = authority.issue("renewed", good_for=2 * YEAR)
    shutil.copy(new_certificate, certificate)
    assert not any(item.reload() for item in tls.watched), "the new key is still missing"
    assert exported(tls.expiry)[name] == YEAR
    shutil.copy(new_key, key)
    assert any(item.reload() for item in tls.watched)
    assert exported(tls.expiry)[name] == 2 * YEAR
    logged = [record.levelname for record in caplog.records if record.name == "raftlog.transport.tls_files"]
    assert logged.count("ERROR") == (settings == "tls"), "the Raft process logs errors for its own certificates"


def test_earliest_expiry_in_a_file_is_exported(authority: Authority, tmp_path: Path) -> None:
    certificate, _ = authority.issue("node", good_for=YEAR)
    both = tmp_path / "both.pem"
    both.write_bytes(authority.file.read_bytes() + certificate.read_bytes())
    expiry = CertificateExpiry(lambda: 0)
    expiry.use(CertificateFile.read("tls-cert", both))
    assert exported(expiry) == {"tls-cert": YEAR}


def test_warning_is_logged_daily_from_two_weeks_before_expiry(caplog: pytest.LogCaptureFixture) -> None:
    expires_s = 1_796_000_400.0
    now_s = expires_s - WARN_BEFORE_S - 1
    expiry = CertificateExpiry(lambda: int(now_s * 1000))
    file = CertificateFile(setting="tls-cert", path=Path("node.pem"), expires_s=expires_s)
    expiry.use(file)

    def warned() -> list[str]:
        """Return the verb of each warning that names the setting, the file and the expiry time."""
        caplog.clear()
        expiry.maybe_warn()
        assert all(record.levelno == logging.WARNING for record in caplog.records)
        assert all("tls-cert node.pem" in line and "2026-11-30 01:00 UTC" in line for line in caplog.messages)
        return ["expired" if "expired" in line else "expires" for line in caplog.messages]

    assert warned() == []
    now_s += 1
    assert warned() == ["expires"]
    now_s += DAY_S - 1
    assert warned() == []
    now_s += 1
    assert warned() == ["expires"]
    now_s = expires_s
    assert warned() == ["expired"]
    expiry.use(file)
    assert warned() == ["expired"], "a replacement that has also expired is reported at once"
    expiry.use(CertificateFile(setting="tls-cert", path=Path("node.pem"), expires_s=now_s + WARN_BEFORE_S + 1))
    assert warned() == []


def test_unknown_expiry_is_logged(authority: Authority, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """TLS accepts OpenSSL's TRUSTED CERTIFICATE format, but the `cryptography` parser does not."""
    openssl = shutil.which("openssl")
    if openssl is None:
        pytest.skip("openssl is not installed")
    certificate, key = authority.issue("node", good_for=YEAR)
    trusted = tmp_path / "trusted.pem"
    subprocess.run([openssl, "x509", "-in", certificate, "-trustout", "-out", trusted], check=True)
    expiry = tls_of(tmp_path, tls_cert=trusted, tls_key=key).expiry
    expiry.maybe_warn()
    assert exported(expiry) == {}
    assert f"tls-cert {trusted}" in caplog.text
