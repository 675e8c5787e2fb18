"""A node whose disk was replaced by an older copy, or that rebuilds its database ("rolled-back disk" in DESIGN.md)."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogCorrupted, MessageRejected
from raftlog.base.interface import Role
from raftlog.consensus.core import Core
from raftlog.consensus.elections import Elections
from raftlog.replica.node import RaftNode
from raftlog.replica.rollback import RollbackDetector
from tests.support.raftlog.bench import Bench, must_raise

WAIT_S = RaftConfig().startup_wait_s


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    """Three nodes with the production startup wait, led by n1."""
    with closing(Bench(tmp_path, startup_wait_s=WAIT_S)) as created:
        created.connect_all()
        created.elect("n1")
        created.run(0.3)
        yield created


@pytest.fixture
def five(tmp_path: Path) -> Iterator[Bench]:
    with closing(Bench(tmp_path, 5, startup_wait_s=WAIT_S)) as created:
        created.connect_all()
        created.elect("n1")
        yield created


def save_copy(bench: Bench, name: str) -> None:
    shutil.copytree(bench.root / name, bench.root / "copy")


def put_back(bench: Bench, name: str) -> None:
    bench.crash(name)
    shutil.rmtree(bench.root / name)
    shutil.copytree(bench.root / "copy", bench.root / name)
    bench.start(name)


def wipe(bench: Bench, name: str) -> None:
    bench.crash(name)
    shutil.rmtree(bench.root / name)
    bench.start(name, bootstrap=False)


def restart(bench: Bench, name: str, *peers: str) -> None:
    bench.crash(name)
    bench.start(name)
    for peer in peers:
        bench.connect(name, peer)


def commit_without_n3(bench: Bench) -> None:
    """Commit entry 3 on n1 and n2 only."""
    bench.disconnect("n1", "n3")
    bench.propose("n1", 1)
    bench.run(0.3)
    assert [result.seq for result in bench.results["n1"]] == [1]
    assert len(bench.log("n3")) == 2


def has_leader(bench: Bench) -> bool:
    return any(node.status.role is Role.LEADER for node in bench.nodes.values())


def test_startup_wait_outlasts_a_candidacy() -> None:
    assert RaftConfig().election_max_s <= WAIT_S


def test_only_member_does_not_wait_for_peers_after_a_restart(tmp_path: Path) -> None:
    with closing(Bench(tmp_path, 1, startup_wait_s=3600)) as alone:
        alone.elect("n1")
        restart(alone, "n1")
        alone.run(2 * alone.config.election_max_s)
        assert has_leader(alone)


@pytest.mark.slow
@pytest.mark.parametrize("evidence", ["a write", "a restart", "a write, and n3 restarts", "a write, and n2 restarts"])
def test_rolled_back_node_elects_no_leader_that_lacks_a_committed_entry(
    bench: Bench, guard: Any, evidence: str
) -> None:
    """n1 and n2 commit an entry, n2 is rolled back and n1 is down. n3 has seen only that n2 made progress."""
    guard.remove(RollbackDetector, "_has_reached", lambda self, seen: True)
    save_copy(bench, "n2")
    if evidence == "a restart":
        restart(bench, "n2", "n1", "n3")
        bench.run(0.3)
        bench.disconnect("n2", "n3")
    commit_without_n3(bench)
    bench.crash("n1")
    if evidence.endswith("n3 restarts"):
        bench.disconnect("n2", "n3")
        bench.run(1.1)
        restart(bench, "n3")
    put_back(bench, "n2")
    for _ in range(3 * evidence.endswith("n2 restarts")):  # its incarnation passes the one that n3 has seen
        bench.step("n2")
        restart(bench, "n2")
    bench.connect("n2", "n3")
    with guard.verdict():
        with must_raise(LogCorrupted):
            bench.run(5.0)
        assert not has_leader(bench)
        wipe(bench, "n2")
        restart(bench, "n3", "n2")  # the exception interrupted its step
        bench.run(5.0)
        assert not has_leader(bench)
        bench.start("n1")
        bench.connect_all()
        bench.run(5.0)
        assert {bench.log(name)[2] for name in bench.members} == {(3, 1)}
        assert bench.nodes["n2"].status.joined


def test_rollback_that_no_reachable_peer_has_seen_is_detected_only_later(bench: Bench) -> None:
    """The limit: n3 was cut off from before the copy was made, so to n3 the copy is a node that restarted."""
    bench.disconnect("n2", "n3")
    save_copy(bench, "n2")
    commit_without_n3(bench)
    bench.crash("n1")
    put_back(bench, "n2")
    bench.connect("n2", "n3")
    bench.run(5.0)
    assert bench.log("n3")[2] != (3, 1), "the acknowledged entry is lost"


@pytest.mark.slow
def test_restarted_node_waits_for_a_member_that_connects_late(bench: Bench, guard: Any) -> None:
    """Only n1 knows about the rollback, and it needs a second to dial. n2 must not vote for n3 meanwhile."""
    guard.remove(Elections, "_may_vote", lambda self: self._joining.has_joined())
    bench.disconnect("n2", "n3")
    save_copy(bench, "n2")
    commit_without_n3(bench)
    put_back(bench, "n2")
    bench.connect("n2", "n3")
    with guard.verdict():
        bench.campaign("n3")
        bench.run(1.0)
        assert bench.nodes["n3"].status.role is not Role.LEADER
        bench.connect("n1", "n2")
        with must_raise(LogCorrupted):
            bench.settle()


def test_restarted_node_votes_at_once_when_all_members_have_confirmed_it(bench: Bench) -> None:
    for name in bench.members:
        restart(bench, name)
    bench.connect_all()
    bench.settle()
    bench.elect("n2")


def test_loss_of_the_last_commit_is_detected(bench: Bench) -> None:
    """LMDB falls back to its older meta page if the newer one is damaged. The leader saw the lost acknowledgement."""
    bench.propose("n1", 1)
    bench.step("n1")
    save_copy(bench, "n2")
    bench.deliver("n1", "n2")
    bench.step("n2")
    put_back(bench, "n2")
    bench.connect("n1", "n2")
    with pytest.raises(LogCorrupted, match="older copy: node n1"):
        bench.settle()


def test_crash_before_a_commit_is_not_a_rollback(bench: Bench) -> None:
    bench.propose("n1", 1)
    ready = bench.nodes["n1"].step()
    bench._send("n1", ready.immediate)
    restart(bench, "n1", "n2", "n3")
    bench.run(3.0)
    assert has_leader(bench)


def test_copy_from_before_a_rebuild_is_detected_but_a_second_rebuild_is_not_a_rollback(bench: Bench) -> None:
    save_copy(bench, "n3")
    for _ in range(2):
        wipe(bench, "n3")
        bench.connect_all()
        bench.run(2.0)
        restart(bench, "n3", "n1", "n2")
        bench.run(0.5)
        assert bench.nodes["n3"].status.joined
    put_back(bench, "n3")
    bench.connect("n2", "n3")
    with pytest.raises(LogCorrupted):
        bench.settle()


def test_reused_incarnation_gets_no_stale_reply(bench: Bench, guard: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Even if no peer remembers the node's position, the state shows that the incarnation has been used."""
    monkeypatch.setattr(RollbackDetector, "_has_reached", lambda self, seen: True)
    guard.remove(RaftNode, "_verify_incarnation", lambda self: setattr(self, "_may_reuse_incarnation", False))
    save_copy(bench, "n3")
    restart(bench, "n3", "n1", "n2")
    bench.propose("n3", 1, b"before")
    bench.run(0.5)
    assert len(bench.results.pop("n3")) == 1
    put_back(bench, "n3")
    bench.connect_all()
    bench.propose("n3", 1, b"after")
    with guard.verdict(), must_raise(LogCorrupted):
        bench.run(0.5)
    assert guard.removed == bool(bench.results["n3"])


