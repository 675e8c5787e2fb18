"""Peer connections over TLS, on loopback sockets."""

import contextlib
import shutil
import socket
import ssl
from pathlib import Path

import pytest

from raftlog.base.addresses import Address
from raftlog.base.messages import Message, Propose
from raftlog.transport.tls import RaftTls, RaftTlsFiles, TlsLayer
from raftlog.transport.tls_files import RELOAD_PERIOD_S, TlsFilesError
from tests.support.certificates import Authority
from tests.support.raftlog.peer_net import SECRET, TIMEOUT_S, Net, note


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


def files_of(authority: Authority, name: str, address: str = "127.0.0.1") -> RaftTlsFiles:
    certificate, key = authority.issue(name, address)
    return RaftTlsFiles(certificate=certificate, key=key, ca=authority.file)


def tls_of(net: Net, authority: Authority, name: str, address: str = "127.0.0.1") -> RaftTls:
    return RaftTls(files_of(authority, name, address), net.clock)


def accepting(net: Net, tls: RaftTls | None) -> Address:
    net.start("n2", {"n1": Address("127.0.0.1", 1)}, tls=tls)
    return net.address("n2")


def pair(net: Net, authority: Authority) -> None:
    address = accepting(net, tls_of(net, authority, "n2"))
    net.start("n1", {"n2": address}, tls=tls_of(net, authority, "n1"))
    net.run_until(lambda: bool(net.peers["n1"].connected() and net.peers["n2"].connected()))


def lines(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]


def test_messages_pass_both_ways_in_order(net: Net, authority: Authority) -> None:
    pair(net, authority)
    for number in range(100):
        net.peers["n1"].send("n2", note(number))
        net.peers["n2"].send("n1", note(1000 + number))
    net.peers["n1"].flush()
    net.peers["n2"].flush()
    net.run_until(lambda: len(net.nodes["n1"].events) == len(net.nodes["n2"].events) == 101)
    assert [events[0] for events in net.nodes["n2"].events[1:]] == [*range(100)]
    assert [events[0] for events in net.nodes["n1"].events[1:]] == [*range(1000, 1100)]


@pytest.mark.slow
def test_large_messages_pass_in_both_directions_at_once(net: Net, authority: Authority) -> None:
    pair(net, authority)
    big = Propose(bytes(3 * 1024 * 1024))
    received: dict[str, list[Message]] = {"n1": [], "n2": []}
    for name, other in (("n1", "n2"), ("n2", "n1")):
        into = received[name]
        net.nodes[name].receive = lambda peer, message, *, connection, into=into: into.append(message)  # type: ignore[method-assign,misc]
        for _ in range(4):
            net.peers[name].send(other, big)
    for peers in net.peers.values():
        peers.flush()
    net.run_until(lambda: all(len(messages) == 4 for messages in received.values()))
    assert received == {"n1": [big] * 4, "n2": [big] * 4}


def test_traffic_is_encrypted(net: Net, authority: Authority) -> None:
    """A passive observer cannot see the plaintext."""
    server = RaftTls(files_of(authority, "n2"), net.clock).accepting()
    client = RaftTls(files_of(authority, "n1"), net.clock).dialing("127.0.0.1")
    seen = b""
    while not (client.is_up and server.is_up):
        for side, other in ((client, server), (server, client)):
            if not side.is_up:
                side.do_handshake()
            passing = side.take_ciphertext()
            other.feed(passing)
            seen += passing
    client.encrypt(b"what nodes say")
    passing = client.take_ciphertext()
    server.feed(passing)
    assert list(server.decrypt()) == [b"what nodes say"]
    assert b"what nodes say" not in seen + passing


