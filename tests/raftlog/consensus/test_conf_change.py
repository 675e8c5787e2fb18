"""Members change by entries of the log, one at a time, effective on append, undone on truncation (trap 12).

A test that takes `guard` runs again with its guard removed, and must fail then."""

from __future__ import annotations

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
from raftlog.storage.membership_log import Roster
from tests.support.raftlog.bench import Bench, must_raise

FOUR = ("n1", "n2", "n3", "n4")


@pytest.fixture
def led(tmp_path: Path) -> Iterator[Bench]:
    """n1 leads three members that keep little of their logs; n4 follows."""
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


def commits(bench: Bench, name: str, seq: int = 1000) -> bool:
    bench.propose(name, seq)
    bench.run(5.0)
    return seq in [result.seq for result in bench.results[name]]


def members_of_all(bench: Bench) -> set[tuple[str, ...]]:
    return {node.status.members for node in bench.nodes.values()}


def outlast_the_log(bench: Bench) -> None:
    for seq in range(1, 60):
        bench.propose("n1", seq)
        bench.run(0.05)


def test_naming_itself_makes_nobody_a_member(bench: Bench, guard: Any) -> None:
    guard.remove(Roster, "heard_founders", lambda self, founders: None)
    guard.remove(Core, "_check_founders", lambda self, peer, founders: None)
    bench.elect("n1")
    for _ in ("first start", "restart"):
        bench.start("n4", bootstrap=False, peers=("n1", "n4"))
        bench.connect_all()
        bench.run(0.5)
        with guard.verdict():
            assert members_of_all(bench) == {bench.members}
        bench.crash("n4")


def test_who_is_added_counts(led: Bench) -> None:
    change(led, "n4", "n4:1")
    assert members_of_all(led) == {FOUR}
    assert led.nodes["n2"].to_reach()["n4"] == "n4:1"
    led.crash("n2")
    assert commits(led, "n1", 1)
    led.crash("n4")
    assert not commits(led, "n1", 2), "two of four"


def test_who_is_removed_follows_and_counts_no_more(led: Bench) -> None:
    change(led, "n3", None)
    assert members_of_all(led) == {("n1", "n2")}
    assert commits(led, "n3")
    led.stand("n3")
    assert led.step("n3").status.role is Role.FOLLOWER
    led.crash("n2")
    assert not commits(led, "n1")


def test_a_cluster_shrinks_to_one_and_grows_again(led: Bench) -> None:
    for node in ("n2", "n3"):
        change(led, node, None)
        led.crash(node)
    assert commits(led, "n1")
    change(led, "n4", "n4:1")
    assert led.elect("n4").status.members == ("n1", "n4")


def test_what_is_so_already_is_no_entry(led: Bench) -> None:
    before = led.log("n1")
    change(led, "n2", "n2:1")
    change(led, "n4", None)
    assert led.log("n1") == before


def test_trap_12_a_change_counts_from_its_append(led: Bench, guard: Any) -> None:
    guard.remove(Core, "_follow_roster", lambda self: None)
    led.nodes["n1"].change_member("n4", "n4:1")
    led.step("n1")
    led.crash("n3")
    led.crash("n4")
    led.settle()
    with guard.verdict():
        assert led.nodes["n1"].status.members == led.members, "two of four have committed it"


def test_trap_12_a_change_that_is_cut_off_is_undone(led: Bench, guard: Any) -> None:
    guard.remove(Roster, "truncated", lambda self, index: None)
    led.nodes["n1"].change_member("n3", None)
    led.step("n1")
    led.crash("n1")
    led.elect("n2")
    led.start("n1")
    led.connect_all()
    led.run(0.5)
    with guard.verdict():
        assert members_of_all(led) == {led.members}


def test_trap_12_one_change_at_a_time(led: Bench, guard: Any) -> None:
    """After two n1 would be a majority alone, and n2 and n3, who know of neither, another."""
    guard.remove(Core, "_is_changing", lambda self: False)
    led.nodes["n1"].change_member("n3", None)
    led.step("n1")
    with guard.verdict(), must_raise(MembershipChangeBusy):
        led.nodes["n1"].change_member("n2", None)


def test_trap_12_no_change_before_the_leaders_own_entry_is_committed(led: Bench, guard: Any) -> None:
    guard.remove(Core, "has_applied_own_term", lambda self: self.is_leader())
    led.stand("n2")
    for source, target in (("n2", "n1"), ("n1", "n2")) * 2:
        led.step(source)
        led.deliver(source, target)
    with guard.verdict(), must_raise(MembershipChangeBusy):
        led.nodes["n2"].change_member("n3", None)


def test_who_is_removed_does_not_hear_of_it_alone(led: Bench, guard: Any) -> None:
    guard.remove(Core, "_must_wait", lambda self, peer: False)
    led.nodes["n1"].change_member("n3", None)
    led.step("n1")
    led.deliver("n1", "n3")
    led.crash("n1")
    with guard.verdict():
        assert commits(led, "n2")


