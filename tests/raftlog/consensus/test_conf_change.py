"""Membership changes: one at a time, effective on append and reverted on truncation."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgpack
import pytest

from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogStartError, MembershipChangeBusy, MembershipChangeRejected, MessageRejected
from raftlog.base.interface import Role
from raftlog.base.members import CHANGE
from raftlog.consensus import conf_change, guards
from raftlog.consensus.core import Core
from raftlog.storage.membership_log import MembershipLog
from tests.support.raftlog.bench import Bench, must_raise

FOUR = ("n1", "n2", "n3", "n4")


@pytest.fixture
def led(tmp_path: Path) -> Iterator[Bench]:
    """Three members with short logs, led by n1, and the learner n4."""
    bench = Bench(tmp_path, config=RaftConfig(log_keep_entries=10))
    bench.start("n4", bootstrap=False, peers=FOUR)
    bench.connect_all()
    bench.elect("n1")
    bench.run(0.5)
    yield bench
    bench.close()


def change(bench: Bench, node: str, address: str | None) -> None:
    bench.nodes["n1"].change_member(node, address)
    bench.run(0.3)


def test_adding_a_member_again_records_its_new_address(led: Bench) -> None:
    change(led, "n2", "moved:7101")
    for name in ("n1", "n3"):
        assert led.nodes[name].peers_to_connect()["n2"] == "moved:7101"
        assert led.nodes[name].status.members == ("n1", "n2", "n3")
    assert commits(led, "n1")


def commits(bench: Bench, name: str, seq: int = 1000) -> bool:
    bench.propose(name, seq)
    bench.run(5.0)
    return seq in [result.seq for result in bench.results[name]]


def members_of_all(bench: Bench) -> set[tuple[str, ...]]:
    return {node.status.members for node in bench.nodes.values()}


def write_past_compaction(bench: Bench) -> None:
    for seq in range(1, 60):
        bench.propose("n1", seq)
        bench.run(0.05)


def test_node_cannot_become_a_member_through_its_own_peer_list(bench: Bench, guard: Any) -> None:
    guard.remove(MembershipLog, "adopt_initial_members", lambda self, initial_members: None)
    guard.remove(Core, "_check_initial_members", lambda self, peer, initial_members: None)
    bench.elect("n1")
    for _ in ("first start", "restart"):
        bench.start("n4", bootstrap=False, peers=("n1", "n4"))
        bench.connect_all()
        bench.run(0.5)
        with guard.verdict():
            assert members_of_all(bench) == {bench.members}
        bench.crash("n4")


def test_added_member_counts_toward_the_quorum(led: Bench) -> None:
    change(led, "n4", "n4:1")
    assert members_of_all(led) == {FOUR}
    assert led.nodes["n2"].peers_to_connect()["n4"] == "n4:1"
    led.crash("n2")
    assert commits(led, "n1", 1)
    led.crash("n4")
    assert not commits(led, "n1", 2), "two of four"


def test_removed_member_becomes_a_learner(led: Bench) -> None:
    change(led, "n3", None)
    assert members_of_all(led) == {("n1", "n2")}
    assert commits(led, "n3")
    led.campaign("n3")
    assert led.step("n3").status.role is Role.FOLLOWER
    led.crash("n2")
    assert not commits(led, "n1")


def test_cluster_shrinks_to_one_member_and_grows_again(led: Bench) -> None:
    for node in ("n2", "n3"):
        change(led, node, None)
        led.crash(node)
    assert commits(led, "n1")
    change(led, "n4", "n4:1")
    assert led.elect("n4").status.members == ("n1", "n4")


def test_redundant_change_appends_no_entry(led: Bench) -> None:
    change(led, "n2", "n2:1")  # The bench's initial members have no address.
    before = led.log("n1")
    change(led, "n2", "n2:1")
    change(led, "n4", None)
    assert led.log("n1") == before


def test_change_takes_effect_on_append(led: Bench, guard: Any) -> None:
    guard.remove(Core, "_sync_membership", lambda self: None)
    led.nodes["n1"].change_member("n4", "n4:1")
    led.step("n1")
    led.crash("n3")
    led.crash("n4")
    led.settle()
    with guard.verdict():
        assert led.nodes["n1"].status.members == led.members, "committed by only two of four"


def test_truncated_change_is_reverted(led: Bench, guard: Any) -> None:
    guard.remove(MembershipLog, "truncated", lambda self, index: None)
    led.nodes["n1"].change_member("n3", None)
    led.step("n1")
    led.crash("n1")
    led.elect("n2")
    led.start("n1")
    led.connect_all()
    led.run(0.5)
    with guard.verdict():
        assert members_of_all(led) == {led.members}


def test_only_one_change_is_in_progress_at_a_time(led: Bench, guard: Any) -> None:
    """After two removals, n1 alone would be a quorum, and so would n2 and n3, which know of neither."""
    guard.remove(Core, "_has_uncommitted_change", lambda self: False)
    led.nodes["n1"].change_member("n3", None)
    led.step("n1")
    with guard.verdict(), must_raise(MembershipChangeBusy):
        led.nodes["n1"].change_member("n2", None)


def test_change_waits_until_the_leader_commits_its_no_op(led: Bench, guard: Any) -> None:
    guard.remove(Core, "has_applied_own_term", lambda self: self.is_leader())
    led.campaign("n2")
    for source, target in (("n2", "n1"), ("n1", "n2")) * 2:
        led.step(source)
        led.deliver(source, target)
    with guard.verdict(), must_raise(MembershipChangeBusy):
        led.nodes["n2"].change_member("n3", None)


def test_removed_member_does_not_receive_its_uncommitted_removal(led: Bench, guard: Any) -> None:
    guard.remove(Core, "_must_withhold_entries", lambda self, peer: False)
    led.nodes["n1"].change_member("n3", None)
    led.step("n1")
    led.deliver("n1", "n3")
    led.crash("n1")
    with guard.verdict():
        assert commits(led, "n2")


def test_node_that_missed_a_change_votes_for_an_unknown_member(led: Bench) -> None:
    led.crash("n3")
    change(led, "n4", "n4:1")
    change(led, "n2", None)
    led.crash("n1")
    led.crash("n2")
    led.start("n3")
    led.connect_all()
    assert commits(led, "n3")
    assert members_of_all(led) == {("n1", "n3", "n4")}


def test_snapshot_carries_the_membership(led: Bench, guard: Any) -> None:
    guard.remove(MembershipLog, "installed", lambda self, index, members: None)
    led.crash("n3")
    change(led, "n4", "n4:1")
    write_past_compaction(led)
    led.start("n3")
    led.connect_all()
    led.run(2.0)
    assert led.nodes["n3"].status.snapshots_received == 1
    with guard.verdict():
        assert members_of_all(led) == {FOUR}


@pytest.mark.slow
@pytest.mark.parametrize("peers", [("n1", "n2", "n3"), FOUR, ("n2",)])
def test_stored_membership_overrides_peers_after_a_restart(led: Bench, peers: tuple[str, ...]) -> None:
    for address in ("n4:1", None, "n4:2"):
        change(led, "n4", address)
    write_past_compaction(led)
    led.crash("n2")
    node = led.start("n2", peers=peers)
    assert node.status.members == FOUR
    assert len(node._meta.member_changes()) == 1, "old changes are compacted with the log"


def test_only_a_removed_member_can_restart_as_a_worker(led: Bench) -> None:
    change(led, "n3", None)
    led.crash("n3")
    led.start("n3", bootstrap=False, peers=("n1", "n2"))
    led.crash("n2")
    with pytest.raises(LogStartError, match="n2 is a member"):
        led.start("n2", bootstrap=False, peers=("n1",))


@pytest.mark.parametrize(
    ("node", "address", "reason"),
    [
        ("n1", None, "n1 is the leader"),
        ("n2", None, "quorum without n3"),
        ("n5", "n5:1", "has not caught up"),
        ("n4", "nowhere", "host:port"),
    ],
)
def test_unsafe_change_is_rejected(led: Bench, node: str, address: str | None, reason: str) -> None:
    led.crash("n3")
    with pytest.raises(MembershipChangeRejected, match=reason):
        led.nodes["n1"].change_member(node, address)
    assert commits(led, "n1")


def test_node_restarted_with_only_itself_as_peer_has_no_quorum(led: Bench, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    led.crash("n2")
    led.start("n2", peers=("n2",))
    assert not commits(led, "n2")
    assert any("--peers" in line and "n1, n2, n3" in line for line in caplog.messages)


@pytest.mark.parametrize(("source", "target"), [("n1", "n5"), ("n5", "n1")])
def test_node_with_different_initial_members_is_rejected(led: Bench, guard: Any, source: str, target: str) -> None:
    """Two such nodes and one real member would be a quorum of five, while the other two are a quorum of three."""
    guard.remove(Core, "_check_initial_members", lambda self, peer, initial_members: None)
    led.start("n5", bootstrap=True, peers=(*FOUR, "n5"))
    led.connect_all()
    led.expire_election_timer("n5")
    led.step(source)
    with guard.verdict(), must_raise(MessageRejected):
        led.deliver(source, target)


def test_learner_discovers_a_newly_added_leader(led: Bench) -> None:
    change(led, "n4", "n4:1")
    led.elect("n4")
    worker = led.start("w1", bootstrap=False)
    led.connect("w1", "n2")
    led.run(0.3)
    assert worker.peers_to_connect()["n4"] == "n4:1"


def test_worker_with_a_members_id_does_not_count_toward_commits(led: Bench) -> None:
    led.crash("n3")
    shutil.rmtree(led.root / "n3")
    led.start("n3", bootstrap=False, peers=("n1", "n2"))
    led.connect_all()
    led.run(1.0)
    led.crash("n2")
    assert not commits(led, "n1")


def test_lagging_learner_is_not_promoted(led: Bench) -> None:
    for seq in range(1, 40):
        led.propose("n1", seq, bytes(200_000))
        led.step("n1")
    with pytest.raises(MembershipChangeRejected, match="has not caught up"):
        led.nodes["n1"].change_member("n4", "n4:1")


def test_change_is_dropped_if_its_quorum_is_lost_before_the_tick(led: Bench) -> None:
    led.nodes["n1"].change_member("n3", None)
    led.crash("n2")
    assert commits(led, "n1")


def test_repeating_a_pending_change_is_accepted(led: Bench) -> None:
    for _ in range(2):
        led.nodes["n1"].change_member("n4", "n4:1")
        led.step("n1")
    led.settle()
    assert members_of_all(led) == {FOUR}


def test_member_count_is_limited(led: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(conf_change, "MEMBERS_MAX", 3)
    with pytest.raises(MembershipChangeRejected, match="3 members"):
        led.nodes["n1"].change_member("n4", "n4:1")


@pytest.mark.parametrize("members", [{}, ["n1"], {"": ""}, {"n1": 1}, {"n1": "nowhere"}, {b"n1": ""}, {1: ""}])
def test_change_entry_with_invalid_members_is_rejected(members: object) -> None:
    assert not guards.is_payload(CHANGE + msgpack.packb(members), RaftConfig())
