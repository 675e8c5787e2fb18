"""A node that lost its disk and returns under the same ID ("wiped-disk vote" in DESIGN.md)."""

import shutil
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from raftlog.base.errors import LogOverloaded
from raftlog.base.interface import Role
from raftlog.consensus.joining import Joining
from raftlog.replica.node import RaftNode
from tests.support.raftlog.bench import Bench


def wiped(bench: Bench, name: str) -> None:
    """Restart a node under its old ID with an empty disk."""
    bench.crash(name)
    shutil.rmtree(bench.root / name)
    bench.start(name, bootstrap=False)


def test_wiped_node_does_not_elect_a_leader_that_lacks_committed_entries(bench: Bench, guard: Any) -> None:
    """n1 and n2 commit entry 3. n2 is wiped while n1 is down, and n3, which lacks the entry, campaigns."""
    guard.remove(Joining, "has_joined", lambda self: True)
    bench.elect("n1")
    bench.disconnect("n1", "n3")
    bench.disconnect("n2", "n3")
    bench.propose("n1", 1)
    bench.settle()
    assert [result.seq for result in bench.results["n1"]] == [1]
    bench.crash("n1")
    wiped(bench, "n2")
    bench.connect("n2", "n3")
    with guard.verdict():
        bench.run(5.0)
        assert all(node.status.role is not Role.LEADER for node in bench.nodes.values())
        bench.start("n1")
        bench.connect_all()
        bench.run(5.0)
        assert {name: bench.log(name)[2] for name in bench.members} == dict.fromkeys(bench.members, (3, 1))


def deposed_with_the_lost_store(bench: Bench) -> None:
    """Depose n1 without its knowledge, let n2 commit with n3, then crash n2, wipe n3 and connect it to n1 only."""
    bench.elect("n1")
    bench.disconnect("n1", "n2")
    bench.disconnect("n1", "n3")
    bench.elect("n2")
    bench.propose("n2", 1)
    bench.settle()
    assert [result.seq for result in bench.results["n2"]] == [1]
    bench.crash("n2")
    wiped(bench, "n3")
    bench.connect("n1", "n3")


def _join_on_first_contact(joining: Joining, term: int, leader_last_index: int, seq: int, confirmed_seq: int) -> None:
    joining._joined = True


@pytest.mark.parametrize("entries", [0, 1])
def test_wiped_node_does_not_support_a_deposed_leader(bench: Bench, guard: Any, entries: int) -> None:
    """It neither acknowledges entries nor confirms reads, even if the leader's whole log is committed."""
    guard.remove(Joining, "heard", _join_on_first_contact)
    deposed_with_the_lost_store(bench)
    with guard.verdict():
        for seq in range(1, entries + 1):
            bench.propose("n1", seq)
        bench.now += 0.2
        bench.settle()
        bench.nodes["n1"].request_read_index(7)
        bench.propose("n1", entries + 1)
        bench.now += 0.2
        bench.settle()
        assert (bench.results["n1"], bench.read_states["n1"]) == ([], [])
        assert not bench.nodes["n3"]._core._joining.has_joined()
        bench.start("n2")
        bench.connect_all()
        bench.run(5.0)
        assert {name: bench.log(name)[2:4] for name in bench.members} == {
            name: [(3, 2), (4, 2)] for name in bench.members
        }
        assert bench.nodes["n3"]._core._joining.has_joined()


def test_wiped_node_votes_again_after_catching_up(bench: Bench) -> None:
    bench.elect("n1")
    for seq in range(1, 4):
        bench.propose("n1", seq)
        bench.settle()
    wiped(bench, "n3")
    assert not bench.nodes["n3"]._core._joining.has_joined()
    bench.connect_all()
    bench.run(0.5)
    assert bench.nodes["n3"]._core._joining.has_joined()
    bench.crash("n3")
    bench.start("n3", bootstrap=False)
    assert bench.nodes["n3"]._core._joining.has_joined(), "joining is durable"
    bench.connect_all()
    bench.crash("n1")
    bench.run(5.0)
    assert {node.status.leader for node in bench.nodes.values()} < {"n2", "n3"}


def test_joining_requires_the_leaders_whole_log_at_first_contact(bench: Bench, guard: Any) -> None:
    """One entry of the leader's term is not enough, because the lost store acknowledged later ones."""
    guard.remove(Joining, "applied", _joins_with_any_entry_of_the_term)
    bench.elect("n1")
    bench.disconnect("n1", "n2")
    bench.disconnect("n2", "n3")
    for seq in range(1, 4):
        bench.propose("n1", seq)
        bench.settle()
    assert bench.nodes["n1"].status.commit_index == 5
    wiped(bench, "n3")
    bench.connect("n1", "n3")
    bench.now += 0.2
    bench.step("n1")
    (heartbeat,) = bench.deliver("n1", "n3")
    bench.step("n3")
    assert heartbeat.last_index == 5
    bench.deliver("n3", "n1")
    bench.step("n1")
    with guard.verdict():
        entries = bench.links["n1", "n3"][0].entries
        message = bench.links["n1", "n3"].popleft()
        for count in (1, 2, 3):
            part = replace(message, entries=entries[:count], confirmed_seq=message.seq)
            bench.inject("n1", "n3", part)
            bench.step("n3")
            assert not bench.nodes["n3"]._core._joining.has_joined()
    whole = replace(message, confirmed_seq=message.seq)
    bench.inject("n1", "n3", whole)
    bench.step("n3")
    assert bench.nodes["n3"]._core._joining.has_joined()


def _joins_with_any_entry_of_the_term(joining: Joining, entry_term: int, index: int) -> None:
    if entry_term == joining._term:
        joining._joined = True


def test_wiped_node_does_not_reuse_proposal_ids(bench: Bench, guard: Any) -> None:
    """The incarnation counter was lost with the disk. Reused IDs would be dropped as duplicates of old proposals."""
    guard.remove(RaftNode, "_maybe_renew_incarnation", lambda self: setattr(self, "_needs_incarnation", False))
    bench.elect("n1")
    bench.propose("n3", 1, b"before")
    bench.settle()
    wiped(bench, "n3")
    with pytest.raises(LogOverloaded):
        bench.propose("n3", 1, b"too early")
    with pytest.raises(LogOverloaded):
        bench.nodes["n3"].request_read_index(1)
    bench.connect_all()
    bench.run(0.5)
    with guard.verdict():
        bench.propose("n3", 1, b"after")
        bench.settle()
        assert [list(result.replies) for result in bench.results["n3"]] == [[b"1"], [b"2"]]
    incarnation = bench.nodes["n3"].incarnation
    bench.crash("n3")
    bench.start("n3", bootstrap=False)
    assert bench.nodes["n3"].incarnation == incarnation + 1, "the incarnation is durable"


def test_cluster_without_bootstrap_elects_no_leader(tmp_path: Path) -> None:
    """Three empty stores could be three lost ones."""
    bench = Bench(tmp_path, bootstrap=False)
    bench.connect_all()
    bench.run(5.0)
    assert {node.status.term for node in bench.nodes.values()} == {0}
    bench.close()
