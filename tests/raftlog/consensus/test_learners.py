"""Learners, which replicate the log and propose but never count toward a quorum."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from raftlog.base.config import Identity, RaftConfig
from raftlog.base.errors import LogStartError, NoQuorum
from raftlog.base.interface import Role
from raftlog.base.messages import AppendResponse
from raftlog.consensus.core import Core
from raftlog.consensus.elections import Elections
from tests.support.raftlog.bench import Bench
from tests.support.raftlog.log_cluster import LogCluster


def with_learner(bench: Bench, *more: str) -> Bench:
    bench.elect("n1")
    for name in ("w1", *more):
        bench.start(name, bootstrap=False)
    bench.connect_all()
    bench.run(0.5)
    return bench


# Replication.


def test_learner_replicates_proposes_and_reads(bench: Bench) -> None:
    with_learner(bench)
    bench.propose("n2", 1)
    bench.propose("w1", 1)
    bench.nodes["w1"].request_read_index(7)
    bench.run(0.5)
    assert [result.seq for result in bench.results["w1"]] == [1]
    assert [read.read_id for read in bench.read_states["w1"]] == [7]
    assert len(set(bench.digests().values())) == 1
    status = bench.nodes["w1"].status
    assert (status.role, status.leader, status.quorum, status.members) == (Role.FOLLOWER, "n1", True, bench.members)


def test_learner_receives_a_snapshot_after_compaction(tmp_path: Path) -> None:
    bench = Bench(tmp_path, config=RaftConfig(log_keep_entries=5))
    bench.connect_all()
    bench.elect("n1")
    for seq in range(1, 40):
        bench.propose("n1", seq)
        bench.settle()
    assert bench.nodes["n1"].status.first_index > 1
    bench.start("w1", bootstrap=False)
    bench.connect_all()
    bench.run(2.0)
    assert bench.nodes["w1"].status.snapshots_received == 1
    assert len(set(bench.digests().values())) == 1
    bench.close()


def test_learner_follows_a_new_leader(bench: Bench) -> None:
    with_learner(bench)
    bench.crash("n1")
    bench.run(5.0)
    bench.propose("w1", 1)
    bench.run(1.0)
    assert bench.nodes["w1"].status.leader in ("n2", "n3")
    assert [result.seq for result in bench.results["w1"]] == [1]
    assert len(set(bench.digests().values())) == 1


def test_learner_restarts_under_the_same_id(bench: Bench) -> None:
    with_learner(bench)
    bench.crash("w1")
    bench.propose("n1", 1)
    bench.run(0.5)
    bench.start("w1", bootstrap=False)
    bench.connect_all()
    bench.propose("w1", 1)
    bench.run(0.5)
    assert [result.seq for result in bench.results["w1"]] == [1]
    assert len(set(bench.digests().values())) == 1


# Exclusion from quorums.


def test_learner_does_not_count_toward_a_quorum(bench: Bench, guard: Any) -> None:
    """Two of three members are down, so the entry is on only one member's disk."""
    guard.remove(Core, "_add_learner", _as_a_member)
    with_learner(bench, "w2")
    commit_index = bench.nodes["n1"].status.commit_index
    bench.crash("n2")
    bench.crash("n3")
    bench.propose("n1", 1)
    with guard.verdict():
        bench.run(1.0)
        assert bench.nodes["n1"].status.commit_index == commit_index
        bench.nodes["n1"].request_read_index(1)
        bench.run(5.0)
        assert bench.read_states["n1"] == []
        assert not bench.nodes["n1"].status.quorum
        assert bench.nodes["n1"].status.role is not Role.LEADER


def _as_a_member(core: Core, peer: str) -> None:
    _add_learner(core, peer)
    core.last_response_at[peer] = core._clock()
    core._peers.append(peer)
    core._set_other_voters(core._peers)


_add_learner = Core._add_learner


def test_learner_never_campaigns(bench: Bench, guard: Any) -> None:
    """Its log is up to date, so it would otherwise win."""
    guard.remove(Elections, "_may_campaign", lambda self: True)
    with_learner(bench)
    bench.expire_election_timer("w1")
    with guard.verdict():
        bench.crash("n1")
        bench.nodes["w1"]._core.election_deadline = bench.now - 1
        bench.now += 1.0
        ready = bench.step("w1")
        assert [message.kind for _, message in (*ready.immediate, *ready.held)] == []
        assert ready.status.role is Role.FOLLOWER


