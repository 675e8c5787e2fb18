"""A test bench: Raft nodes with one virtual clock, where the test controls the delivery of every message."""

import random
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec

from raftlog.base.config import Identity, RaftConfig
from raftlog.base.interface import Proposal, Role
from raftlog.base.messages import Message, decode_message, encode_message
from raftlog.replica.node import RaftNode
from raftlog.replica.proposals import Result
from raftlog.replica.read_index import ReadState
from raftlog.replica.ready import Ready
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.entry_codec import Entry
from raftlog.storage.journal import LmdbJournal
from tests.support.raftlog.applier import ChainApplier

MAP_BYTES = 64 * 1024 * 1024
BOOKKEEPING = ("hello", "position")
"""Message types that are delivered at once and left out of a step's result, so that scenarios need not count them."""
MAKE_APPLIER = Callable[[LmdbDisk], Any]


@contextmanager
def must_raise(expected: type[BaseException]) -> Iterator[None]:
    """Like pytest.raises, but fail with an AssertionError, which `Guard.verdict` can expect."""
    try:
        yield
    except expected as error:
        assert all(error.args), "the error must say what is wrong"
        return
    raise AssertionError(f"no {expected.__name__}")


def over_the_wire(message: Message | dict[str, Any]) -> Message:
    """Encode and decode a message, so that nothing is shared. A dict is in the wire format, and may be malformed."""
    return decode_message(encode_message(message))


def entries_of(journal: LmdbJournal) -> list[Entry]:
    return [journal.entry(index) for index in range(journal.first_index, journal.last_index + 1)]


