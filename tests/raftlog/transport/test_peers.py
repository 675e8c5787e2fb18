"""Peer connections over loopback sockets, with a fake clock."""

import errno
import itertools
import os
import select
import selectors
import socket
from typing import Any

import pytest

from raftlog.base.addresses import Address
from raftlog.base.messages import Message, Propose, ProposeResult, encode_message
from raftlog.base.wire import FRAME_BYTES_MAX, frame, unpack
from raftlog.transport import connection as connection_module
from raftlog.transport.link import BACKOFF_MAX_S, PING_PERIOD_S
from raftlog.transport.listener import ACCEPT_PAUSE_S
from tests.support.raftlog.peer_net import TIMEOUT_S, TURNS_MAX, Net, RawPeer, is_connection, note


def test_messages_pass_both_ways_in_order(net: Net) -> None:
    one, two = net.pair()
    net.run_until(lambda: one.connected() == ["n2"] and two.connected() == ["n1"])
    for number in range(100):
        one.send("n2", note(number))
        two.send("n1", note(1000 + number))
    one.flush()
    two.flush()
    net.run_until(lambda: len(net.nodes["n1"].events) == len(net.nodes["n2"].events) == 101)
    assert net.nodes["n2"].events == [("connected", "n1", 1), *[(number, "n1", 1) for number in range(100)]]
    assert net.nodes["n1"].events == [("connected", "n2", 1), *[(1000 + number, "n2", 1) for number in range(100)]]


def test_large_messages_are_delivered(net: Net) -> None:
    one, two = net.pair()
    net.run_until(lambda: bool(one.connected() and two.connected()))
    big = Propose(bytes(3 * 1024 * 1024))
    received: list[Message] = []
    net.nodes["n2"].receive = lambda peer, message, *, connection: received.append(message)  # type: ignore[method-assign]
    for _ in range(4):
        one.send("n2", big)
    one.flush()
    net.run_until(lambda: len(received) == 4)
    assert received == [big] * 4


def test_oversized_message_is_dropped_without_affecting_others(net: Net) -> None:
    one, two = net.pair()
    net.run_until(lambda: bool(one.connected() and two.connected()))
    one.send("n2", note(1))
    one.send("n2", Propose(bytes(FRAME_BYTES_MAX)))
    one.send("n2", note(2))
    one.flush()
    net.run_until(lambda: len(net.nodes["n2"].events) == 3)
    assert net.nodes["n2"].events[1:] == [(1, "n1", 1), (2, "n1", 1)]


def test_messages_without_a_connection_are_dropped(net: Net) -> None:
    one, two = net.pair()
    one.send("n2", note(1))
    one.send("nobody", note(2))
    one.flush()
    net.run_until(lambda: bool(one.connected() and two.connected()))
    net.settle()
    assert net.nodes["n2"].events == [("connected", "n1", 1)]


class TestOneConnectionPerPeer:
    """After a reconnect, the old connection delivers nothing ("stale connection" in DESIGN.md)."""

    def test_buffered_messages_of_a_replaced_connection_are_dropped(self, net: Net) -> None:
        net.start("n2", {"n1": Address("127.0.0.1", 1)})
        old = RawPeer(net)
        old.do_handshake()
        old.send(note(1))
        net.run_until(lambda: len(net.nodes["n2"].events) == 2)

        new = RawPeer(net)
        new.write(new.begin())
        versions = new.versions_frame()
        old.send(note(2))
        new.write(versions)
        self.take_newest_first(net, {old.sock.getsockname(): 1, new.sock.getsockname(): 0})
        new.send(note(3))
        net.run_until(lambda: net.nodes["n2"].events[-1][0] == 3)
        assert net.nodes["n2"].events == [
            ("connected", "n1", 1),
            (1, "n1", 1),
            ("lost", "n1", 1),
            ("connected", "n1", 2),
            (3, "n1", 2),
        ]
        assert old.is_closed

    def take_newest_first(self, net: Net, order: dict[Any, int]) -> None:
        """Handle both readable sockets in one selector batch, the new connection first."""
        connections = [key for key in net.selector.get_map().values() if is_connection(key.fileobj)]
        keys = {key.fileobj.getpeername(): key for key in connections}  # type: ignore[union-attr]
        assert set(keys) == set(order)
        for key in keys.values():
            assert select.select([key.fileobj], [], [], 5)[0]
        for name in sorted(order, key=lambda name: order[name]):
            keys[name].data(selectors.EVENT_READ)

    def test_last_frame_is_delivered_before_the_disconnect(self, net: Net) -> None:
        net.start("n2", {"n1": Address("127.0.0.1", 1)})
        peer = RawPeer(net)
        peer.do_handshake()
        peer.send(note(1))
        peer.sock.close()
        net.run_until(lambda: len(net.nodes["n2"].events) == 3)
        assert net.nodes["n2"].events == [("connected", "n1", 1), (1, "n1", 1), ("lost", "n1", 1)]

    def test_restarted_dialer_replaces_its_old_connection(self, net: Net) -> None:
        one, two = net.pair()
        net.run_until(lambda: bool(one.connected() and two.connected()))
        address = net.address("n2")
        stale = net.peers.pop("n1")  # frozen with its socket open, like a partitioned or paused node
        again = net.start("n1", {"n2": address})
        net.run_until(lambda: bool(again.connected()))
        net.peers["stale"] = stale
        net.run_until(lambda: len(net.nodes["n2"].events) == 3)
        assert net.nodes["n2"].events == [("connected", "n1", 1), ("lost", "n1", 1), ("connected", "n1", 2)]


