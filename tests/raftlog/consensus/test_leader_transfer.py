"""Leadership transfer."""

from typing import Any

import pytest

from raftlog.base.interface import Role
from raftlog.base.messages import VoteRequest
from raftlog.consensus.elections import Elections, LeaderTransfer
from tests.support.raftlog.bench import Bench


def leader_of(bench: Bench) -> tuple[str, int] | None:
    """Return the (leader, term) with the highest term, or None."""
    leading = [(n.status.term, name) for name, n in bench.nodes.items() if n.status.role is Role.LEADER]
    return (max(leading)[1], max(leading)[0]) if leading else None


def request_vote_without_transfer_flag(core: Elections, voter: str) -> None:
    last_term, last_index = core._last_entry()
    core._outbox.put(voter, VoteRequest(core.current_term, last_index, last_term, transfer=False))


def test_transfer_completes_without_an_election_timeout(bench: Bench, guard: Any) -> None:
    """The clock does not advance. Without the `transfer` flag, leader stickiness would deny the votes."""
    guard.remove(Elections, "_request_vote", request_vote_without_transfer_flag)
    _elect_by_timeout(bench, "n1")
    bench.nodes["n1"].transfer("n2")
    with guard.verdict():
        bench.settle()
        assert leader_of(bench) == ("n2", 2)
        assert {node.status.leader for node in bench.nodes.values()} == {"n2"}


def _elect_by_timeout(bench: Bench, name: str) -> None:
    bench.expire_election_timer(name)
    bench.settle()
    assert leader_of(bench) == (name, 1)


def test_default_target_is_the_most_up_to_date_follower(bench_of_five: Bench) -> None:
    bench = bench_of_five
    bench.elect("n1")
    for behind in ("n2", "n5"):
        bench.disconnect("n1", behind)
    bench.propose("n1", 1)
    bench.step("n1")
    bench.deliver("n1", "n3")
    bench.step("n3")
    bench.deliver("n3", "n1")
    bench.nodes["n1"].transfer()
    assert bench.nodes["n1"]._core._leader_transfer.target == "n3"
    bench.settle()
    assert leader_of(bench) == ("n3", 2)


@pytest.mark.parametrize("peer", ["n1", "n9", "n3"], ids=["itself", "unknown", "unreachable"])
def test_ineligible_target_is_not_substituted(bench: Bench, peer: str) -> None:
    bench.elect("n1")
    bench.disconnect("n1", "n3")
    bench.nodes["n1"].transfer(peer)
    assert not bench.nodes["n1"]._core.is_transferring()


def test_unresponsive_follower_is_not_chosen(bench: Bench) -> None:
    bench.elect("n1")
    bench.now += bench.config.election_min_s + 0.01
    for name in ("n1", "n3", "n1"):
        for source in ("n1", "n3"):
            bench.deliver(source, name)
        bench.step(name)
    bench.nodes["n1"].transfer()
    assert bench.nodes["n1"]._core._leader_transfer.target == "n3"


def test_transfer_on_a_follower_does_nothing(bench: Bench) -> None:
    bench.elect("n1")
    bench.nodes["n2"].transfer("n3")
    bench.settle()
    assert leader_of(bench) == ("n1", 1)


def test_target_catches_up_before_it_campaigns(bench: Bench, guard: Any) -> None:
    """n2 lacks entry 3, which n3 has, so n3 would not vote for it."""
    guard.remove(Elections, "_has_all_entries", lambda self, peer: True)
    bench.elect("n1")
    bench.propose("n1", 1)
    bench.step("n1")
    entries = bench.links["n1", "n2"].popleft()
    bench.deliver("n1", "n3")
    bench.step("n3")
    bench.nodes["n1"].transfer("n2")
    with guard.verdict():
        bench.step("n1")
        assert [message.kind for message in bench.links["n1", "n2"]].count("timeout_now") == 0
        bench.links["n1", "n2"].appendleft(entries)
        bench.settle()
        assert leader_of(bench) == ("n2", 2)
        assert bench.log("n2") == bench.log("n1")


def test_leader_appends_nothing_during_a_transfer(bench: Bench, guard: Any) -> None:
    """Under load, the target would otherwise never catch up. The new leader appends the delayed proposals."""
    guard.remove(Elections, "is_transferring", lambda self: False)
    bench.elect("n1")
    bench.nodes["n1"].transfer("n2")
    with guard.verdict():
        for seq in range(1, 11):
            bench.propose("n1", seq)
            for name in ("n1", "n2", "n3", "n1"):
                bench.step(name)
                for target in bench.members:
                    bench.deliver(name, target, 1)
        bench.settle()
        assert leader_of(bench) == ("n2", 2)
        assert [result.seq for result in bench.results["n1"]] == list(range(1, 11))
        assert bench.log("n2")[2][1] == 2, "no entry of term 1 may follow the request"