def test_certificate_without_the_secret_is_rejected(
    net: Net, authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    address = accepting(net, tls_of(net, authority, "n2"))
    net.start("n1", {"n2": address}, secret=b"another sixteen b" + SECRET, tls=tls_of(net, authority, "n1"))
    net.run_until(lambda: any("secret" in line for line in lines(caplog)))
    assert net.nodes["n2"].events == []


@pytest.mark.parametrize("side", ["n1", "n2"])
def test_certificate_from_another_ca_is_rejected(
    net: Net, authority: Authority, tmp_path: Path, side: str, caplog: pytest.LogCaptureFixture
) -> None:
    """The other side trusts our CA, so the rejection must come from us."""
    foreign = files_of(Authority(tmp_path, "another"), "foreign")
    outsider = RaftTls(RaftTlsFiles(certificate=foreign.certificate, key=foreign.key, ca=authority.file), net.clock)
    ours = tls_of(net, authority, "ours")
    address = accepting(net, outsider if side == "n2" else ours)
    net.start("n1", {"n2": address}, tls=outsider if side == "n1" else ours)
    net.run_until(lambda: any("rejected: peer certificate" in line for line in lines(caplog)))
    assert net.nodes["n1"].events == net.nodes["n2"].events == []


def test_certificate_must_match_the_dialled_address(
    net: Net, authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    address = accepting(net, tls_of(net, authority, "n2", "10.0.0.9"))
    net.start("n1", {"n2": address}, tls=tls_of(net, authority, "n1"))
    net.run_until(lambda: any("IP address mismatch" in line for line in lines(caplog)))
    assert net.nodes["n2"].events == []


def test_peer_without_a_certificate_is_rejected(
    net: Net, authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    address = accepting(net, tls_of(net, authority, "n2"))
    context = ssl.create_default_context(cafile=authority.file)
    with socket.create_connection(address) as plain:
        plain.setblocking(False)
        client = context.wrap_socket(plain, server_hostname="127.0.0.1", do_handshake_on_connect=False)

        def rejected() -> bool:
            with contextlib.suppress(ssl.SSLError, OSError):
                client.do_handshake()
            return any("no certificate" in line for line in lines(caplog))

        net.run_until(rejected)
        client.close()


@pytest.mark.parametrize(
    "sent", [b"GET / HTTP/1.1\r\n\r\n", b"\0\0\0\x20" + bytes(32), b"\x16\x03\x01\xff\xff" + bytes(64)]
)
def test_non_tls_data_is_rejected_in_one_log_line(
    net: Net, authority: Authority, sent: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    address = accepting(net, tls_of(net, authority, "n2"))
    with socket.create_connection(address) as plain:
        plain.sendall(sent)
        net.run_until(lambda: bool(lines(caplog)))
    [line] = lines(caplog)
    assert "rejected: " in line
    assert "TLS" in line
    assert "Traceback" not in caplog.text


@pytest.mark.parametrize("with_tls", ["n1", "n2"])
def test_tls_and_plaintext_nodes_do_not_connect(
    net: Net, authority: Authority, with_tls: str, caplog: pytest.LogCaptureFixture
) -> None:
    tls = tls_of(net, authority, "node")
    address = accepting(net, tls if with_tls == "n2" else None)
    net.start("n1", {"n2": address}, tls=tls if with_tls == "n1" else None)
    net.run_until(lambda: bool(lines(caplog)))
    net.settle()
    assert net.nodes["n1"].events == net.nodes["n2"].events == []
    assert "Traceback" not in caplog.text


def test_trickling_tls_handshake_times_out(net: Net, authority: Authority, caplog: pytest.LogCaptureFixture) -> None:
    address = accepting(net, tls_of(net, authority, "n2"))
    layer = tls_of(net, authority, "n1").dialing("127.0.0.1")
    layer.do_handshake()
    with socket.create_connection(address) as plain:
        for byte in layer.take_ciphertext()[:8]:
            plain.sendall(bytes([byte]))
            net.settle()
            net.clock.now_s += TIMEOUT_S / 7
        net.run_until(lambda: any("handshake timed out" in line for line in lines(caplog)))


def test_tls_handshake_completes_one_byte_at_a_time(net: Net, authority: Authority) -> None:
    server, client = tls_of(net, authority, "n2").accepting(), tls_of(net, authority, "n1").dialing("127.0.0.1")
    while not (client.is_up and server.is_up):
        for side, other in ((client, server), (server, client)):
            if not side.is_up:
                side.do_handshake()
            for byte in side.take_ciphertext():
                other.feed(bytes([byte]))
                if not other.is_up:
                    other.do_handshake()
    assert list(server.decrypt()) == []


def do_handshake(client: TlsLayer, server: TlsLayer) -> None:
    while not (client.is_up and server.is_up):
        for side, other in ((client, server), (server, client)):
            if not side.is_up:
                side.do_handshake()
            other.feed(side.take_ciphertext())


def certificate_of_peer(layer: TlsLayer) -> bytes:
    return layer._tls.getpeercert(binary_form=True) or b""


def der_of(certificate: Path) -> bytes:
    return ssl.PEM_cert_to_DER_cert(certificate.read_text())


class TestReload:
    def shown(self, tls: RaftTls, other: RaftTls) -> tuple[bytes, bytes]:
        """Return the certificates that `tls` presents as acceptor and as dialer."""
        return self.shown_by_acceptor(tls, other), self.shown_by_dialer(tls, other)

    def shown_by_acceptor(self, tls: RaftTls, dials: RaftTls) -> bytes:
        server, client = tls.accepting(), dials.dialing("127.0.0.1")
        do_handshake(client, server)
        return certificate_of_peer(client)

    def shown_by_dialer(self, tls: RaftTls, accepts: RaftTls) -> bytes:
        server, client = accepts.accepting(), tls.dialing("127.0.0.1")
        do_handshake(client, server)
        return certificate_of_peer(server)

    @pytest.mark.slow
    def test_renewed_certificate_is_used_for_new_connections(self, net: Net, authority: Authority) -> None:
        files = files_of(authority, "n2")
        tls, other = RaftTls(files, net.clock), tls_of(net, authority, "n1")
        first = der_of(files.certificate)
        assert self.shown(tls, other) == (first, first)
        renewed = files_of(authority, "renewed")
        shutil.copy(renewed.certificate, files.certificate)
        shutil.copy(renewed.key, files.key)
        tls.turn(net.clock.now_s + RELOAD_PERIOD_S - 1)
        assert self.shown(tls, other) == (first, first)
        tls.turn(net.clock.now_s + RELOAD_PERIOD_S)
        second = der_of(renewed.certificate)
        assert self.shown(tls, other) == (second, second)

    @pytest.mark.slow
    def test_new_ca_is_trusted_in_both_directions(self, net: Net, authority: Authority, tmp_path: Path) -> None:
        files = files_of(authority, "n2")
        tls, outsider = RaftTls(files, net.clock), Authority(tmp_path, "another")
        both = tmp_path / "both.pem"
        both.write_bytes(authority.file.read_bytes() + outsider.file.read_bytes())
        certificate, key = outsider.issue("n1")
        other = RaftTls(RaftTlsFiles(certificate=certificate, key=key, ca=both), net.clock)
        for shown in (self.shown_by_acceptor, self.shown_by_dialer):
            with pytest.raises(ssl.SSLCertVerificationError):
                shown(tls, other)
        shutil.copy(both, files.ca)
        tls.turn(net.clock.now_s + RELOAD_PERIOD_S)
        assert self.shown(tls, other) == (der_of(files.certificate),) * 2

    def test_invalid_files_keep_the_previous_certificate(
        self, net: Net, authority: Authority, caplog: pytest.LogCaptureFixture
    ) -> None:
        files = files_of(authority, "n2")
        tls, other = RaftTls(files, net.clock), tls_of(net, authority, "n1")
        first = self.shown(tls, other)
        files.certificate.write_text("half written")
        for times in range(1, 4):
            tls.turn(net.clock.now_s + times * RELOAD_PERIOD_S)
        assert self.shown(tls, other) == first
        [record] = [record for record in caplog.records if record.levelname == "ERROR"]
        assert str(files.certificate) in record.getMessage()

    def test_peers_turn_checks_for_changed_files(
        self, net: Net, authority: Authority, caplog: pytest.LogCaptureFixture
    ) -> None:
        files = files_of(authority, "n2")
        accepting(net, RaftTls(files, net.clock))
        files.key.unlink()
        net.clock.now_s += RELOAD_PERIOD_S
        net.turn_peers()
        assert f"raft-tls-key {files.key}: No such file" in caplog.text


def test_unusable_files_are_named_in_the_error(net: Net, authority: Authority, tmp_path: Path) -> None:
    good = files_of(authority, "n1")
    other, text, none = files_of(authority, "n2"), tmp_path / "text", tmp_path / "none"
    text.write_text("not PEM")
    for certificate, key, ca, expected_text in (
        (none, good.key, good.ca, f"raft-tls-cert {none}: No such file"),
        (good.certificate, none, good.ca, f"raft-tls-key {none}: No such file"),
        (good.certificate, good.key, text, f"raft-tls-ca {text}: contains no PEM"),
        (good.certificate, other.key, good.ca, "does not match"),
        (text, good.key, good.ca, f"raft-tls-cert {text}"),
    ):
        with pytest.raises(TlsFilesError, match=expected_text):
            RaftTls(RaftTlsFiles(certificate=certificate, key=key, ca=ca), net.clock)