def test_vote_from_a_learner_is_ignored(bench: Bench, guard: Any) -> None:
    guard.remove(Elections, "_is_voter", lambda self, voter: True)
    with_learner(bench)
    bench.campaign("n2")
    vote = {"type": "response_vote", "term": bench.step("n2").status.term}
    bench.inject("w1", "n2", vote)
    with guard.verdict():
        assert bench.step("n2").status.role is Role.CANDIDATE


def test_pre_vote_from_a_learner_is_ignored(bench: Bench, guard: Any) -> None:
    guard.remove(Elections, "_is_voter", lambda self, voter: True)
    with_learner(bench)
    bench.expire_election_timer("n2")
    pre_vote = bench.step("n2").immediate[0].message
    grant = {"type": "pre_vote_answer", "term": pre_vote.term, "round": pre_vote.round, "granted": True}
    bench.inject("w1", "n2", grant)
    with guard.verdict():
        assert bench.step("n2").status.role is Role.FOLLOWER


def test_leadership_is_not_transferred_to_a_learner(bench: Bench) -> None:
    with_learner(bench)
    bench.nodes["n1"].transfer("w1")
    bench.run(2.0)
    assert bench.nodes["n1"].status.role is Role.LEADER


def test_departed_learners_leak_no_state(bench: Bench) -> None:
    with_learner(bench)
    core = bench.nodes["n1"]._core
    kept = [core.connected, core.learners, core._progress, core.next_index, core.match_index, core.last_response_at]
    sizes = [len(item) for item in kept]
    for number in range(2, 6):
        bench.crash(f"w{number - 1}")
        bench.start(f"w{number}", bootstrap=False)
        bench.connect_all()
        bench.run(0.5)
    assert [len(item) for item in kept] == sizes


@pytest.mark.parametrize("name", ["w1", "n2"])
def test_message_after_disconnect_is_dropped(bench: Bench, name: str) -> None:
    """Regression test: a departed worker's last message crashed a member in the simulator."""
    with_learner(bench)
    core, connection = bench.nodes["n1"]._core, bench.connections[name, "n1"]
    echoed_seq = core._progress[name].echoed_seq
    bench.nodes["n1"].peer_disconnected(name, connection=connection)
    late = AppendResponse(term=1, seq=echoed_seq + 1, next_index=2, rejected=False, success=True, joined=True)
    bench.nodes["n1"].receive(name, late, connection=connection)
    bench.nodes["n1"].peer_disconnected(name, connection=connection)
    if name in bench.members:
        assert core._progress[name].echoed_seq == echoed_seq
    bench.run(0.5)
    assert bench.nodes["n1"].status.role is Role.LEADER


# Identity.


@pytest.mark.parametrize(
    ("node", "members", "settings", "message"),
    [
        ("w1", ("n1",), {}, "not among the members"),
        ("n1", ("n1",), {"learner": True}, "is a learner"),
        ("w1", ("n1",), {"learner": True, "bootstrap": True}, "bootstrap"),
        ("w1", (), {"learner": True}, "empty"),
    ],
)
def test_invalid_identity_is_rejected(node: str, members: tuple[str, ...], settings: Any, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        Identity(node=node, members=members, cluster_id="c", **settings).validate()


def test_members_store_cannot_be_opened_as_a_learner(bench: Bench) -> None:
    """A learner would not honour the member's votes and acknowledgements."""
    bench.crash("n3")
    bench.members = ("n1", "n2")
    with pytest.raises(LogStartError, match="n3 is a member"):
        bench.start("n3", bootstrap=False)


# Real processes.


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LogCluster]:
    cluster = LogCluster(tmp_path, 3)
    await cluster.start()
    yield cluster
    await cluster.close()


@pytest.mark.cluster
@pytest.mark.slow
async def test_learners_join_propose_and_die_without_an_election(cluster: LogCluster) -> None:
    leader = await cluster.leader()
    term = cluster.clients[leader].status.term
    await cluster.start("w1", "w2")
    await cluster.until(
        lambda: all(client.status.cluster_id and client.status.joined for client in cluster.clients.values())
    )
    for node in ("w1", "w2"):
        await cluster.clients[node].propose(b"of %s" % node.encode())
    await cluster.wait_converged()
    assert set(cluster.ledger_of("n1")) == set(cluster.ledger_of("w1")) == {b"of w1", b"of w2"}
    await cluster.kill("w1")
    await cluster.clients["w2"].propose(b"after w1")
    assert cluster.clients[leader].status.term == term

    others = [name for name in ("n1", "n2", "n3") if name != leader]
    await cluster.kill(others[0])
    await cluster.clients["w2"].propose(b"with two members")
    await cluster.kill(others[1])
    with pytest.raises(NoQuorum):
        await cluster.clients["w2"].read_index(timeout_s=2)
