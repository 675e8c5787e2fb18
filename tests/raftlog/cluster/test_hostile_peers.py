"""Attacks on running Raft processes. They must keep working and log neither tracebacks nor secrets."""

import asyncio
import random
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from raftlog.base.wire import FRAME_BYTES_MAX, FrameParser, frame, pack, unpack
from raftlog.transport.auth import NONCE_BYTES, Credentials, DialerHandshake, HandshakeRejected, Session
from tests.support.raftlog import ledger
from tests.support.raftlog.log_cluster import LogCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


class Attacker:
    """A raw connection to a node's Raft port that poses as n1."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.parser = FrameParser(FRAME_BYTES_MAX)
        self.sent: list[bytes] = []

    @classmethod
    async def connect(cls, address: str) -> Attacker:
        host, _, port = address.rpartition(":")
        return cls(*await asyncio.open_connection(host, int(port)))

    def send(self, data: bytes) -> None:
        self.sent.append(data)
        self.writer.write(data)

    async def receive(self) -> Any:
        async with asyncio.timeout(10):
            while (content := self.parser.next_frame()) is None:
                data = await self.reader.read(65536)
                if not data:
                    raise ConnectionResetError("closed")
                self.parser.feed(data)
        return unpack(content)

    async def do_handshake(self, target: str, *, secret: bytes = ledger.SECRET, node: str = "n1") -> Session:
        credentials = Credentials(node=node, secrets=lambda: [secret])
        handshake = DialerHandshake(credentials, target, random.randbytes(NONCE_BYTES))
        self.send(frame(handshake.start(), 4096))
        self.send(frame(handshake.receive(await self.receive()) or b"", 4096))
        handshake.receive(await self.receive())
        assert handshake.session is not None
        self.send(frame(handshake.session.signer.sign(pack([1, 1, 1])), 4096))
        return handshake.session

    async def is_closed(self) -> bool:
        """Wait for the node to close the connection, discarding any data."""
        try:
            async with asyncio.timeout(10):
                while await self.reader.read(65536):
                    continue
        except ConnectionResetError, BrokenPipeError:
            pass
        self.writer.close()
        return True


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LogCluster]:
    """Start n2 and n3. The member n1 stays down so that the attacker can pose as it."""
    cluster = LogCluster(tmp_path, 3)
    await cluster.start()
    await cluster.kill("n1")
    await cluster.until(lambda: all(client.status.leader in cluster.clients for client in cluster.clients.values()))
    yield cluster
    await cluster.close()


async def still_works(cluster: LogCluster, since: dict[str, int]) -> None:
    for node, client in cluster.clients.items():
        assert not client.closed.done()
        await client.propose(b"still works %d" % random.getrandbits(64))
        assert client.status.term == since[node], "the attack caused an election"


async def terms(cluster: LogCluster) -> dict[str, int]:
    await cluster.leader()
    await asyncio.gather(*(client.read_index() for client in cluster.clients.values()))
    return {node: client.status.term for node, client in cluster.clients.items()}


async def test_cluster_survives_garbage_oversized_frames_and_wrong_secrets(cluster: LogCluster) -> None:
    since = await terms(cluster)
    attacks = [
        b"GET / HTTP/1.1\r\n\r\n",
        (2**32 - 1).to_bytes(4, "big") + bytes(1000),
        frame(b"\x80\x04\x95", 100),
        frame(pack({"type": "append_entries", "term": 10**9}), 100),
        *(random.randbytes(random.randrange(1, 3000)) for _ in range(50)),
    ]
    for attack in attacks:
        attacker = await Attacker.connect(cluster.peers["n2"])
        attacker.send(attack)
        attacker.writer.write_eof()
        assert await attacker.is_closed()
    attacker = await Attacker.connect(cluster.peers["n2"])
    with pytest.raises(HandshakeRejected):
        await attacker.do_handshake("n2", secret=b"not the secret of the cluster")
    attacker.writer.close()
    await still_works(cluster, since)


async def test_cluster_survives_replayed_frames_and_sessions(cluster: LogCluster) -> None:
    attacker = await Attacker.connect(cluster.peers["n2"])
    session = await attacker.do_handshake("n2")
    since = await terms(cluster)
    vote = {"type": "response_vote", "term": 0}
    attacker.send(frame(session.signer.sign(pack(vote)), FRAME_BYTES_MAX))
    attacker.send(attacker.sent[-1])
    assert await attacker.is_closed()

    replayer = await Attacker.connect(cluster.peers["n2"])
    for sent in attacker.sent:
        replayer.send(sent)
    assert await replayer.is_closed()
    await still_works(cluster, since)


MESSAGES: list[Any] = [
    [],
    None,
    {},
    {"type": None},
    {"type": "request_vote"},
    {"type": "request_vote", "term": "high", "last_log_index": 1, "last_log_term": 1},
    {"type": "append_entries", "term": 1, "entries": b"x"},
    {"type": "append_entries", "term": 2**70 % 2**64, "commit_index": -1},
    {"type": "propose", "envelope": b"\x80\x05\x95garbage"},
    {"type": "propose", "envelope": bytes(300_000)},
    {"type": "apply_command", "command": b"\0" + b"cposix\nsystem\n"},
    {"type": "result", "incarnation": 1, "seq": 1, "replies": "x"},
    {"type": "timeout_now", "term": -1},
    {"type": "pre_vote_answer", "term": 10**6, "round": 1, "granted": "yes"},
    {"type": "barrier", "id": None},
    ["add", "n4", "127.0.0.1:1"],
]


async def test_invalid_message_from_a_member_closes_only_its_connection(cluster: LogCluster) -> None:
    """The attacker has the secret, or is a member that runs a newer version."""
    since = await terms(cluster)
    for message in MESSAGES:
        attacker = await Attacker.connect(cluster.peers["n2"])
        session = await attacker.do_handshake("n2")
        attacker.send(frame(session.signer.sign(pack(message)), FRAME_BYTES_MAX))
        assert await attacker.is_closed(), message
    await still_works(cluster, since)


async def test_attack_logs_few_lines_and_no_traceback_or_secret(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster = LogCluster(tmp_path, 1)
    await cluster.start()
    for _ in range(200):
        attacker = await Attacker.connect(cluster.peers["n1"])
        attacker.send(frame(b"\xc1", 100))
        assert await attacker.is_closed()
    await cluster.clients["n1"].propose(b"still works")
    await cluster.close()
    err = capfd.readouterr().err
    assert 1 <= err.count("rejected") <= 20
    assert "Traceback" not in err
    assert ledger.SECRET.decode() not in err
