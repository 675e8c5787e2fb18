"""Reading, comparing and replaying the Raft logs of a live run."""

import subprocess
from pathlib import Path
from typing import Any

import pytest

from chaos.history.events import SessionOpened
from chaos.recording.replica_log import Replica, SharedLog
from chaos.recording.replica_replay import replay, replay_across_upgrade, replay_encoded
from raftlog.base.interface import Proposal
from raftlog.process import database_path
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.entry_codec import NO_OP, REGULAR
from raftlog.storage.envelope import encode
from raftlog.storage.journal import LmdbJournal
from raftlog.storage.log_reader import LoggedEntry
from raftlog.storage.meta import MetaStore
from statemachine.machine import Machine
from statemachine.model.cluster_version import VERSION_MAX, VERSION_MIN
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import OpenSession, RaiseVersion
from statemachine.reader import StateReader


def opening(index: int, node: str) -> LoggedEntry:
    command = OpenSession(
        now_ms=1_000_000 + index,
        node=node,
        incarnation=1,
        http="h:1",
        raft="r:1",
        slots=8,
        ahead=8,
        version="1",
        version_min=VERSION_MIN,
        version_max=VERSION_MAX,
        tzdata="1",
    )
    proposal = Proposal(node=node, incarnation=1, seq=1, acknowledged=0, commands=[encode_command(command)])
    return LoggedEntry(index, 1, REGULAR + encode(proposal))


ENTRIES = [LoggedEntry(1, 0, NO_OP), opening(2, "n1"), opening(3, "n2"), LoggedEntry(4, 2, NO_OP)]


class Writer:
    """A data directory with a log and its applied state, as a Raft process writes them."""

    def __init__(self, data_dir: Path) -> None:
        self._disk = LmdbDisk(database_path(data_dir), synchronous=False)
        self._machine = Machine(self._disk.environment)
        self._journal = LmdbJournal(self._disk, MetaStore(self._disk), cache_bytes=1024)
        self._disk.commit()

    def write(self, entries: list[LoggedEntry], *, committed: int) -> None:
        for entry in entries:
            self._journal.add(entry.payload, entry.index, entry.term)
        self._journal.commit_to(committed)
        for entry in entries:
            if entry.index <= committed:
                self._machine.apply(self._disk.transaction, index=entry.index, proposal=entry.proposal)
        self._disk.commit()

    def close(self) -> str:
        with StateReader(self._disk.environment).read_view() as view:
            digest = view.digest()
        self._disk.close()
        return digest


def test_committed_entries_replay_to_the_node_state(tmp_path: Path) -> None:
    writer = Writer(tmp_path / "n1")
    writer.write(ENTRIES, committed=3)
    digest = writer.close()
    shared, replica = SharedLog(), Replica("n1", tmp_path / "n1")
    replica.poll(shared, 1.5)
    replica.close()
    assert list(shared.entries.values()) == ENTRIES[:3]
    replayed = replay(shared, tmp_path / "replay", {3})
    assert replayed.digests == {3: digest}
    assert [entry.node for entry in replayed.truth if isinstance(entry, SessionOpened)] == ["n1", "n2"]
    assert {entry.at_s for entry in replayed.truth if isinstance(entry, SessionOpened)} == {1.5}
    assert shared.divergences == []
    assert shared.gaps() == []


def test_replica_reopens_a_missing_or_wiped_directory(tmp_path: Path) -> None:
    shared, replica = SharedLog(), Replica("n1", tmp_path / "n1")
    replica.poll(shared, 1.0)
    assert shared.entries == {}
    for committed in (2, 3):
        writer = Writer(tmp_path / "n1")
        writer.write(ENTRIES, committed=committed)
        writer.close()
        replica.poll(shared, 2.0)
        assert max(shared.entries) == committed
        for path in database_path(tmp_path / "n1").iterdir():
            path.unlink()
    replica.poll(shared, 3.0)
    assert replica.next_index == 1
    replica.close()


def test_different_entries_at_one_index_are_reported() -> None:
    shared = SharedLog()
    shared.add("n1", ENTRIES[1])
    shared.add("n2", ENTRIES[1])
    assert shared.divergences == []
    shared.add("n3", opening(2, "n3"))
    [divergence] = shared.divergences
    assert "n3" in divergence and "index 2" in divergence


def test_apply_time_is_the_first_observation() -> None:
    shared = SharedLog()
    for applied, at_s in ((3, 1.0), (2, 2.0), (5, 3.0), (5, 4.0)):
        shared.applied(applied, at_s)
    assert [shared.applied_s(index) for index in (1, 3, 4, 5)] == [1.0, 1.0, 3.0, 3.0]


def test_replay_stops_at_a_gap_in_the_log(tmp_path: Path) -> None:
    shared = SharedLog()
    for entry in (ENTRIES[0], ENTRIES[1], ENTRIES[3]):
        shared.add("n1", entry)
    assert shared.gaps() == [3]
    assert replay(shared, tmp_path, {4}).last_index == 2


@pytest.mark.parametrize("diverges", [False, True])
def test_builds_are_compared_before_the_version_rises(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, diverges: bool
) -> None:
    def next_build(argv: object, **options: Any) -> bytes:
        return replay_encoded(options["input"].replace(b"h:1", b"h:2") if diverges else options["input"])

    monkeypatch.setattr(subprocess, "check_output", next_build)
    command = encode_command(RaiseVersion(now_ms=1_000_005, version=VERSION_MAX, members=("n1", "n2")))
    proposal = Proposal(node="n1", incarnation=1, seq=2, acknowledged=0, commands=[command])
    shared = SharedLog()
    for entry in (*ENTRIES, LoggedEntry(5, 2, REGULAR + encode(proposal))):
        shared.add("n1", entry)
    shared.applied(5, 1.5)
    replayed = replay_across_upgrade(shared, tmp_path / "replay", {5}, {"PYTHONPATH": "next"})
    assert replayed.digests.keys() == {4, 5} and replayed.truth == replay(shared, tmp_path / "own", set()).truth
    assert len(shared.divergences) == diverges
