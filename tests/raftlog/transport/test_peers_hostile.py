"""Attacks on peer connections: garbage, oversized and replayed frames, and wrong secrets."""

import logging
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from raftlog.base.addresses import Address
from raftlog.base.wire import FRAME_BYTES_MAX, HANDSHAKE_FRAME_BYTES_MAX, frame, pack
from raftlog.transport.peers import UNAUTHENTICATED_MAX
from tests.support.raftlog.peer_net import Net, RawPeer, note


class TestHostile:
    """Each attack closes only the attacker's connection."""

    @pytest.fixture
    def honest(self, net: Net) -> Iterator[Callable[[], None]]:
        """Connect n0 to n2, leaving n1 for the attacker. Afterwards, check that they are still connected."""
        two = net.start("n2", {"n1": Address("127.0.0.1", 1), "n0": Address("127.0.0.1", 1)})
        one = net.start("n0", {"n2": Address("127.0.0.1", two.port)})
        net.run_until(lambda: bool(one.connected() and two.connected()))

        def check() -> None:
            one.send("n2", note(99))
            one.flush()
            net.run_until(lambda: net.nodes["n2"].events[-1] == (99, "n0", 1))
            assert net.nodes["n0"].events == [("connected", "n2", 1)]

        yield check
        check()

    @pytest.mark.parametrize(
        "garbage",
        [
            b"GET / HTTP/1.1\r\nHost: n2\r\n\r\n",
            b"\xff" * 4,
            (HANDSHAKE_FRAME_BYTES_MAX + 1).to_bytes(4, "big"),
            frame(b"\xc1\xff\xfe", 100),
            frame(pack({"type": "request_vote", "term": 10**6}), 100),
            frame(pack([b"x"] * 10), 100),
            frame(b"", 100),
            frame(b"\x80\x05\x95\x1a\x00\x00\x00\x00\x00\x00\x00\x8c\x05posix\x94\x8c\x06system\x94\x93\x94.", 100),
        ],
        ids=["http", "length", "oversized", "no msgpack", "a vote", "a list", "empty", "pickle"],
    )
    def test_garbage_before_the_handshake_is_rejected(
        self, net: Net, honest: Callable[[], None], garbage: bytes, caplog: pytest.LogCaptureFixture
    ) -> None:
        sock = net.raw("n2")
        sock.sendall(garbage)
        net.run_until(lambda: bool(caplog.messages))
        assert "unauthenticated" in caplog.text
        assert "Traceback" not in caplog.text
        sock.settimeout(5)
        assert sock.recv(100) == b""

    def test_wrong_secret_is_rejected(
        self, net: Net, honest: Callable[[], None], caplog: pytest.LogCaptureFixture
    ) -> None:
        caplog.set_level(logging.DEBUG)
        peer = RawPeer(net, secret=b"another secret!!")
        peer.write(peer.begin())
        assert peer.read() == pack(["unknown secret"])
        assert peer.is_closed
        assert "no cluster secret in common" in caplog.text
        assert "sixteen" not in caplog.text

    @pytest.mark.parametrize(
        "message",
        [
            ["no", "map"],
            "text",
            None,
            {"type": "unknown"},
            {"type": "timeout_now", "term": 1},  # well-formed, but the node rejects it
        ],
    )
    def test_malformed_message_from_an_authenticated_peer_is_rejected(
        self, net: Net, honest: Callable[[], None], message: Any
    ) -> None:
        peer = RawPeer(net)
        peer.do_handshake()
        peer.send(message)
        assert peer.is_closed
        net.turn_peers()
        assert net.nodes["n2"].events[-2:] == [("connected", "n1", 2), ("lost", "n1", 2)]

    def test_replayed_frame_is_rejected(
        self, net: Net, honest: Callable[[], None], caplog: pytest.LogCaptureFixture
    ) -> None:
        peer = RawPeer(net)
        peer.do_handshake()
        peer.send(note(1))
        peer.sock.sendall(peer.sent[-1])
        assert peer.is_closed
        net.turn_peers()
        assert net.nodes["n2"].events[-3:] == [("connected", "n1", 2), (1, "n1", 2), ("lost", "n1", 2)]
        assert "failed authentication" in caplog.text

    def test_replayed_session_is_rejected(
        self, net: Net, honest: Callable[[], None], caplog: pytest.LogCaptureFixture
    ) -> None:
        peer = RawPeer(net)
        peer.do_handshake()
        peer.send(note(1))
        net.run_until(lambda: net.nodes["n2"].events[-1][0] == 1)
        events = len(net.nodes["n2"].events)
        replayer = net.raw("n2")
        for framed in peer.sent:
            replayer.sendall(framed)
        net.run_until(lambda: "no cluster secret in common" in caplog.text)
        assert len(net.nodes["n2"].events) == events
        assert "n1" in net.peers["n2"].connected()

    def test_oversized_frame_from_an_authenticated_peer_is_rejected(self, net: Net, honest: Callable[[], None]) -> None:
        peer = RawPeer(net)
        peer.do_handshake()
        peer.sock.sendall((FRAME_BYTES_MAX + 1).to_bytes(4, "big"))
        assert peer.is_closed

    def test_unauthenticated_connections_are_limited(
        self, net: Net, honest: Callable[[], None], caplog: pytest.LogCaptureFixture
    ) -> None:
        for _ in range(UNAUTHENTICATED_MAX + 10):
            net.raw("n2")
        net.run_until(lambda: len(caplog.messages) == 10)
        assert len(net.peers["n2"]._unauthenticated) == UNAUTHENTICATED_MAX
        peer = RawPeer(net)
        peer.do_handshake()
