"""The Unix socket server of the Raft process."""

import selectors
import socket
import stat
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec import convert
from msgspec.structs import replace

from raftlog.base.errors import CommandTooLarge, LogOverloaded
from raftlog.base.interface import LogStatus, Proposal, Role
from raftlog.base.wire import LOCAL_FRAME_BYTES_MAX, FrameParser, frame, pack, unpack
from raftlog.ipc import protocol
from raftlog.ipc.protocol import short_address
from raftlog.ipc.server import CLIENT_WAIT_S, LogServer
from raftlog.ipc.service import CLIENT_SILENCE_S, STATUS_PERIOD_S
from raftlog.replica.proposals import Result
from raftlog.replica.read_index import ReadState
from raftlog.replica.ready import AppliedEvents, Ready
from tests.support.raftlog.sample_status import STATUS


@dataclass
class FakeNode:
    incarnation: int = 7
    status: LogStatus = STATUS
    calls: list[Any] = field(default_factory=list)
    rejection: Exception | None = None
    leases: Any = field(default_factory=SimpleNamespace)

    def propose(self, proposal: Proposal) -> None:
        if self.rejection:
            raise self.rejection
        self.calls.append(proposal)

    def cancel(self, *, incarnation: int, seq: int) -> None:
        self.calls.append(("cancel", incarnation, seq))

    def request_read_index(self, read_id: int) -> None:
        if self.rejection:
            raise self.rejection
        self.calls.append(("read", read_id))

    def transfer(self, peer: str | None = None) -> None:
        self.calls.append(("transfer", peer))


class Setup:
    def __init__(self, path: Path) -> None:
        self.now_s = 50.0
        self.node = FakeNode()
        self.selector = selectors.DefaultSelector()
        self.path = path
        self.server = LogServer(path, node=self.node, selector=self.selector, clock=lambda: self.now_s)
        self.sockets: list[socket.socket] = []
        self.parser = FrameParser(LOCAL_FRAME_BYTES_MAX)

    def connect(self) -> socket.socket:
        sock = socket.socket(socket.AF_UNIX)
        self.sockets.append(sock)
        sock.settimeout(5)
        with short_address(self.path) as address:
            sock.connect(address)
        self.turn()
        return sock

    def greeted(self) -> socket.socket:
        sock = self.connect()
        self.send(sock, protocol.HELLO, protocol.VERSION)
        assert self.receive(sock)[0] == protocol.HELLO
        return sock

    def turn(self) -> None:
        """Process all pending socket events. Unix sockets deliver without delay."""
        while events := self.selector.select(0):
            for key, mask in events:
                key.data(mask)

    def send(self, sock: socket.socket, *message: Any) -> None:
        sock.sendall(frame(pack(message), LOCAL_FRAME_BYTES_MAX))
        self.turn()

    def receive(self, sock: socket.socket) -> list[Any]:
        while (content := self.parser.next_frame()) is None:
            data = sock.recv(65536)
            assert data, "closed"
            self.parser.feed(data)
        message: list[Any] = unpack(content)
        return message

    def is_silent(self, sock: socket.socket) -> bool:
        sock.setblocking(False)
        try:
            return sock.recv(1) == b"never"
        except BlockingIOError:
            return True
        finally:
            sock.settimeout(5)

    def close(self) -> None:
        self.server.close()
        for sock in self.sockets:
            sock.close()
        self.selector.close()


def ready(**changed: Any) -> Ready:
    nothing: dict[str, Any] = {"immediate": [], "held": [], "results": [], "read_states": [], "events": []}
    return Ready(**{**nothing, "status": STATUS, "status_changed": False, **changed})


@pytest.fixture(params=["short", "long"])
def setup(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Setup]:
    directory = tmp_path / ("d" * 120 if request.param == "long" else "d")
    directory.mkdir()
    created = Setup(directory / protocol.SOCKET_NAME)
    yield created
    created.close()
    assert not created.path.exists()


def test_socket_is_accessible_only_to_its_owner(setup: Setup) -> None:
    assert stat.S_IMODE(setup.path.stat().st_mode) == 0o600


def test_hello_returns_incarnation_and_status(setup: Setup) -> None:
    sock = setup.connect()
    setup.send(sock, protocol.HELLO, protocol.VERSION)
    kind, version, incarnation, status = setup.receive(sock)
    assert (kind, version, incarnation) == (protocol.HELLO, protocol.VERSION, 7)
    assert convert(status, LogStatus) == STATUS