class TestReconnect:
    def test_restarted_peer_is_reconnected(self, net: Net) -> None:
        one, two = net.pair()
        net.run_until(lambda: bool(one.connected() and two.connected()))
        address = net.address("n2")
        net.peers.pop("n2").close()
        net.run_until(lambda: net.nodes["n1"].events[-1][0] == "lost")
        net.start("n2", {"n1": Address("127.0.0.1", 1)}, port=address.port)
        net.run_until(lambda: bool(one.connected()), move_clock=True)
        assert net.nodes["n1"].events == [("connected", "n2", 1), ("lost", "n2", 1), ("connected", "n2", 2)]

    def test_dial_backoff_is_capped_and_logged_once(self, net: Net, caplog: pytest.LogCaptureFixture) -> None:
        with socket.create_server(("127.0.0.1", 0)) as reserved:
            port = reserved.getsockname()[1]
        one = net.start("n1", {"n2": Address("127.0.0.1", port)})
        link = one._links["n2"]
        pauses = []
        for attempt in range(10):
            net.run_until(lambda attempt=attempt: link.attempts == attempt + 1, move_clock=True)  # type: ignore[misc]
            pauses.append(link.dial_at_s - net.clock())
        assert pauses[0] < 0.05
        for earlier, later in itertools.pairwise(pauses):
            assert later == pytest.approx(min(2 * earlier, 0.75 * BACKOFF_MAX_S))
        assert len(caplog.messages) == 1
        assert "Connection refused" in caplog.messages[0]

    def test_host_name_is_resolved_when_dialling(self, net: Net) -> None:
        """Compare dkron issue 1001."""
        two = net.start("n2", {"n1": Address("127.0.0.1", 1)})
        one = net.start("n1", {"n2": Address("localhost", two.port)})
        net.run_until(lambda: bool(one.connected()))

    def test_unresolvable_name_is_retried(self, net: Net, caplog: pytest.LogCaptureFixture) -> None:
        one = net.start("n1", {"n2": Address("a" * 64 + ".invalid", 1)})
        net.run_until(lambda: one._links["n2"].attempts == 3, move_clock=True)
        assert len(caplog.messages) == 1
        assert ".invalid" in caplog.messages[0]

    def test_dial_is_retried_when_out_of_file_descriptors(self, net: Net, monkeypatch: pytest.MonkeyPatch) -> None:
        one, _ = net.pair()

        def no_socket(family: int) -> socket.socket:
            raise OSError(24, "Too many open files")

        with monkeypatch.context() as patched:
            patched.setattr("raftlog.transport.peers.stream_socket", no_socket)
            net.run_until(lambda: one._links["n2"].attempts == 2, move_clock=True)
        net.run_until(lambda: bool(one.connected()), move_clock=True)


