"""`Peers` instances on loopback sockets, with one selector and a fake clock."""

import selectors
import socket
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import pytest

from raftlog.base.addresses import Address
from raftlog.base.errors import MessageRejected
from raftlog.base.messages import Message, ReadIndexRequest, encode_message
from raftlog.base.wire import FRAME_BYTES_MAX, FrameParser, frame, pack, unpack
from raftlog.transport.auth import NONCE_BYTES, Credentials, DialerHandshake, Session
from raftlog.transport.peers import Peers
from raftlog.transport.tls import RaftTls

SECRET = b"sixteen byte key"
TIMEOUT_S = 4.0
VERSIONS = (1, 1, 1)
TURNS_MAX = 2000


def note(number: int) -> Message:
    """Return an arbitrary numbered message."""
    return ReadIndexRequest(number)


class Clock:
    now_s = 1000.0

    def __call__(self) -> float:
        return self.now_s


@dataclass
class Recorder:
    """A fake Raft node that records its inputs."""

    events: list[tuple[Any, ...]] = field(default_factory=list)
    connections: int = 0

    def peer_connected(self, peer: str) -> int:
        self.connections += 1
        self.events.append(("connected", peer, self.connections))
        return self.connections

    def peer_disconnected(self, peer: str, *, connection: int) -> None:
        self.events.append(("lost", peer, connection))

    def receive(self, peer: str, message: Message, *, connection: int) -> None:
        if not isinstance(message, ReadIndexRequest):
            raise MessageRejected("not a note")
        self.events.append((message.round, peer, connection))


class ObservedPeers(Peers):
    @property
    def port(self) -> int:
        """The port that the system chose for the listener."""
        port: int = self._listeners[0]._sock.getsockname()[1]
        return port

    def connected(self) -> list[str]:
        return [peer for peer, error in self.errors().items() if error is None]


class Net:
    """The links of several nodes, sharing one selector and one clock."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.selector = selectors.DefaultSelector()
        self.peers: dict[str, ObservedPeers] = {}
        self.nodes: dict[str, Recorder] = {}
        self.secrets: dict[str, list[bytes]] = {}
        self.sockets: list[socket.socket] = []
        self._nonces = 0

    def nonce(self, size: int) -> bytes:
        self._nonces += 1
        return self._nonces.to_bytes(size, "big")

    def start(
        self,
        node: str,
        others: dict[str, Address],
        *,
        port: int = 0,
        secret: bytes = SECRET,
        tls: RaftTls | None = None,
    ) -> ObservedPeers:
        self.nodes[node] = Recorder()
        self.secrets[node] = [secret]
        self.peers[node] = ObservedPeers(
            credentials=Credentials(node=node, cluster_id="c1", secrets=lambda: self.secrets[node]),
            listen=Address("127.0.0.1", port),
            addresses=others,
            node=self.nodes[node],
            selector=self.selector,
            clock=self.clock,
            random=lambda: 0.5,
            timeout_s=TIMEOUT_S,
            tls=tls,
            versions=lambda: VERSIONS,
        )
        return self.peers[node]

    def pair(self, **changed: Any) -> tuple[ObservedPeers, ObservedPeers]:
        """Start the acceptor n2 and the dialer n1. Return (n1, n2)."""
        accepting = self.start("n2", {"n1": Address("127.0.0.1", 1)})
        return self.start("n1", {"n2": Address("127.0.0.1", accepting.port)}, **changed), accepting

    def address(self, node: str) -> Address:
        return Address("127.0.0.1", self.peers[node].port)

    def turn(self, wait_s: float = 0.0) -> bool:
        """Handle socket events and then timers, as the driver does. Return True if there were events."""
        events = self.selector.select(wait_s)
        for key, mask in events:
            key.data(mask)
        self.turn_peers()
        return bool(events)

    def turn_peers(self) -> None:
        for peers in self.peers.values():
            peers.turn()

    def run_until(self, condition: Callable[[], bool], *, move_clock: bool = False) -> None:
        """Turn until the condition holds. With `move_clock`, jump to the next deadline whenever the net is idle."""
        quiet_s = 0.02 if move_clock else 0.005
        for _ in range(TURNS_MAX):
            if condition():
                return
            received = self.turn(quiet_s) or self.turn(
                quiet_s
            )  # the second turn sees the result of the first one's dials
            if move_clock and not received and not condition():
                self.clock.now_s = max(self.clock.now_s, min(peers.next_turn_s() for peers in self.peers.values()))
                self.turn_peers()
        pytest.fail(f"timed out: { {node: recorder.events for node, recorder in self.nodes.items()} }")

    def settle(self) -> None:
        """Turn until there are no more events, without advancing the clock."""
        while self.turn(wait_s=0.02):
            pass

    def raw(self, node: str) -> socket.socket:
        """Open a raw socket to a node."""
        sock = socket.create_connection(("127.0.0.1", self.peers[node].port), timeout=5)
        self.sockets.append(sock)
        return sock

    def close(self) -> None:
        for peers in self.peers.values():
            peers.close()
        for sock in self.sockets:
            sock.close()
        self.selector.close()


def is_connection(sock: Any) -> bool:
    try:
        return bool(sock.getpeername())
    except OSError:
        return False


class RawPeer:
    """A low-level client that connects to n2 as n1, so that tests can violate the protocol."""

    def __init__(self, net: Net, *, secret: bytes = SECRET) -> None:
        self.net = net
        self.sock = net.raw("n2")
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.parser = FrameParser(FRAME_BYTES_MAX)
        credentials = Credentials(node="n1", cluster_id="c1", secrets=lambda: [secret])
        self.handshake = DialerHandshake(credentials, "n2", net.nonce(NONCE_BYTES))
        self.sent: list[bytes] = []

    def write(self, content: bytes) -> None:
        framed = frame(content, FRAME_BYTES_MAX)
        self.sent.append(framed)
        self.sock.sendall(framed)

    def read(self) -> bytes:
        """Return the next frame, turning the net while waiting, or b"" if the connection is closed."""
        self.sock.settimeout(0.005)
        for _ in range(TURNS_MAX):
            if (content := self.parser.next_frame()) is not None:
                return content
            self.net.turn()
            try:
                data = self.sock.recv(65536)
            except TimeoutError:
                continue
            except ConnectionResetError:
                return b""
            if not data:
                return b""
            self.parser.feed(data)
        pytest.fail("no frame arrived")

    def begin(self) -> bytes:
        """Send the hello and return the proof to send next."""
        self.write(self.handshake.start())
        proof = self.handshake.receive(unpack(self.read()))
        assert proof is not None
        return proof

    def do_handshake(self) -> Session:
        self.write(self.begin())
        return self.finish()

    def finish(self) -> Session:
        self.write(self.versions_frame())
        self.net.settle()
        assert self.handshake.session is not None
        return self.handshake.session

    def versions_frame(self) -> bytes:
        """Read the welcome and the peer's versions, and return the frame that establishes the connection."""
        self.handshake.receive(unpack(self.read()))
        session = self.handshake.session
        assert session is not None
        assert unpack(session.verifier.verify(self.read())) == list(VERSIONS)
        return session.signer.sign(pack(VERSIONS))

    def send(self, message: Any) -> None:
        assert self.handshake.session is not None
        self.write(self.handshake.session.signer.sign(encode_message(message)))

    @property
    def is_closed(self) -> bool:
        return self.read() == b""