def test_who_missed_a_change_votes_for_a_member_that_it_does_not_know(led: Bench) -> None:
    led.crash("n3")
    change(led, "n4", "n4:1")
    change(led, "n2", None)
    led.crash("n1")
    led.crash("n2")
    led.start("n3")
    led.connect_all()
    assert commits(led, "n3")
    assert members_of_all(led) == {("n1", "n3", "n4")}


def test_a_copy_of_the_state_brings_its_members(led: Bench, guard: Any) -> None:
    guard.remove(Roster, "installed", lambda self, index, members: None)
    led.crash("n3")
    change(led, "n4", "n4:1")
    outlast_the_log(led)
    led.start("n3")
    led.connect_all()
    led.run(2.0)
    assert led.nodes["n3"].status.snapshots_received == 1
    with guard.verdict():
        assert members_of_all(led) == {FOUR}


@pytest.mark.parametrize("peers", [("n1", "n2", "n3"), FOUR, ("n2",)])
def test_after_a_restart_the_store_says_who_the_members_are(led: Bench, peers: tuple[str, ...]) -> None:
    for address in ("n4:1", None, "n4:2"):
        change(led, "n4", address)
    outlast_the_log(led)
    led.crash("n2")
    node = led.start("n2", peers=peers)
    assert node.status.members == FOUR
    assert len(node._meta.member_changes()) == 1, "what is past goes with the log"


def test_only_who_was_removed_may_come_back_as_a_worker(led: Bench) -> None:
    change(led, "n3", None)
    led.crash("n3")
    led.start("n3", bootstrap=False, peers=("n1", "n2"))
    led.crash("n2")
    with pytest.raises(LogStartError, match="n2 is a member"):
        led.start("n2", bootstrap=False, peers=("n1",))


@pytest.mark.parametrize(
    ("node", "address", "reason"),
    [
        ("n1", None, "hand the leadership over"),
        ("n2", None, "no majority would be left without n3"),
        ("n5", "n5:1", "has not caught up"),
        ("n4", "nowhere", "host:port"),
    ],
)
def test_what_would_stop_the_cluster_is_refused(led: Bench, node: str, address: str | None, reason: str) -> None:
    led.crash("n3")
    with pytest.raises(MembershipChangeRejected, match=reason):
        led.nodes["n1"].change_member(node, address)
    assert commits(led, "n1")


def test_a_node_that_names_itself_alone_is_no_majority(led: Bench, caplog: pytest.LogCaptureFixture) -> None:
    led.crash("n2")
    led.start("n2", peers=("n2",))
    assert not commits(led, "n2")
    assert "the members are n1, n2, n3, whatever --peers says" in caplog.text


@pytest.mark.parametrize(("source", "target"), [("n1", "n5"), ("n5", "n1")])
def test_who_was_bootstrapped_with_other_peers_is_refused(led: Bench, guard: Any, source: str, target: str) -> None:
    """Two such and one true member would be a majority of five, beside the other two of three."""
    guard.remove(Core, "_check_founders", lambda self, peer, founders: None)
    led.start("n5", bootstrap=True, peers=(*FOUR, "n5"))
    led.connect_all()
    led.lose_patience("n5")
    led.step(source)
    with guard.verdict(), must_raise(MessageRejected):
        led.deliver(source, target)


def test_who_missed_the_leaders_being_added_is_told_where_to_call(led: Bench) -> None:
    change(led, "n4", "n4:1")
    led.elect("n4")
    worker = led.start("w1", bootstrap=False)
    led.connect("w1", "n2")
    led.run(0.3)
    assert worker.to_reach()["n4"] == "n4:1"


def test_a_worker_under_a_members_id_helps_to_commit_nothing(led: Bench) -> None:
    led.crash("n3")
    shutil.rmtree(led.root / "n3")
    led.start("n3", bootstrap=False, peers=("n1", "n2"))
    led.connect_all()
    led.run(1.0)
    led.crash("n2")
    assert not commits(led, "n1")


def test_who_is_far_behind_is_not_added(led: Bench) -> None:
    for seq in range(1, 40):
        led.propose("n1", seq, bytes(200_000))
        led.step("n1")
    with pytest.raises(MembershipChangeRejected, match="has not caught up"):
        led.nodes["n1"].change_member("n4", "n4:1")


def test_a_change_is_dropped_whose_majority_goes_before_the_tick(led: Bench) -> None:
    led.nodes["n1"].change_member("n3", None)
    led.crash("n2")
    assert commits(led, "n1")


def test_asking_again_for_what_is_under_way_is_no_refusal(led: Bench) -> None:
    for _ in range(2):
        led.nodes["n1"].change_member("n4", "n4:1")
        led.step("n1")
    led.settle()
    assert members_of_all(led) == {FOUR}


def test_members_have_a_limit(led: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(conf_change, "MEMBERS_MAX", 3)
    with pytest.raises(MembershipChangeRejected, match="3 members at most"):
        led.nodes["n1"].change_member("n4", "n4:1")


@pytest.mark.parametrize("members", [{}, ["n1"], {"": ""}, {"n1": 1}, {"n1": "nowhere"}, {b"n1": ""}, {1: ""}])
def test_an_entry_that_names_no_members_is_refused(members: object) -> None:
    assert not guards.is_payload(CHANGE + msgpack.packb(members), RaftConfig())