class TestTimeouts:
    @pytest.mark.slow
    def test_keepalives_keep_idle_peers_connected(self, net: Net) -> None:
        one, two = net.pair()
        net.run_until(lambda: bool(one.connected() and two.connected()))
        until_s = net.clock() + 10 * TIMEOUT_S
        net.run_until(lambda: net.clock() > until_s, move_clock=True)
        assert net.nodes["n1"].events == [("connected", "n2", 1)]
        assert net.nodes["n2"].events == [("connected", "n1", 1)]

    def test_silent_peer_times_out(self, net: Net) -> None:
        one, two = net.pair()
        net.run_until(lambda: bool(one.connected() and two.connected()))
        net.peers.pop("n2")
        net.settle()
        heard_s = net.clock()
        while net.nodes["n1"].events[-1][0] != "lost":
            net.turn()
            net.clock.now_s += PING_PERIOD_S / 4
            assert net.clock() <= heard_s + TIMEOUT_S + PING_PERIOD_S
        assert net.clock() >= heard_s + TIMEOUT_S
        two.close()

    def test_data_received_during_a_pause_prevents_a_timeout(self, net: Net) -> None:
        net.start("n2", {"n1": Address("127.0.0.1", 1)})
        peer = RawPeer(net)
        peer.do_handshake()
        peer.send(note(1))
        net.clock.now_s += 3 * TIMEOUT_S
        net.run_until(lambda: len(net.nodes["n2"].events) > 1)
        assert net.nodes["n2"].events == [("connected", "n1", 1), (1, "n1", 1)]

    def test_silent_unauthenticated_peer_times_out(self, net: Net) -> None:
        two = net.start("n2", {"n1": Address("127.0.0.1", 1)})
        net.raw("n2")
        net.run_until(lambda: len(two._unauthenticated) == 1)
        net.run_until(lambda: not two._unauthenticated, move_clock=True)

    def test_trickling_unauthenticated_peer_times_out(self, net: Net) -> None:
        two = net.start("n2", {"n1": Address("127.0.0.1", 1)})
        sock = net.raw("n2")
        net.run_until(lambda: len(two._unauthenticated) == 1)
        for _ in range(5):
            sock.sendall(b"\0")
            net.settle()
            net.clock.now_s += TIMEOUT_S / 5
        net.settle()
        assert not two._unauthenticated

    def test_dial_to_a_silent_peer_times_out(self, net: Net) -> None:
        deaf = socket.create_server(("127.0.0.1", 0))
        net.sockets.append(deaf)
        one = net.start("n1", {"n2": Address("127.0.0.1", deaf.getsockname()[1])})
        net.run_until(lambda: one._links["n2"].attempts == 2, move_clock=True)
        assert net.nodes["n1"].events == []

    def test_dial_to_a_trickling_peer_times_out(self, net: Net) -> None:
        dribbling = socket.create_server(("127.0.0.1", 0))
        net.sockets.append(dribbling)
        one = net.start("n1", {"n2": Address("127.0.0.1", dribbling.getsockname()[1])})
        net.run_until(lambda: one._links["n2"].connection is not None)
        accepted, _ = dribbling.accept()
        net.sockets.append(accepted)
        for _ in range(5):
            accepted.sendall(b"\0")
            net.settle()
            net.clock.now_s += TIMEOUT_S / 5
        net.settle()
        assert one._links["n2"].attempts == 1

    def test_slowly_arriving_frame_keeps_the_connection_alive(self, net: Net) -> None:
        net.start("n2", {"n1": Address("127.0.0.1", 1)})
        peer = RawPeer(net)
        sealed = peer.do_handshake().signer.sign(encode_message(note(1)))
        link = net.peers["n2"]._links["n1"]
        for byte in frame(sealed, FRAME_BYTES_MAX):
            net.clock.now_s += 0.6 * TIMEOUT_S
            peer.sock.sendall(bytes([byte]))
            net.run_until(lambda: link.next_turn_s(0.0) == net.clock())
        assert net.nodes["n2"].events == [("connected", "n1", 1), (1, "n1", 1)]