def test_proposal_reaches_the_node_and_its_reply_returns(setup: Setup) -> None:
    sock = setup.greeted()
    setup.send(sock, protocol.PROPOSE, 5, 3, [b"a", b"b"])
    assert setup.node.calls == [
        Proposal(node="n1", incarnation=7, seq=5, acknowledged=3, commands=[b"a", b"b"]),
    ]
    setup.server.deliver(ready(results=[Result(7, 5, (b"A", b"B"))]))
    assert setup.receive(sock) == [protocol.REPLY, 5, [b"A", b"B"]]


def test_result_from_an_earlier_incarnation_is_dropped(setup: Setup) -> None:
    sock = setup.greeted()
    setup.server.deliver(ready(results=[Result(6, 5, (b"A",)), Result(7, 6, (b"B",))]))
    assert setup.receive(sock) == [protocol.REPLY, 6, [b"B"]]


@pytest.mark.parametrize("rejection", [LogOverloaded("full"), CommandTooLarge("large")])
def test_rejected_proposal_reports_the_error_name(setup: Setup, rejection: Exception) -> None:
    sock = setup.greeted()
    setup.node.rejection = rejection
    setup.send(sock, protocol.PROPOSE, 5, 3, [b"a"])
    setup.server.deliver(ready())
    assert setup.receive(sock) == [protocol.REJECTED, 5, type(rejection).__name__, str(rejection)]


def test_read_index_request_is_completed_or_rejected(setup: Setup) -> None:
    sock = setup.greeted()
    setup.send(sock, protocol.READ_INDEX, 1)
    assert setup.node.calls == [("read", 1)]
    setup.server.deliver(ready(read_states=[ReadState(1, 42)]))
    assert setup.receive(sock) == [protocol.READ_INDEX, 1, 42]
    setup.node.rejection = LogOverloaded("full")
    setup.send(sock, protocol.READ_INDEX, 2)
    setup.server.deliver(ready())
    assert setup.receive(sock) == [protocol.READ_INDEX_REJECTED, 2, "full"]


def test_cancel_reaches_the_node(setup: Setup) -> None:
    setup.send(setup.greeted(), protocol.CANCEL, 5)
    assert setup.node.calls == [("cancel", 7, 5)]


def test_transfer_reaches_the_node_with_or_without_a_target(setup: Setup) -> None:
    client = setup.greeted()
    setup.send(client, protocol.TRANSFER, "n2")
    setup.send(client, protocol.TRANSFER, "")
    assert setup.node.calls == [("transfer", "n2"), ("transfer", None)]


def test_only_subscribed_topics_are_sent(setup: Setup) -> None:
    sock = setup.greeted()
    setup.send(sock, protocol.SUBSCRIBE, "n1")
    events = [AppliedEvents(8, "n2", [b"x"]), AppliedEvents(8, "n1", [b"y", b"z"]), AppliedEvents(9, "*", [b"w"])]
    setup.server.deliver(ready(events=events))
    assert setup.receive(sock) == [protocol.EVENTS, 8, "n1", [b"y", b"z"]]
    assert setup.is_silent(sock)


class TestStatus:
    def test_status_change_is_sent_immediately(self, setup: Setup) -> None:
        sock = setup.greeted()
        changed = replace(STATUS, role=Role.FOLLOWER, leader=None, quorum=False)
        setup.server.deliver(ready(status=changed, status_changed=True))
        kind, content = setup.receive(sock)
        assert kind == protocol.STATUS
        assert convert(content, LogStatus) == changed

    def test_indexes_are_sampled(self, setup: Setup) -> None:
        sock = setup.greeted()
        moved = replace(STATUS, applied_index=10)
        setup.server.deliver(ready(status=moved))
        assert setup.is_silent(sock)
        setup.now_s += STATUS_PERIOD_S
        setup.server.deliver(ready(status=moved))
        assert convert(setup.receive(sock)[1], LogStatus) == moved

    def test_unchanged_status_is_sent_once_per_period(self, setup: Setup) -> None:
        sock = setup.greeted()
        setup.server.deliver(ready())
        assert setup.is_silent(sock)
        setup.now_s += STATUS_PERIOD_S
        setup.server.deliver(ready())
        assert not setup.is_silent(sock)


