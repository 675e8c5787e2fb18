"""A node issues and renews its own certificate."""

import asyncio
import ssl
import subprocess
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
import pytest
from cryptography import x509

from horae.cli.cluster.install.address import NodeAddress
from horae.cli.cluster.install.directory import NodeDirectory
from horae.cli.commands.serve import read_settings
from horae.server.authority import CA_LIFETIME, CertificateAuthority
from horae.server.joining import node_files
from horae.server.settings import ServeSettings
from horae.server.tls import NodeTls
from horae.server.worker import follow_ca_file
from node.base.config import ConfigError
from node.interface.joining import NodeFiles
from raftlog.transport.tls_files import client_context

DAY = timedelta(days=1)
KEY_USAGE = ("-addext", "keyUsage=critical,keyCertSign")


class Node:
    """A node's settings and clock."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.use(CertificateAuthority.create("first"))
        self.now = datetime.now(UTC)
        self.settings = ServeSettings(
            data_dir=folder / "data",
            node_id="n1",
            http="0.0.0.0:8101",
            raft="0.0.0.0:7101",
            peers={"n1": "node1.test:7101"},
            cluster_secret_file=folder / "secret",
            tls_ca=folder / "ca.pem",
            tls_ca_key=folder / "ca.key",
            tls_names="horae.test, fd00::1",
        )

    def use(self, authority: CertificateAuthority) -> None:
        with (self.folder / "ca.pem").open("ab") as trusted:
            trusted.write(authority.certificate_pem)
        (self.folder / "ca.key").write_bytes(authority.key_pem)

    def start(self, **changes: object) -> NodeTls:
        self.settings = replace(self.settings, **changes)
        self.settings.validate()
        self.tls = NodeTls.of(self.settings, lambda: int(self.now.timestamp() * 1000))
        return self.tls

    def wait(self, time: timedelta) -> x509.Certificate:
        self.now += time
        self.tls.own.renew_if_due()
        for files in self.tls.watched:
            files.reload()
        return self.certificate

    @property
    def certificate(self) -> x509.Certificate:
        """The certificate that the API serves."""
        return x509.load_pem_x509_certificate(self.tls.key_pair()[1])

    def findings(self) -> set[str]:
        return {finding.code for finding in self.tls.expiry.findings("n1")}

    def handshake(self, host: str, context: ssl.SSLContext | None = None) -> None:
        """Connect to the API, by default with strict verification. Raises SSLError."""
        pipes = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = context or ssl.create_default_context(cafile=self.folder / "ca.pem")
        client = context.wrap_bio(*pipes, server_hostname=host)
        for side in (client, self.tls.listener.wrap_bio(*pipes[::-1], server_side=True)) * 3:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
        assert client.getpeercert()


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


def test_certificate_is_private_and_valid_for_the_nodes_hosts_only(node: Node) -> None:
    node.start()
    for host in ("node1.test", "horae.test", "fd00::1", "localhost"):
        node.handshake(host)
    with pytest.raises(ssl.SSLCertVerificationError):
        node.handshake("node2.test")
    assert node.settings.own_certificate.stat().st_mode & 0o077 == 0


@pytest.mark.slow
def test_certificate_is_renewed_after_half_its_lifetime_without_a_warning(node: Node) -> None:
    node.start(tls_days=20)
    seen = set()
    for _ in range(45):
        seen.add(node.wait(DAY))
        assert node.certificate.not_valid_after_utc - node.now > 9 * DAY
        assert node.findings() == set()
    assert len(seen) == 5


def test_start_keeps_a_good_certificate_and_replaces_an_expired_one(node: Node) -> None:
    node.start()
    first = node.certificate
    node.start()
    assert node.certificate == first
    node.now += 400 * DAY
    node.start()
    assert node.certificate.not_valid_after_utc > node.now + 364 * DAY


def test_certificate_from_a_clock_that_was_ahead_is_replaced(node: Node) -> None:
    node.now += 100 * DAY
    node.start()
    node.wait(-100 * DAY)
    node.handshake("node1.test")


@pytest.mark.slow
def test_certificate_follows_the_address_the_ca_and_damage(node: Node) -> None:
    node.start()
    node.start(peers={"n1": "moved.test:7101"})
    node.handshake("moved.test")
    node.use(CertificateAuthority.create("second"))
    assert node.wait(timedelta()).issuer.rfc4514_string() == "CN=second"
    node.settings.own_certificate.write_text("damaged")
    node.start()
    node.handshake("moved.test")


def test_expiring_ca_is_reported_and_causes_no_renewals(node: Node) -> None:
    node.start()
    last = node.wait(CA_LIFETIME - 10 * DAY)
    assert node.findings() == {"certificate_expiring"}
    assert node.wait(DAY) == last
    assert node.wait(10 * DAY) == last
    assert node.findings() == {"certificate_expired"}


def test_failed_renewal_is_logged_once_reported_and_retried(
    node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def full_disk(*_: object) -> None:
        raise OSError(28, "No space left on device")

    node.start()
    with monkeypatch.context() as patch:
        patch.setattr("os.fsync", full_disk)
        node.wait(200 * DAY)
        node.wait(155 * DAY)
        assert caplog.text.count("No space left") == 1
        node.start()
        assert node.findings() == {"certificate_expiring"}
    node.wait(DAY)
    assert node.findings() == set()


def openssl_ca(node: Node, *arguments: str, name: str = "ca") -> None:
    files = ("-keyout", f"{name}.key", "-out", f"{name}.pem")
    command = ["openssl", "req", "-x509", "-nodes", "-subj", f"/CN={name}", *files, *arguments]
    subprocess.run(command, cwd=node.folder, check=True, capture_output=True)
    node.now = datetime.now(UTC) + timedelta(seconds=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    "more",
    [(), ("-CA", "root.pem", "-CAkey", "root.key"), ("-addext", "nameConstraints=critical,permitted;DNS:.test")],
    ids=["root", "intermediate without its root", "limited to names"],
)
def test_rsa_ca_from_openssl_works_for_clients_and_peers(node: Node, more: tuple[str, ...]) -> None:
    openssl_ca(node, *KEY_USAGE, name="root")
    openssl_ca(node, *KEY_USAGE, *more)
    node.start()
    node.handshake("node1.test")
    node.handshake("node1.test", node.tls.peers)


def test_ca_that_clients_would_reject_is_refused(node: Node) -> None:
    openssl_ca(node, "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256")
    with pytest.raises(ConfigError, match="keyUsage"):
        node.start()


async def test_worker_trusts_a_ca_that_is_added_to_its_file(node: Node) -> None:
    trusted = client_context(node.folder / "ca.pem")
    following = asyncio.create_task(follow_ca_file(trusted, node.folder / "ca.pem", every_s=0))
    await asyncio.sleep(0)
    node.use(CertificateAuthority.create("second"))
    node.start()
    with pytest.raises(ssl.SSLCertVerificationError):
        node.handshake("node1.test", trusted)
    await asyncio.sleep(0)
    following.cancel()
    node.handshake("node1.test", trusted)


@pytest.mark.parametrize(
    ("changes", "setting"),
    [
        ({"tls_ca": None}, "tls-ca"),
        ({"tls_cert": Path("a"), "tls_key": Path("b")}, "tls_cert, tls_key"),
        ({"tls_names": "bücher.example"}, "tls-names"),
        ({"tls_names": "horae.test:8101"}, "tls-names"),
        ({"tls_ca_key": None, "tls_ca": None}, "tls-names"),
        ({"tls_ca_key": Path("missing.key")}, "missing.key"),
    ],
)
def test_invalid_settings_are_named(node: Node, changes: dict[str, object], setting: str) -> None:
    with pytest.raises(ConfigError, match=setting):
        node.start(**changes)


def test_key_of_another_ca_is_refused(node: Node) -> None:
    (node.folder / "ca.key").write_bytes(CertificateAuthority.create("other").key_pem)
    with pytest.raises(ConfigError, match="does not match"):
        node.start()


def test_new_node_gets_the_shared_settings_and_only_the_names_of_the_others(node: Node) -> None:
    shared = {"keep_days": 7.5, "backup_keep": 3, "deny_egress": "10.0.0.0/8", "allow_link_local": True}
    tls = node.start(**shared, allow_commands=True, tags={"rack": "a"})
    files = msgspec.json.decode(msgspec.json.encode(node_files(node.settings, tls.own.authority)), type=NodeFiles)
    assert files.other_settings == ["tags", "allow_commands"]
    directory = NodeDirectory(node.folder)
    directory.configure("n2", NodeAddress.parse("10.0.0.2"), {"n2": "10.0.0.2:7101"}, files.settings)
    joined = read_settings(directory.save())
    assert {name: getattr(joined, name) for name in shared} == shared
    assert (joined.tls_names, joined.allow_commands, joined.tags) == (node.settings.tls_names, False, {})
