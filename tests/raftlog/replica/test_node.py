"""The path of a proposal through the cluster."""

import pytest

from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogFatalError, LogOverloaded, MessageRejected
from raftlog.base.interface import Proposal
from raftlog.base.messages import ProposeResult
from raftlog.replica.proposals import Result
from raftlog.replica.ready import AppliedEvents
from raftlog.storage.envelope import decode, encode
from tests.support.raftlog.bench import Bench, must_raise


def test_leaders_proposal_completes_once_a_quorum_has_it(bench: Bench) -> None:
    bench.elect("n1")
    bench.propose("n1", 1, b"a", b"b")
    assert bench.step("n1").results == []
    bench.deliver("n1", "n3")
    bench.step("n3")
    bench.deliver("n3", "n1")
    assert bench.step("n1").results == [Result(1, 1, [b"1", b"2"])]


def test_forwarded_proposal_completes_before_the_follower_applies_it(bench: Bench) -> None:
    """Clients of a lagging node must not wait for it to apply."""
    bench.elect("n1")
    bench.propose("n2", 1)
    bench.step("n2")
    bench.deliver("n2", "n1")
    bench.step("n1")
    bench.deliver("n1", "n3")
    bench.step("n3")
    bench.deliver("n3", "n1")
    bench.step("n1")
    result = bench.links["n1", "n2"].pop()
    assert result == ProposeResult(incarnation=1, seq=1, replies=[b"1"])
    bench.links["n1", "n2"].clear()
    bench.inject("n1", "n2", result)
    ready = bench.step("n2")
    assert ready.results == [Result(1, 1, [b"1"])]
    assert ready.status.applied_index == 2


def test_result_is_sent_after_the_leaders_commit(bench: Bench) -> None:
    bench.elect("n1")
    bench.propose("n2", 1)
    bench.step("n2")
    bench.deliver("n2", "n1")
    bench.step("n1")
    bench.deliver("n1", "n2")
    bench.step("n2")
    bench.deliver("n2", "n1")
    ready = bench.nodes["n1"].step()
    assert "result" not in [message.kind for _, message in ready.immediate]
    assert "result" in [message.kind for _, message in ready.held]


def test_oversized_result_comes_from_the_proposers_own_apply(bench: Bench) -> None:
    bench.elect("n1")
    bench.nodes["n1"]._config = RaftConfig(result_bytes_max=0)
    bench.propose("n2", 1)
    bench.settle()
    assert bench.results["n2"] == [Result(1, 1, [b"1"])]


def test_proposal_waits_for_a_leader(bench: Bench) -> None:
    bench.propose("n2", 1)
    bench.propose("n1", 1)
    bench.settle()
    assert bench.results["n1"] == bench.results["n2"] == []
    bench.elect("n1")
    bench.settle()
    assert [result.seq for result in bench.results["n1"] + bench.results["n2"]] == [1, 1]


def test_proposal_is_applied_once_across_a_leader_change(bench: Bench) -> None:
    """n1 appends the proposal and crashes, and n2 resends it to the next leader."""
    bench.elect("n1")
    bench.propose("n2", 1, b"once")
    bench.step("n2")
    bench.deliver("n2", "n1")
    bench.step("n1")
    bench.deliver("n1", "n3")
    bench.step("n3")
    bench.crash("n1")
    bench.run(3.0)
    assert bench.results["n2"] == [Result(1, 1, [b"1"])]
    assert {bench.appliers[name].count(bench.disks[name].transaction) for name in ("n2", "n3")} == {1}


def test_cancelled_proposal_has_no_result(bench: Bench) -> None:
    bench.propose("n2", 1)
    bench.nodes["n2"].cancel(incarnation=1, seq=1)
    bench.elect("n1")
    bench.run(1.0)
    assert bench.results["n2"] == []
    assert bench.nodes["n2"].status.proposals_pending == 0


def test_pending_proposals_are_limited(bench: Bench) -> None:
    for seq in range(bench.config.proposals_pending_max):
        bench.propose("n2", seq)
    with pytest.raises(LogOverloaded):
        bench.propose("n2", 9999)
    bench.elect("n1")
    bench.settle()
    assert len(bench.results["n2"]) == bench.config.proposals_pending_max


def test_proposal_for_another_node_is_rejected(bench: Bench) -> None:
    bench.elect("n1")
    foreign = encode(Proposal(node="n3", incarnation=1, seq=1, acknowledged=0, commands=[b"x"]))
    with pytest.raises(MessageRejected, match="'n3'"):
        bench.inject("n2", "n1", {"type": "propose", "envelope": foreign})
    with must_raise(LogFatalError):
        bench.nodes["n1"].propose(decode(foreign))


def test_malformed_proposal_does_not_enter_the_log(bench: Bench) -> None:
    bench.elect("n1")
    with pytest.raises(MessageRejected):
        bench.inject("n2", "n1", {"type": "propose", "envelope": b"junk"})
    bench.settle()
    assert bench.nodes["n1"].status.last_index == 2


def test_reused_id_with_a_different_command_count_has_no_result(bench: Bench) -> None:
    """The applier returns the first proposal's replies. The entry is committed, so every node must survive it."""
    bench.elect("n1")
    bench.propose("n2", 1, b"one")
    bench.settle()
    bench.propose("n2", 1, b"one", b"two")
    bench.run(1.0)
    assert [len(result.replies) for result in bench.results["n2"]] == [1]
    assert len({node.status.applied_index for node in bench.nodes.values()}) == 1


def test_events_are_delivered_with_their_index_on_every_node(bench: Bench) -> None:
    bench.elect("n1")
    bench.propose("n2", 1, b"event:n3", b"event:", b"silent", b"event:n3")
    bench.settle()
    expected = [AppliedEvents(3, "n3", [b"event:n3", b"event:n3"]), AppliedEvents(3, "*", [b"event:"])]
    assert bench.events == dict.fromkeys(bench.members, expected)


def test_status_reports_the_log_and_the_members(bench: Bench) -> None:
    bench.elect("n1")
    for node in bench.nodes.values():
        status = node.status
        assert (status.first_index, status.leader, sorted(status.members)) == (1, "n1", ["n1", "n2", "n3"])
        assert (status.quorum, status.joined, status.is_receiving_snapshot) == (True, True, False)
        assert (status.snapshots_sent, status.snapshots_received, status.proposals_pending) == (0, 0, 0)
        assert (status.timeout_scale, status.waiting_reason, status.damaged_peers) == (1, "", {})
        assert status.log_bytes > 0 and status.last_index > 0
