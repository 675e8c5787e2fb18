"""Upgrading members on the stored data directories, without sockets. A crash closes the disk without a commit."""

from collections import deque
from contextlib import closing
from dataclasses import replace
from random import Random

import pytest
from msgspec import structs

from node.base.keyring import read_keyring
from raftlog.base.config import Identity, RaftConfig
from raftlog.base.errors import LogStartError, MessageRejected
from raftlog.base.messages import StoreReport, decode_message, encode_message
from raftlog.replica.founding import Founding
from raftlog.replica.node import RaftNode
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.meta import MetaStore
from raftlog.upgrade.member import UpgradingMember
from statemachine.machine import Machine
from statemachine.protocol.codec import decode_session, encode
from statemachine.reader import StateReader
from statemachine.store.tables import CLOCK_KEY, State
from statemachine.upgrade.member import StateConverter
from tests.support.marks import long_cases, slow_cases
from tests.support.upgrade.data_sets import CONVERTED, DataSet

NAMES = ("n1", "n2", "n3")


class Members:
    def __init__(self, folder, stored):
        self.folder, self.stored = folder, DataSet(stored)
        self.stored.unpack_directories(folder)
        self.indexes = self.stored.applied_indexes
        self.keyring_id = read_keyring(self.stored.secret_file).keyring_id
        self.behind, self.furthest = min(NAMES, key=self.indexes.get), max(NAMES, key=self.indexes.get)
        self.upgrading, self.disks, self.finished = {}, {}, {}
        self.in_transit = deque()

    def identity(self, name):
        return Identity(node=name, members=NAMES, keyring_id=self.keyring_id)

    def open(self, name):
        return LmdbDisk(self.folder / name / "db", map_bytes=1 << 28, synchronous=False)

    def start(self, name):
        self.disks[name] = self.open(name)
        member = UpgradingMember(identity=self.identity(name), disk=self.disks[name], converter=StateConverter())
        for other, peer in self.upgrading.items():
            peer.peer_connected(name)
            member.peer_connected(other)
        self.in_transit += [(other, name, report) for other, report in self.finished.items()]
        self.upgrading[name] = member

    def stop(self, name):
        del self.upgrading[name]
        self.disks.pop(name).close()
        self.in_transit = deque(item for item in self.in_transit if name not in item[:2])
        for peer in self.upgrading.values():
            peer.peer_disconnected(name, connection=0)

    def step(self):
        """Let each member act, and deliver one message. Return False once nothing happens any more."""
        for name, member in list(self.upgrading.items()):
            self.in_transit += [(name, peer, message) for peer, message in member.step() if peer in self.upgrading]
            if member.is_done:
                self._finish(name)
                return True
        if not self.in_transit:
            return False
        sender, recipient, message = self.in_transit.popleft()
        self.upgrading[recipient].receive(sender, decode_message(encode_message(message)), connection=0)
        if self.upgrading[recipient].is_done:
            self._finish(recipient)
        return True

    def run(self):
        while self.step():
            pass

    def _finish(self, name):
        self.stop(name)
        with closing(self.open(name)) as disk:
            meta = MetaStore(disk)
            self.finished[name] = Founding(self.identity(name), meta, lambda: None, 0).message(meta.term_and_vote()[0])
        self.in_transit += [(name, other, self.finished[name]) for other in self.upgrading]

    def contents(self, name):
        with closing(self.open(name)) as disk, disk.environment.begin() as raw:
            names = list(raw.cursor().iternext(values=False))
            return {one: list(raw.cursor(disk.environment.open_db(one, txn=raw))) for one in names}

    def state_of(self, name):
        """Start Raft on the directory, and return its status and the digest of all rows."""
        with closing(self.open(name)) as disk:
            machine = Machine(disk.environment)
            parts = {"config": RaftConfig(), "clock": float, "random": Random(0)}
            status = RaftNode(identity=self.identity(name), disk=disk, applier=machine, **parts).status
            disk.abort()
            reader = StateReader(disk.environment)
            reader.verify()
            with reader.read_view() as view:
                return status, view.digest()

    def close(self):
        for name in list(self.upgrading):
            self.stop(name)


@pytest.fixture(params=[CONVERTED[-1], *slow_cases(*CONVERTED[:-1])])
def members(request, tmp_path):
    with closing(Members(tmp_path, request.param)) as opened:
        yield opened


def test_all_members_continue_from_the_furthest_state(members):
    for name in NAMES:
        members.start(name)
    members.run()
    states = [members.state_of(name) for name in NAMES]
    index = members.indexes[members.furthest]
    assert index > members.indexes[members.behind]
    assert {(status.applied_index, status.last_index, status.joined) for status, _ in states} == {(index, index, True)}
    assert len({(status.cluster_id, digest) for status, digest in states}) == 1


