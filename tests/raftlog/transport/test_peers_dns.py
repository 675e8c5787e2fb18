"""Peers that are known by name. The live chaos fault `readdress` covers the system's real resolver."""

import socket
import threading
from pathlib import Path
from typing import Any

import pytest

from raftlog.base.addresses import Address
from raftlog.transport.tls import RaftTls, RaftTlsFiles
from tests.support.certificates import Authority
from tests.support.raftlog.peer_net import Net

NAME = "n2.horae.test"
NOWHERE = {"n1": Address("127.0.0.1", 1)}


@pytest.fixture
def records(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The addresses of NAME. Like round-robin DNS, each lookup rotates them."""
    addresses: list[str] = []

    def look_up(host: str, port: int, **_: Any) -> list[Any]:
        if not addresses:
            raise socket.gaierror("unknown name")
        addresses.insert(0, addresses.pop())
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (address, port)) for address in addresses]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    return addresses


def test_name_is_resolved_again_until_it_leads_to_the_peer(net: Net, records: list[str]) -> None:
    one = net.start("n1", {"n2": Address(NAME, net.start("n2", NOWHERE).port)})
    net.run_until(lambda: "cannot resolve" in (one.errors()["n2"] or ""), move_clock=True)
    records[:] = ["127.0.0.2"]
    net.run_until(lambda: "refused" in (one.errors()["n2"] or ""), move_clock=True)
    records[:] = ["127.0.0.1"]
    net.run_until(lambda: one.errors() == {"n2": None}, move_clock=True)


@pytest.mark.parametrize("position", range(3))
def test_every_address_of_a_name_is_tried(net: Net, records: list[str], position: int) -> None:
    records[:] = ["127.0.0.2", "127.0.0.3"]
    records.insert(position, "127.0.0.1")
    one = net.start("n1", {"n2": Address(NAME, net.start("n2", NOWHERE).port)})
    net.run_until(lambda: bool(one.connected()) or one._links["n2"].attempts > 6, move_clock=True)
    assert one.connected()


def test_hanging_name_server_does_not_delay_other_peers(net: Net, monkeypatch: pytest.MonkeyPatch) -> None:
    answer = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: answer.wait(60) and [])
    try:
        one = net.start("n1", {"n2": Address(NAME, 1), "n3": Address("127.0.0.1", net.start("n3", NOWHERE).port)})
        net.run_until(lambda: one.connected() == ["n3"])
        assert one._links["n2"].resolving
    finally:
        answer.set()


@pytest.mark.parametrize("certified", [NAME, "127.0.0.1"])
def test_tls_verifies_the_name_and_not_its_address(
    net: Net, records: list[str], tmp_path: Path, certified: str
) -> None:
    records[:] = ["127.0.0.1"]
    authority = Authority(tmp_path)
    certificate, key = authority.issue("node", certified)
    tls = RaftTls(RaftTlsFiles(certificate=certificate, key=key, ca=authority.file), net.clock)
    one = net.start("n1", {"n2": Address(NAME, net.start("n2", NOWHERE, tls=tls).port)}, tls=tls)
    net.run_until(lambda: bool(one.connected()) or "Hostname mismatch" in (one.errors()["n2"] or ""))
    assert bool(one.connected()) == (certified == NAME)


@pytest.mark.parametrize("dialer", ["n1", "n2"])
@pytest.mark.parametrize("hangs", [False, True])
def test_either_side_reconnects_while_dns_is_down(
    net: Net, records: list[str], monkeypatch: pytest.MonkeyPatch, dialer: str, hangs: bool
) -> None:
    monkeypatch.setattr("raftlog.transport.peers.REFRESH_CONNECTED_S", 1)
    monkeypatch.setattr("raftlog.base.addresses.LOOKUP_TIMEOUT_S", 1)
    records[:] = ["127.0.0.1"]
    other, answer = "n2" if dialer == "n1" else "n1", threading.Event()
    peer = net.start(other, {})
    one = net.start(dialer, {other: (name := Address(NAME, peer.port))})
    peer.reach({dialer: str(net.address(dialer))} if other == "n1" else {})
    net.run_until(lambda: bool(one.connected() and one._resolver.lookup(name).targets))
    peer.reach({dialer: "127.0.0.1:1"})
    records.clear()
    with monkeypatch.context() as patch:
        if hangs:
            patch.setattr(socket, "getaddrinfo", lambda *_, **__: answer.wait(60) and [])
        net.run_until(lambda: NAME in one.dns_error, move_clock=True)
        one._close_all("the network dropped")
        net.run_until(lambda: bool(one.connected()), move_clock=True)
    answer.set()
    records[:] = ["127.0.0.1"]
    net.run_until(lambda: not one.dns_error, move_clock=True)