class TestSilentClient:
    def test_leader_with_a_hung_client_transfers_leadership(self, setup: Setup) -> None:
        """The leader's node process expires sessions, so none would expire while it hangs."""
        setup.greeted()
        setup.now_s += CLIENT_SILENCE_S - 0.01
        setup.server.deliver(ready())
        assert setup.node.calls == []
        setup.now_s += 0.01
        setup.server.deliver(ready())
        setup.server.deliver(ready())
        assert setup.node.calls == [("transfer", None)]

    def test_transfer_is_retried_until_it_succeeds(self, setup: Setup) -> None:
        setup.greeted()
        for _ in range(2):
            setup.now_s += CLIENT_SILENCE_S
            setup.server.deliver(ready())
        assert setup.node.calls == [("transfer", None)] * 2

    def test_any_request_resets_the_silence_timer(self, setup: Setup) -> None:
        client = setup.greeted()
        setup.now_s += CLIENT_SILENCE_S
        setup.send(client, protocol.CANCEL, 1)
        setup.server.deliver(ready())
        assert setup.node.calls == [("cancel", 7, 1)]

    def test_silence_timer_restarts_on_election(self, setup: Setup) -> None:
        """Without a quorum, readers block on one shared request, so the client looks silent (simulator seed 642)."""
        client = setup.greeted()
        setup.server.deliver(ready(status=replace(STATUS, role=Role.FOLLOWER)))
        setup.send(client, protocol.READ_INDEX, 1)
        setup.now_s += 10 * CLIENT_SILENCE_S
        setup.server.deliver(ready())
        setup.now_s += CLIENT_SILENCE_S - 0.01
        setup.server.deliver(ready())
        assert setup.node.calls == [("read", 1)]
        setup.now_s += 0.01
        setup.server.deliver(ready())
        assert setup.node.calls == [("read", 1), ("transfer", None)]

    def test_follower_with_a_hung_client_does_nothing(self, setup: Setup) -> None:
        setup.greeted()
        setup.now_s += 10 * CLIENT_SILENCE_S
        setup.server.deliver(ready(status=replace(STATUS, role=Role.FOLLOWER)))
        assert setup.node.calls == []


class TestShutdown:
    def test_server_finishes_when_the_client_disconnects(self, setup: Setup) -> None:
        sock = setup.greeted()
        assert setup.server.finished is None
        sock.close()
        setup.turn()
        assert "disconnected" in str(setup.server.finished)
        setup.server.deliver(ready(results=[Result(7, 5, (b"A",))]))

    def test_server_finishes_if_no_client_connects(self, setup: Setup) -> None:
        setup.now_s = setup.server.next_turn_s() - 0.001
        setup.server.turn()
        assert setup.server.finished is None
        setup.now_s = setup.server.next_turn_s()
        setup.server.turn()
        assert f"{CLIENT_WAIT_S:g} s" in str(setup.server.finished)

    def test_connected_client_has_no_idle_timeout(self, setup: Setup) -> None:
        setup.connect()
        assert setup.server.next_turn_s() == float("inf")
        setup.now_s += 10 * CLIENT_WAIT_S
        setup.server.turn()
        assert setup.server.finished is None

    def test_second_client_is_rejected_without_affecting_the_first(
        self, setup: Setup, caplog: pytest.LogCaptureFixture
    ) -> None:
        first = setup.greeted()
        second = setup.connect()
        assert second.recv(1) == b""
        assert "second client" in caplog.text
        setup.server.deliver(ready(results=[Result(7, 5, (b"A",))]))
        assert setup.receive(first) == [protocol.REPLY, 5, [b"A"]]

    @pytest.mark.parametrize(
        "message",
        [
            (protocol.HELLO, protocol.VERSION),
            ("unknown",),
            (protocol.PROPOSE, 5, 3),
            (protocol.PROPOSE, 5, 3, "commands"),
            (protocol.PROPOSE, 5, 3, ["text"]),
            (protocol.READ_INDEX, None),
            (),
            (5,),
        ],
    )
    def test_invalid_request_finishes_the_server(self, setup: Setup, message: tuple[Any, ...]) -> None:
        sock = setup.greeted()
        setup.send(sock, *message)
        assert setup.server.finished is not None
        assert setup.node.calls == []

    @pytest.mark.parametrize("message", [(protocol.HELLO, protocol.VERSION + 1), (protocol.READ_INDEX, 1)])
    def test_invalid_hello_finishes_the_server(self, setup: Setup, message: tuple[Any, ...]) -> None:
        setup.send(setup.connect(), *message)
        assert setup.server.finished is not None

    def test_client_that_does_not_read_finishes_the_server(self, setup: Setup, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("raftlog.ipc.server.OUTGOING_BYTES_MAX", 1_000_000)
        setup.greeted()
        for seq in range(100):
            setup.server.deliver(ready(results=[Result(7, seq, (bytes(100_000),))]))
        assert "1000000 bytes" in str(setup.server.finished)


def test_stale_socket_file_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / protocol.SOCKET_NAME
    path.write_text("left behind")
    setup = Setup(path)
    setup.greeted()
    setup.close()


def test_missing_directory_raises(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        Setup(tmp_path / "missing" / protocol.SOCKET_NAME)


def test_nothing_is_sent_before_the_hello(setup: Setup) -> None:
    sock = setup.connect()
    setup.server.deliver(ready(results=[Result(7, 5, (b"A",))], status_changed=True))
    assert setup.is_silent(sock)