def test_nothing_changes_until_all_members_have_met(members):
    before = {name: members.contents(name) for name in NAMES}
    for name in (members.behind, members.furthest):
        members.start(name)
    members.run()
    [missing] = set(NAMES) - members.upgrading.keys()
    assert f"{missing} (refused)" in members.upgrading[members.behind].waiting_reason({missing: "refused"})
    members.close()
    assert {name: members.contents(name) for name in NAMES} == before


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, *long_cases(*range(2, 40))])
def test_crashes_at_any_message_lose_nothing(members, seed):
    random = Random(seed)
    before = {name: members.contents(name) for name in NAMES}
    for name in NAMES:
        members.start(name)
    for _ in range(6):
        for _ in range(random.choice((1, 5, 40, 80))):
            members.step()
        if members.upgrading:
            members.stop(name := random.choice(sorted(members.upgrading)))
            assert members.contents(name) == before[name]
            members.step()
            members.start(name)
    members.run()
    states = [state for state in map(members.state_of, NAMES) if state[0].applied_index]
    assert members.finished.keys() == set(NAMES)
    assert len(states) >= 2
    assert {status.applied_index for status, _ in states} == {members.indexes[members.furthest]}
    assert len({digest for _, digest in states}) == 1


def test_member_that_misses_the_upgrade_starts_empty(members):
    for name in NAMES:
        members.start(name)
    members.run()
    del members.finished[members.behind]
    members.stored.unpack_directories(members.folder)
    members.start(members.behind)
    members.run()
    status, _ = members.state_of(members.behind)
    assert (status.applied_index, status.cluster_id, status.joined) == (0, "", False)


@pytest.mark.parametrize(
    ("fields", "learners"),
    [({}, ("n4",)), ({"live": False}, ()), ({"raft": ""}, ())],
    ids=["running", "stopped", "worker"],
)
def test_members_wait_for_a_learner_that_was_running(members, fields, learners):
    class WithLearner(StateConverter):
        def convert(self, environment, transaction):
            converted = super().convert(environment, transaction)
            state = State(environment, transaction).active(transaction)
            session = decode_session(state.get(b"n1", db=state.tables.sessions))
            learner = structs.replace(session, **{"node": "n4", "live": True, **fields})
            state.put(b"n4", encode(learner), db=state.tables.sessions)
            return converted

    with closing(members.open("n1")) as disk:
        member = UpgradingMember(identity=members.identity("n1"), disk=disk, converter=WithLearner())
        member.peer_connected("n2")
        [(_, report)] = member.step()
    assert report.upgrade.added == learners


def test_copy_that_does_not_match_is_not_committed(members):
    before = members.contents(members.behind)
    for name in NAMES:
        members.start(name)
    for name in set(NAMES) - {members.behind}:  # A row vanishes, as after a lost write.
        disk = members.disks[name]
        state = State(disk.environment, disk.transaction).active(disk.transaction)
        assert disk.transaction.delete(CLOCK_KEY, db=state.tables.meta.handle)
    with pytest.raises(LogStartError, match="differs from that of"):
        members.run()
    members.close()
    assert members.contents(members.behind) == before


@pytest.mark.parametrize("field", [{"node": "n2"}, {"keyring_id": "other"}], ids=str)
def test_directory_of_another_node_or_secret_is_refused(members, field):
    with closing(members.open("n1")) as disk, pytest.raises(LogStartError):
        UpgradingMember(identity=replace(members.identity("n1"), **field), disk=disk, converter=StateConverter())


def test_node_of_another_cluster_is_rejected(members):
    members.start("n1")
    with pytest.raises(MessageRejected, match="cluster ID mismatch"):
        members.upgrading["n1"].receive("n2", StoreReport("other", "store", "", False, NAMES), connection=0)


@pytest.mark.parametrize("origin", ["", "0" * 64], ids=["empty", "restored"])
def test_store_without_a_cluster_needs_no_other_member(tmp_path, origin):
    with closing(Members(tmp_path, CONVERTED[-1])) as members:
        with closing(members.open("n1")) as disk:
            meta = MetaStore(disk)
            meta.put_cluster("", ())
            meta.put_origin(origin)
            disk.commit()
        members.start("n1")
        members.run()
        assert members.state_of("n1")[0].applied_index == (members.indexes["n1"] if origin else 0)
        assert members.finished["n1"].origin != "0" * 64