def test_leader_resumes_if_the_transfer_times_out(bench: Bench, guard: Any) -> None:
    """n2 disconnects during the transfer. Proposals wait for the minimum election timeout and then proceed."""
    guard.remove(LeaderTransfer, "end", lambda self: None)
    bench.elect("n1")
    leader = bench.nodes["n1"]
    leader.transfer("n2")
    bench.step("n1")
    bench.disconnect("n1", "n2")
    bench.disconnect("n2", "n3")
    bench.propose("n1", 1)
    bench.propose("n3", 1)
    bench.settle()
    assert not bench.results["n1"]
    assert leader.next_deadline() > bench.now, "the leader must not spin"
    with guard.verdict():
        bench.run(bench.config.election_min_s + 0.1)
        assert leader_of(bench) == ("n1", 1)
        assert [result.seq for result in bench.results["n1"]] == [1]
        assert [result.seq for result in bench.results["n3"]] == [1]


@pytest.mark.parametrize(("pause_s", "leads"), [(0.1, False), (2.0, True)])
def test_leader_steps_down_if_an_immediate_retry_fails_too(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, pause_s: float, leads: bool
) -> None:
    monkeypatch.setattr("raftlog.consensus.core.Core._has_all_entries", lambda self, peer: False)
    bench.elect("n1")
    step, readies = bench.nodes["n1"].step, []

    def step_and_note():
        readies.append(step())
        return readies[-1]

    monkeypatch.setattr(bench.nodes["n1"], "step", step_and_note)
    for _ in range(2):
        bench.nodes["n1"].transfer()
        bench.run(bench.config.election_min_s + pause_s)
    assert (bench.nodes["n1"].status.leader == "n1") == leads
    assert sum(ready.resets_connections for ready in readies) == (0 if leads else 1)


def test_next_deadline_includes_the_transfer_timeout(bench: Bench) -> None:
    bench.elect("n1")
    bench.nodes["n1"].transfer("n2")
    bench.step("n1")
    ends_at = bench.now + bench.config.election_min_s
    bench.now = ends_at - 0.01
    bench.step("n1")
    assert bench.now < bench.nodes["n1"].next_deadline() <= ends_at + 0.002


def test_second_request_does_not_extend_a_transfer(bench: Bench) -> None:
    bench.elect("n1")
    bench.disconnect("n1", "n3")
    bench.nodes["n1"].transfer("n2")
    ends_at = bench.nodes["n1"]._core._leader_transfer.ends_at
    bench.now += 0.3
    bench.nodes["n1"].transfer("n2")
    assert bench.nodes["n1"]._core._leader_transfer.ends_at == ends_at


def test_stepping_down_ends_the_transfer(bench: Bench) -> None:
    bench.elect("n1")
    bench.nodes["n1"].transfer("n2")
    with bench.nodes["n1"]._context:
        bench.nodes["n1"]._core._become_follower(7)
    bench.step("n1")
    assert not bench.nodes["n1"]._core.is_transferring()


@pytest.mark.parametrize(
    ("sender", "term"), [("n3", 1), ("n1", 0), ("n1", 2)], ids=["a follower", "an older term", "a newer term"]
)
def test_timeout_now_is_accepted_only_from_the_current_leader(bench: Bench, guard: Any, sender: str, term: int) -> None:
    guard.remove(Elections, "_on_timeout_now", lambda self, node, message: setattr(self, "_forced_campaign", True))
    bench.elect("n1")
    order = {"type": "timeout_now", "term": term}
    with guard.verdict():
        bench.inject(sender, "n2", order)
        assert bench.step("n2").status.role is Role.FOLLOWER


def test_timeout_now_is_not_deferred(bench: Bench, guard: Any) -> None:
    """n2 is isolated when it receives timeout_now. A deferred campaign would depose the leader when n2 returns."""
    guard.remove(Elections, "_clear_forced_campaign", lambda self: None)
    bench.elect("n1")
    order = {"type": "timeout_now", "term": 1}
    bench.inject("n1", "n2", order)
    bench.disconnect("n1", "n2")
    bench.disconnect("n2", "n3")
    bench.step("n2")
    with guard.verdict():
        bench.connect("n1", "n2")
        bench.connect("n2", "n3")
        bench.now += 0.2
        bench.settle()
        assert leader_of(bench) == ("n1", 1)


def test_heartbeat_after_timeout_now_does_not_delay_the_campaign(bench: Bench, guard: Any) -> None:
    guard.remove(Elections, "_start_forced_campaign", lambda self: None)
    _elect_by_timeout(bench, "n1")
    bench.nodes["n1"].transfer("n2")
    bench.step("n1")
    bench.now += 0.2
    bench.step("n1")
    assert [message.kind for message in bench.links["n1", "n2"]] == ["timeout_now", "append_entries"]
    bench.deliver("n1", "n2")
    with guard.verdict():
        assert bench.step("n2").status.role is Role.CANDIDATE


def test_acknowledged_writes_survive_transfers(bench: Bench) -> None:
    bench.elect("n1")
    for seq in range(1, 21):
        bench.propose("n1", seq)
        if seq % 5 == 0:
            (name, _) = leader_of(bench) or ("", 0)
            bench.nodes[name].transfer()
        bench.settle()
    assert [result.seq for result in bench.results["n1"]] == list(range(1, 21))
    assert leader_of(bench) is not None
    assert len(set(bench.digests().values())) == 1
    assert bench.appliers["n1"].count(bench.disks["n1"].transaction) == 20