class Bench:
    """`size` members n1, n2, ... with their disks under `root`. A node with any other name is a learner."""

    def __init__(
        self,
        root: Path,
        size: int = 3,
        *,
        config: RaftConfig | None = None,
        bootstrap: bool = True,
        cluster_id: str = "bench",
        database: str = "",
        make_applier: MAKE_APPLIER = ChainApplier,
        started: Iterable[str] | None = None,
        startup_wait_s: float = 0.0,
        commit_notice_s: float = 0.0,
    ) -> None:
        self.now = 1000.0
        self.root = root
        self.config = replace(config or RaftConfig(), startup_wait_s=startup_wait_s, commit_notice_s=commit_notice_s)
        self.bootstrap = bootstrap
        self.cluster_id = cluster_id
        self.database = database
        """The LMDB directory within each node's directory."""
        self.make_applier = make_applier
        self.members = tuple(f"n{number}" for number in range(1, size + 1))
        self.disks: dict[str, LmdbDisk] = {}
        self.appliers: dict[str, Any] = {}
        self.nodes: dict[str, RaftNode] = {}
        self.links: dict[tuple[str, str], deque[Message]] = defaultdict(deque)
        self.connections: dict[tuple[str, str], int] = {}
        self.results: dict[str, list[Result]] = defaultdict(list)
        self.read_states: dict[str, list[ReadState]] = defaultdict(list)
        self.events: dict[str, list[Any]] = defaultdict(list)
        self._starts: dict[str, int] = defaultdict(int)
        for member in self.members if started is None else started:
            self.start(member)

    def start(self, name: str, *, bootstrap: bool | None = None, peers: tuple[str, ...] = ()) -> RaftNode:
        peers = peers or self.members
        disk = LmdbDisk(self.root / name / self.database, map_bytes=MAP_BYTES, synchronous=False)
        self.disks[name] = disk
        self.appliers[name] = self.make_applier(disk)
        self.nodes[name] = RaftNode(
            identity=Identity(
                node=name,
                members=peers,
                cluster_id=self.cluster_id,
                bootstrap=self.bootstrap if bootstrap is None else bootstrap,
                learner=name not in peers,
            ),
            config=self.config,
            disk=disk,
            applier=self.appliers[name],
            clock=lambda: self.now,
            random=random.Random(name + "+" * self._starts[name]),
        )
        self._starts[name] += 1
        return self.nodes[name]

    def crash(self, name: str) -> None:
        """Crash a node, losing its open transaction, its connections and their messages."""
        self.nodes.pop(name).close()
        self.disks.pop(name).close()
        for other in (*self.members, *self.nodes):
            self.disconnect(name, other)

    def connect(self, one: str, other: str) -> None:
        for source, target in ((one, other), (other, one)):
            self.links[source, target].clear()
            self.connections[source, target] = self.nodes[target].peer_connected(source)

    def connect_all(self) -> None:
        names = sorted(self.nodes)
        for position, item in enumerate(names):
            for other in names[position + 1 :]:
                if item in self.members or other in self.members:
                    self.connect(item, other)

    def disconnect(self, one: str, other: str) -> None:
        for source, target in ((one, other), (other, one)):
            self.links[source, target].clear()
            connection = self.connections.pop((source, target), None)
            if connection is not None and target in self.nodes:
                self.nodes[target].peer_disconnected(source, connection=connection)

    def step(self, name: str) -> Ready:
        """Step and commit a node, sending its held messages after the commit."""
        ready = self.nodes[name].step()
        self._send(name, ready.immediate)
        self.nodes[name].commit()
        self._send(name, ready.held)
        self.results[name].extend(ready.results)
        self.read_states[name].extend(ready.read_states)
        self.events[name].extend(ready.events)
        immediate, held = (
            [item for item in items if item.message.kind not in BOOKKEEPING] for items in (ready.immediate, ready.held)
        )
        return msgspec.structs.replace(ready, immediate=immediate, held=held)

    def _send(self, source: str, messages: Iterable[Any]) -> None:
        for target, message in messages:
            if (source, target) not in self.connections:
                continue
            if message.kind in BOOKKEEPING:
                self.inject(source, target, message)
            else:
                self.links[source, target].append(over_the_wire(message))

    def deliver(self, source: str, target: str, count: int | None = None) -> list[Message]:
        """Deliver the first `count` (or all) messages in flight from `source` to `target`, without stepping."""
        link = self.links[source, target]
        delivered = [link.popleft() for _ in range(len(link) if count is None else min(count, len(link)))]
        for message in delivered:
            self.nodes[target].receive(source, message, connection=self.connections[source, target])
        return delivered

    def inject(self, source: str, target: str, message: Message | dict[str, Any]) -> None:
        """Deliver a message ahead of those in flight. Raises MessageRejected."""
        self.nodes[target].receive(source, over_the_wire(message), connection=self.connections[source, target])

    def settle(self, rounds: int = 30) -> None:
        """Deliver and step until no message is in flight, without advancing the clock."""
        for _ in range(rounds):
            for name in sorted(self.nodes):
                for source in sorted(self.nodes.keys() | set(self.members)):
                    self.deliver(source, name)
                self.step(name)
            if not any(self.links.values()):
                return
        raise AssertionError("the cluster did not settle")

    def run(self, seconds: float, pace: float = 0.05) -> None:
        end = self.now + seconds
        while self.now < end:
            self.now += pace
            self.settle()

    def elect(self, name: str) -> RaftNode:
        """Make `name` the leader and let the cluster settle."""
        self.campaign(name)
        self.settle()
        assert self.nodes[name].status.role is Role.LEADER
        return self.nodes[name]

    def campaign(self, name: str) -> None:
        """Make a node campaign in its next step, as if it had received timeout_now."""
        self.nodes[name]._core._forced_campaign = True

    def expire_election_timer(self, name: str) -> None:
        """Expire a node's election timer."""
        self.nodes[name]._core.election_deadline = self.now - 1

    def propose(self, name: str, seq: int, *commands: bytes, acknowledged: int = 0) -> Proposal:
        proposal = Proposal(
            node=name,
            incarnation=self.nodes[name].incarnation,
            seq=seq,
            acknowledged=acknowledged,
            commands=commands or (b"command %d" % seq,),
        )
        self.nodes[name].propose(proposal)
        return proposal

    def log(self, name: str) -> list[tuple[int, int]]:
        """Return the (index, term) of every entry."""
        journal = self.nodes[name]._journal
        return [(entry[1], entry[2]) for entry in entries_of(journal)]

    def digests(self) -> dict[str, bytes]:
        return {name: self.appliers[name].digest(self.disks[name].transaction) for name in self.nodes}

    def close(self) -> None:
        for name in list(self.nodes):
            self.nodes.pop(name).close()
            self.disks.pop(name).close()