class TestOverflow:
    def test_send_buffer_overflow_is_reported_in_the_next_turn(self, net: Net, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(connection_module, "OUTGOING_BYTES_MAX", 100_000)
        two = net.start("n2", {"n1": Address("127.0.0.1", 1)})
        RawPeer(net).do_handshake()
        message = Propose(bytes(30_000))
        for _ in range(TURNS_MAX):
            two.send("n1", message)
            two.flush()
            if not two.connected():
                break
        assert not two.connected()
        assert net.nodes["n2"].events == [("connected", "n1", 1)]
        two.turn()
        assert net.nodes["n2"].events == [("connected", "n1", 1), ("lost", "n1", 1)]

    def test_slow_reader_receives_everything_in_order(self, net: Net) -> None:
        two = net.start("n2", {"n1": Address("127.0.0.1", 1)})
        peer = RawPeer(net)
        session = peer.do_handshake()
        for number in range(300):
            two.send("n1", ProposeResult(incarnation=1, seq=number, replies=[bytes(20_000)]))
        two.flush()
        assert two._links["n1"].live is not None
        assert two._links["n1"].live._socket.outgoing_bytes > 0
        seen = [unpack(session.verifier.verify(peer.read()))["seq"] for _ in range(300)]
        assert seen == list(range(300))
        assert two._links["n1"].live._socket.outgoing_bytes == 0


def test_wrong_node_at_a_peers_address_is_rejected(net: Net, caplog: pytest.LogCaptureFixture) -> None:
    three = net.start("n3", {"n1": Address("127.0.0.1", 1)})
    one = net.start("n1", {"n2": Address("127.0.0.1", three.port)})
    net.run_until(lambda: one._links["n2"].attempts >= 2, move_clock=True)
    assert net.nodes["n1"].events == []
    assert net.nodes["n3"].events == []
    assert "expected node 'n2'" in caplog.text


def test_nodes_with_different_secrets_never_connect(net: Net, caplog: pytest.LogCaptureFixture) -> None:
    one, _ = net.pair(secret=b"another secret!!")
    net.run_until(lambda: one._links["n2"].attempts >= 3, move_clock=True)
    assert net.nodes["n1"].events == []
    assert net.nodes["n2"].events == []


@pytest.mark.parametrize(("rotated", "other"), [("n1", "n2"), ("n2", "n1")])
def test_removing_a_secret_disconnects_a_peer_until_it_has_the_new_one(net: Net, rotated: str, other: str) -> None:
    one, two = net.pair()
    net.run_until(lambda: one.connected() == ["n2"] and two.connected() == ["n1"])
    [old], new = net.secrets[rotated], b"the new cluster secret"
    net.secrets[rotated] = [new, old]
    net.turn()
    assert net.peers[rotated].connected() == [other]
    net.secrets[rotated] = [new]
    net.run_until(lambda: one._links["n2"].attempts >= 3, move_clock=True)
    assert (one.connected(), two.connected()) == ([], [])
    net.secrets[other] = [new, old]
    net.run_until(lambda: one.connected() == ["n2"] and two.connected() == ["n1"], move_clock=True)
    net.secrets[other] = [new]
    net.turn()
    assert net.peers[other].connected() == [rotated]


def test_accept_failure_pauses_the_listener(net: Net, monkeypatch: pytest.MonkeyPatch) -> None:
    one, two = net.pair()

    class Exhausted:
        def __init__(self, sock: socket.socket) -> None:
            self.sock = sock
            self.calls = 0

        def accept(self) -> Any:
            self.calls += 1
            raise OSError(24, "Too many open files")

    listener = two._listeners[0]
    exhausted = Exhausted(listener._sock)
    with monkeypatch.context() as patched:
        patched.setattr(listener, "_sock", exhausted)
        patched.setattr(net.selector, "unregister", lambda sock: None)
        listener._on_ready(selectors.EVENT_READ)
    net.selector.unregister(listener._sock)
    assert listener.next_turn_s() == net.clock() + ACCEPT_PAUSE_S
    assert exhausted.calls == 1
    net.run_until(lambda: bool(one.connected() and two.connected()), move_clock=True)
    assert listener.next_turn_s() == float("inf")


@pytest.mark.slow
@pytest.mark.parametrize("isolated", ["n1", "n2"], ids=["dialer", "acceptor"])
def test_isolated_node_stays_disconnected_until_it_resumes(net: Net, isolated: str) -> None:
    net.pair()
    net.run_until(lambda: bool(net.peers["n1"].connected() and net.peers["n2"].connected()))
    net.peers[isolated].set_isolated(True)
    net.run_until(lambda: all(node.events[-1][0] == "lost" for node in net.nodes.values()))
    for _ in range(20):
        net.clock.now_s += 1.0
        net.settle()
        net.peers[isolated].set_isolated(True)
        assert not (net.peers["n1"].connected() or net.peers["n2"].connected())
        assert net.peers[isolated].next_turn_s() > net.clock.now_s, "it must not spin"
    net.peers[isolated].set_isolated(False)
    net.run_until(lambda: bool(net.peers["n1"].connected() and net.peers["n2"].connected()), move_clock=True)


def test_address_in_use_raises_immediately(net: Net) -> None:
    two = net.start("n2", {})
    with pytest.raises(OSError, match="in use"):
        net.start("n3", {}, port=two.port)
    del net.peers["n2"]
    two.close()


@pytest.mark.parametrize(("node", "peer"), [("n1", "n2"), ("n2", "n1")], ids=["dialer", "acceptor"])
def test_reset_aborts_the_connection_and_the_peers_connect_again(net, node, peer):
    net.pair()
    net.run_until(lambda: bool(net.peers["n1"].connected() and net.peers["n2"].connected()))
    net.peers[node].reset("a test")
    net.run_until(lambda: not net.peers[peer].connected())
    assert os.strerror(errno.ECONNRESET) in net.peers[peer].errors()[node]
    net.run_until(lambda: bool(net.peers["n1"].connected() and net.peers["n2"].connected()), move_clock=True)
