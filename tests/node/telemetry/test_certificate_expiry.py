"""When certificates expire: what is exported of those in use, and who is warned when."""

from __future__ import annotations

import logging
import re
import shutil
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from node.telemetry.certificate_expiry import DAY_S, WARN_BEFORE_S, CertificateExpiry, CertificateFile
from tests.horae.server.test_tls import tls_of
from tests.support.certificates import GOOD_FOR, Authority

YEAR = timedelta(days=365)
METRIC = re.compile(r'^horae_certificate_expiry_timestamp_seconds\{setting="(.*)"\} (\S+)$', re.MULTILINE)


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


def exported(expiry: CertificateExpiry) -> dict[str, timedelta]:
    """How long each is good from now on, to the minute."""
    found = {setting: float(value) - datetime.now(UTC).timestamp() for setting, value in METRIC.findall(text(expiry))}
    return {setting: timedelta(minutes=round(left_s / 60)) for setting, left_s in found.items()}


def text(expiry: CertificateExpiry) -> str:
    return expiry.metrics_text().decode()


def test_a_node_without_certificates_exports_the_name_alone(tmp_path: Path) -> None:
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
    authorities = {"tls-ca": GOOD_FOR, "raft-tls-ca": GOOD_FOR}
    assert exported(tls.expiry) == {"tls-cert": YEAR, "raft-tls-cert": 2 * YEAR} | authorities


@pytest.mark.parametrize("settings", ["tls", "raft_tls"])
def test_a_new_certificate_counts_once_it_is_used(
    authority: Authority, tmp_path: Path, settings: str, caplog: pytest.LogCaptureFixture
) -> None:
    certificate, key = authority.issue("node", good_for=YEAR)
    files = {f"{settings}_cert": certificate, f"{settings}_key": key, f"{settings}_ca": authority.file}
    tls, name = tls_of(tmp_path, **files), f"{settings.replace('_', '-')}-cert"
    new_certificate, new_key = authority.issue("renewed", good_for=2 * YEAR)
    shutil.copy(new_certificate, certificate)
    assert not any(one.reload() for one in tls.watched), "its key is not there yet"
    assert exported(tls.expiry)[name] == YEAR
    shutil.copy(new_key, key)
    assert any(one.reload() for one in tls.watched)
    assert exported(tls.expiry)[name] == 2 * YEAR
    told = [record.levelname for record in caplog.records if record.name == "raftlog.transport.tls_files"]
    assert told.count("ERROR") == (settings == "tls"), "of those between the nodes the log process tells"


def test_of_several_in_a_file_the_first_to_expire_counts(authority: Authority, tmp_path: Path) -> None:
    certificate, _ = authority.issue("node", good_for=YEAR)
    both = tmp_path / "both.pem"
    both.write_bytes(certificate.read_bytes() + authority.file.read_bytes())
    expiry = CertificateExpiry(lambda: 0)
    expiry.use(CertificateFile.read("tls-cert", both))
    assert exported(expiry) == {"tls-cert": GOOD_FOR}


def test_the_log_warns_from_two_weeks_before_on_once_a_day(caplog: pytest.LogCaptureFixture) -> None:
    expires_s = 1_796_000_400.0
    now_s = expires_s - WARN_BEFORE_S - 1
    expiry = CertificateExpiry(lambda: int(now_s * 1000))
    file = CertificateFile(setting="tls-cert", path=Path("node.pem"), expires_s=expires_s)
    expiry.use(file)

    def warned() -> list[str]:
        caplog.clear()
        expiry.maybe_warn()
        return [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]

    then = "2026-11-30 01:00 UTC; put a new one there, it is used without a restart"
    assert warned() == []
    now_s += 1
    assert warned() == [f"tls-cert node.pem: expires on {then}"]
    now_s += DAY_S - 1
    assert warned() == []
    now_s += 1
    assert warned() == [f"tls-cert node.pem: expires on {then}"]
    now_s = expires_s
    assert warned() == [f"tls-cert node.pem: has expired, on {then}"]
    expiry.use(file)
    assert warned() == [f"tls-cert node.pem: has expired, on {then}"], "another one that is no better"
    expiry.use(CertificateFile(setting="tls-cert", path=Path("node.pem"), expires_s=now_s + WARN_BEFORE_S + 1))
    assert warned() == []


def test_what_tls_takes_but_cannot_be_read_here_is_told(
    authority: Authority, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """OpenSSL's own form of a certificate with notes on its use."""
    openssl = shutil.which("openssl")
    if openssl is None:
        pytest.skip("there is no openssl")
    certificate, key = authority.issue("node", good_for=YEAR)
    trusted = tmp_path / "trusted.pem"
    subprocess.run([openssl, "x509", "-in", certificate, "-trustout", "-out", trusted], check=True)
    expiry = tls_of(tmp_path, tls_cert=trusted, tls_key=key).expiry
    expiry.maybe_warn()
    assert exported(expiry) == {}
    assert f"tls-cert {trusted}: when it expires cannot be told" in caplog.text
