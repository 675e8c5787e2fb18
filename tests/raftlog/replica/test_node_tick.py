"""The contract of a tick."""

import random
from pathlib import Path

import pytest

from raftlog.base.config import Identity, RaftConfig
from raftlog.base.errors import LogFatalError
from raftlog.base.interface import Role
from raftlog.base.messages import Vote
from raftlog.replica.node import RaftNode
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.journal import LmdbJournal
from tests.support.raftlog.applier import ChainApplier
from tests.support.raftlog.bench import MAP_BYTES, Bench, must_raise


def test_steps_and_commits_must_alternate(bench: Bench) -> None:
    node = bench.nodes["n1"]
    with must_raise(LogFatalError):
        node.commit()
    node.step()
    with must_raise(LogFatalError):
        node.step()


def test_input_between_step_and_commit_applies_to_the_next_step(bench: Bench) -> None:
    """A driver may report a broken socket while it is sending."""
    node = bench.elect("n1")
    bench.propose("n1", 1)
    ready = node.step()
    node.peer_disconnected("n2", connection=bench.connections["n2", "n1"])
    node.commit()
    assert {target for target, _ in ready.immediate} == {"n2", "n3"}
    bench.now += 0.2
    assert {target for target, _ in bench.step("n1").immediate} == {"n3"}


def test_closed_node_rejects_calls_and_leaves_the_disk_open(bench: Bench) -> None:
    bench.nodes["n1"].close()
    with must_raise(LogFatalError):
        bench.nodes["n1"].step()
    with bench.disks["n1"].environment.begin() as transaction:
        assert bench.appliers["n1"].applied_index(transaction) == 0


@pytest.mark.slow
def test_idle_tick_writes_nothing_and_reads_few_entries(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    """The cost of a tick must not depend on the length of the log."""
    bench.elect("n1")
    for _ in range(20):
        for seq in range(1, 65):
            bench.propose("n1", seq, b"x")
        bench.settle()
        bench.results.clear()
    assert bench.nodes["n1"].status.last_index > 1000
    read_indexes: list[int] = []
    entry = LmdbJournal.entry
    monkeypatch.setattr(LmdbJournal, "entry", lambda self, index: (read_indexes.append(index), entry(self, index))[1])
    numbers = [disk.environment.info()["last_txnid"] for disk in bench.disks.values()]
    bench.now += 0.15
    bench.settle()
    assert len(read_indexes) < 30
    assert [disk.environment.info()["last_txnid"] for disk in bench.disks.values()] == numbers


def test_many_appends_in_a_tick_get_one_response(bench: Bench) -> None:
    bench.elect("n1")
    for seq in range(1, 6):
        bench.propose("n1", seq)
        bench.step("n1")
    assert len(bench.links["n1", "n2"]) == 5
    bench.deliver("n1", "n2")
    bench.step("n2")
    (response,) = bench.links["n2", "n1"]
    assert response.next_index == 8


def test_nodes_in_one_process_have_separate_clocks(tmp_path: Path) -> None:
    """Two single-node clusters run a thousand seconds apart, and only one clock advances."""
    nodes = []
    times = [0.0, 1000.0]
    for number in range(2):
        disk = LmdbDisk(tmp_path / str(number), map_bytes=MAP_BYTES, synchronous=False)
        nodes.append(
            RaftNode(
                identity=Identity(node="n1", members=("n1",), cluster_id=str(number), bootstrap=True),
                config=RaftConfig(),
                disk=disk,
                applier=ChainApplier(disk),
                clock=lambda number=number: times[number],  # type: ignore[misc]
                random=random.Random(number),
            )
        )
    times[1] += 2.0
    for node in nodes:
        node.step()
        node.commit()
    assert [node.status.role for node in nodes] == [Role.FOLLOWER, Role.LEADER]


def test_two_leaders_in_one_term_is_fatal(bench: Bench) -> None:
    bench.elect("n1")
    message = {
        "type": "append_entries",
        "term": 1,
        "commit_index": 2,
        "prevLogIdx": 2,
        "prevLogTerm": 1,
        "entries": [],
        "seq": 1,
        "last_index": 2,
        "confirmed_seq": 0,
    }
    with pytest.raises(LogFatalError, match="two leaders in term 1"):
        bench.inject("n3", "n2", message)


def test_isolated_node_does_not_increase_its_term(bench: Bench) -> None:
    """It could not win, and a higher term would disrupt the cluster when it returns."""
    bench.elect("n1")
    bench.disconnect("n3", "n1")
    bench.disconnect("n3", "n2")
    bench.run(5.0)
    assert bench.nodes["n3"].status.term == 1
    bench.connect("n3", "n1")
    bench.connect("n3", "n2")
    bench.run(1.0)
    assert {node.status.term for node in bench.nodes.values()} == {1}


def test_leader_that_conflicts_with_a_committed_entry_is_fatal(bench: Bench) -> None:
    """Otherwise the follower would reject appends forever and the divergence would go unnoticed."""
    bench.elect("n1")
    message = {
        "type": "append_entries",
        "term": 1,
        "commit_index": 2,
        "entries": [],
        "seq": 9,
        "last_index": 2,
        "confirmed_seq": 0,
    }
    with pytest.raises(LogFatalError, match=r"entry 2 .* term 1.* n1"):
        bench.inject("n1", "n2", message | {"prevLogIdx": 2, "prevLogTerm": 0})


def test_message_from_an_unconnected_peer_is_dropped(bench: Bench) -> None:
    bench.nodes["n1"].receive("n9", Vote(term=1), connection=1)
    assert bench.step("n1").status.role is Role.FOLLOWER


def test_tick_is_one_transaction(bench: Bench) -> None:
    """The term, vote, entries, commit index and state of a tick are written atomically."""
    bench.elect("n1")
    for seq in (1, 2, 3):
        bench.propose("n1", seq)
    bench.step("n1")
    number = bench.disks["n2"].environment.info()["last_txnid"]
    for _ in range(2):
        bench.deliver("n1", "n3")
        bench.step("n3")
        bench.deliver("n3", "n1")
        bench.step("n1")
    bench.deliver("n1", "n2")
    status = bench.step("n2").status
    assert (status.last_index, status.applied_index) == (5, 5)
    assert bench.disks["n2"].environment.info()["last_txnid"] == number + 1