def test_leader_does_not_count_what_a_rebuilding_node_has_lost(five: Bench, guard: Any) -> None:
    """n2 acknowledges an entry and loses its disk. With n1 and n3, only two of five nodes have the entry."""
    guard.remove(Core, "_forget_acknowledgements", lambda self, node, next_index: None)
    for name in ("n3", "n4", "n5"):
        five.disconnect("n1", name)
    for name in ("n4", "n5"):
        five.disconnect("n3", name)  # or these three would elect a new leader
        five.disconnect("n2", name)
    five.propose("n1", 1)
    five.settle()
    wipe(five, "n2")
    five.connect("n1", "n2")
    five.run(0.3)
    five.connect("n1", "n3")
    five.run(0.3)
    with guard.verdict():
        assert five.results["n1"] == []


def test_lost_vote_cannot_elect_a_second_leader(five: Bench, guard: Any) -> None:
    """n2 votes for n5, is rebuilt and votes for n4 in the same term. n3's delayed vote for n5 must not count."""
    guard.remove(Elections, "_has_candidacy_expired", lambda self: False)
    for name in ("n1", "n4"):
        five.disconnect("n5", name)
    five.campaign("n5")
    five.step("n5")
    five.deliver("n5", "n2")
    five.step("n2")
    five.deliver("n2", "n5")
    (request,) = (message for message in five.links["n5", "n3"] if message.kind == "request_vote")
    five.disconnect("n5", "n3")
    wipe(five, "n2")
    for name in ("n1", "n4"):
        five.connect("n2", name)
    five.run(WAIT_S - 0.1)
    assert not five.nodes["n2"].status.joined
    five.run(0.6)
    assert five.nodes["n2"].status.joined
    for name in ("n1", "n2", "n4"):
        five.disconnect("n3", name)
    five.disconnect("n1", "n2")
    five.elect("n4")
    five.connect("n3", "n5")
    five.links["n5", "n3"].append(request)
    five.settle()
    with guard.verdict():
        assert [name for name, node in five.nodes.items() if node.status.role is Role.LEADER] == ["n4"]


@pytest.mark.parametrize(
    "message",
    [
        {"type": "hello"},
        {"type": "hello", "seen": [1, 2], "damage": None},
        {"type": "hello", "seen": None, "damage": [1, "x" * 1000]},
        {"type": "hello", "seen": None, "damage": [-1, ""]},
        {"type": "position", "position": [1, 2, "3"]},
    ],
)
def test_malformed_message_is_rejected(bench: Bench, message: dict[str, Any]) -> None:
    with pytest.raises(MessageRejected):
        bench.inject("n1", "n2", message)
