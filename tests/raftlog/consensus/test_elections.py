"""Leader election: pre-vote, leader stickiness and one-way network failures."""

import logging
from collections.abc import Iterable
from typing import Any

import pytest

from raftlog.base.config import RaftConfig
from raftlog.base.errors import MessageRejected
from raftlog.base.interface import Role
from raftlog.consensus.elections import Elections, PreVotes
from tests.support.raftlog.bench import Bench, must_raise

Link = tuple[str, str]


def run_with_cuts(bench: Bench, cuts: Iterable[Link], seconds: float, *, pace: float = 0.05) -> set[tuple[str, int]]:
    """Advance the clock while dropping messages on the links in `cuts`. Return every (leader, term) seen."""
    leaders: set[tuple[str, int]] = set()
    end = bench.now + seconds
    while bench.now < end:
        bench.now += pace
        for _ in range(3):
            for name in sorted(bench.nodes):
                for source in bench.members:
                    if (source, name) in cuts:
                        bench.links[source, name].clear()
                    else:
                        bench.deliver(source, name)
                status = bench.step(name).status
                if status.role is Role.LEADER:
                    leaders.add((name, status.term))
    return leaders


def leaders_of(bench: Bench) -> list[str]:
    return [name for name, node in bench.nodes.items() if node.status.role is Role.LEADER]


def terms_of(bench: Bench) -> set[int]:
    return {node.status.term for node in bench.nodes.values()}


def without_pre_votes(core: Elections) -> bool:
    return core._may_campaign()


def remove_pre_votes(guard: Any) -> None:
    guard.remove(Elections, "_pre_vote", without_pre_votes)


def remove_stickiness(guard: Any) -> None:
    guard.remove(Elections, "_has_active_leader", lambda self: False)


def test_crashed_leader_is_replaced_before_the_election_timeout(bench: Bench) -> None:
    bench.elect("n1")
    bench.crash("n1")
    bench.run(RaftConfig().election_min_s / 2, pace=0.01)
    assert len(leaders_of(bench)) == 1


def test_follower_that_loses_its_connection_does_not_depose_the_leader(bench: Bench) -> None:
    bench.elect("n1")
    terms = terms_of(bench)
    bench.disconnect("n1", "n2")
    bench.run(3.0)
    assert (leaders_of(bench), terms_of(bench)) == (["n1"], terms)


def test_elections_and_leader_changes_are_logged(bench: Bench, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, logger="raftlog")
    bench.elect("n1")
    assert {"n1 became leader in term 1", "n2 elected leader n1 in term 1"} <= set(caplog.messages)
    caplog.clear()
    bench.run(2.0)
    assert caplog.messages == [], "a stable cluster logs nothing"
    bench.elect("n2")
    assert {"n2 became candidate in term 2", "n1 became follower in term 2"} <= set(caplog.messages)
    assert "n2 lost leader n1 in term 2" in caplog.messages


# Pre-vote.


@pytest.mark.parametrize("hears", [(), ("n3",)], ids=["nobody", "all but the leader"])
@pytest.mark.slow
def test_follower_that_cannot_receive_does_not_disrupt_the_leader(
    bench: Bench, guard: Any, hears: tuple[str, ...]
) -> None:
    """n2 can send but not receive. Without the guards, it campaigns repeatedly and deposes a leader each time."""
    remove_pre_votes(guard)
    remove_stickiness(guard)
    bench.elect("n1")
    cuts = {(source, "n2") for source in ("n1", "n3") if source not in hears}
    leaders = run_with_cuts(bench, cuts, 120.0, pace=0.1)
    with guard.verdict():
        assert leaders == {("n1", 1)}, f"{len(leaders)} leaders"


def test_partitioned_node_does_not_depose_the_leader_when_it_returns(bench: Bench, guard: Any) -> None:
    """Its connections stay open but drop every message, so it keeps trying. Its term must not increase."""
    remove_pre_votes(guard)
    bench.elect("n1")
    cuts = {(source, "n2") for source in ("n1", "n3")} | {("n2", target) for target in ("n1", "n3")}
    run_with_cuts(bench, cuts, 10.0)
    with guard.verdict():
        assert terms_of(bench) == {1}
        run_with_cuts(bench, (), 2.0)
        assert leaders_of(bench) == ["n1"]
        assert terms_of(bench) == {1}


def test_pre_vote_does_not_increase_the_term(bench: Bench) -> None:
    bench.expire_election_timer("n1")
    ready = bench.step("n1")
    assert [(peer, message.kind) for peer, message in ready.immediate] == [("n2", "pre_vote"), ("n3", "pre_vote")]
    assert not ready.held
    assert (ready.status.role, ready.status.term) == (Role.FOLLOWER, 0)
    bench.deliver("n1", "n2")
    assert bench.step("n2").status.term == 0
    bench.deliver("n2", "n1")
    ready = bench.step("n1")
    assert (ready.status.role, ready.status.term) == (Role.CANDIDATE, 1)
    assert [(message.kind, message.transfer) for _, message in ready.held] == [("request_vote", False)] * 2


def pre_vote_response(bench: Bench, requester: str, recipient: str) -> Any:
    bench.expire_election_timer(requester)
    bench.step(requester)
    bench.deliver(requester, recipient)
    *_, response = [message for _, message in bench.step(recipient).immediate if message.kind == "pre_vote_answer"]
    return response


def test_pre_vote_is_denied_while_a_leader_is_active(bench: Bench, guard: Any) -> None:
    remove_stickiness(guard)
    bench.elect("n1")
    bench.now += bench.config.election_min_s - 0.01
    bench.settle()  # delivers a heartbeat
    bench.now += bench.config.election_min_s - 0.01
    with guard.verdict():
        assert not pre_vote_response(bench, "n2", "n3").granted
        assert not pre_vote_response(bench, "n2", "n1").granted, "the leader also denies it"
    bench.links["n2", "n3"].clear()
    bench.now += 0.02
    assert pre_vote_response(bench, "n2", "n3").granted


def test_pre_vote_is_denied_to_an_older_log(bench: Bench, guard: Any) -> None:
    bench.elect("n1")
    bench.disconnect("n1", "n2")
    bench.disconnect("n2", "n3")
    bench.propose("n1", 1)
    bench.settle()
    bench.crash("n1")
    bench.connect("n2", "n3")
    bench.now += bench.config.election_max_s
    guard.remove(Elections, "_last_entry", lambda self: (0, 0))
    with guard.verdict():
        assert not pre_vote_response(bench, "n2", "n3").granted
        assert pre_vote_response(bench, "n3", "n2").granted


def test_pre_vote_rejection_propagates_a_higher_term(bench: Bench, guard: Any) -> None:
    """n2 has a higher term but an older log. n3 can win only after it adopts that term."""
    guard.remove(Elections, "_become_follower", lambda self, term: None)
    bench.elect("n1")
    bench.disconnect("n1", "n2")
    bench.disconnect("n2", "n3")
    bench.propose("n1", 1)
    bench.settle()
    bench.crash("n1")
    with bench.nodes["n2"]._context:
        bench.nodes["n2"]._core._SyncObj__setCurrentTerm(7, None)
    bench.connect("n2", "n3")
    with guard.verdict():
        bench.run(3.0)
        assert leaders_of(bench) == ["n3"]
        assert terms_of(bench) == {8}


def test_pre_vote_grant_is_valid_for_one_round() -> None:
    pre_votes = PreVotes(majority=3, round_s=1.0)
    first = pre_votes.current_round(10.0)
    pre_votes.grant("n2", first, 10.1)
    pre_votes.grant("n2", first, 10.2)
    assert not pre_votes.is_won(), "a voter counts once"
    assert pre_votes.current_round(10.9) == first, "retries stay in the same round"
    second = pre_votes.current_round(11.0)
    pre_votes.grant("n3", first, 11.1)
    assert second != first
    assert not pre_votes.is_won(), "grants from an old round do not count"
    pre_votes.grant("n2", second, 11.2)
    pre_votes.grant("n3", second, 11.3)
    assert pre_votes.is_won()
    pre_votes.reset()
    pre_votes.grant("n2", second, 11.4)
    pre_votes.grant("n3", second, 11.4)
    assert not pre_votes.is_won()


def test_heartbeat_resets_the_pre_vote_round(bench: Bench, guard: Any) -> None:
    """n2 wins its pre-vote just as n1's heartbeat arrives. Its next timeout must start a new round."""
    guard.remove(PreVotes, "reset", lambda self: None)
    bench.elect("n1")
    bench.now += bench.config.election_max_s
    assert pre_vote_response(bench, "n2", "n3").granted
    bench.step("n1")
    bench.deliver("n3", "n2")
    bench.deliver("n1", "n2")
    assert bench.step("n2").status.leader == "n1"
    bench.expire_election_timer("n2")
    with guard.verdict():
        assert bench.step("n2").status.role is Role.FOLLOWER


# Stickiness.


def vote_request(term: int, *, transfer: bool = False) -> dict[str, Any]:
    return {"type": "request_vote", "term": term, "last_log_index": 99, "last_log_term": 9, "transfer": transfer}


@pytest.mark.parametrize("recipient", ["n1", "n3"], ids=["the leader", "a follower"])
def test_vote_request_does_not_depose_an_active_leader(bench: Bench, guard: Any, recipient: str) -> None:
    remove_stickiness(guard)
    bench.elect("n1")
    bench.now += bench.config.election_min_s / 2
    with guard.verdict():
        bench.inject("n2", recipient, vote_request(5))
        ready = bench.step(recipient)
        assert ready.status.term == 1
        assert not ready.held


def test_vote_is_granted_after_the_leader_goes_silent(bench: Bench) -> None:
    bench.elect("n1")
    bench.now += bench.config.election_min_s + 0.01
    bench.inject("n2", "n3", vote_request(5))
    ready = bench.step("n3")
    assert ready.status.term == 5
    assert [message.kind for _, message in ready.held] == ["response_vote"]


def test_stickiness_ignores_a_leader_of_an_older_term(bench: Bench, guard: Any) -> None:
    """n3 just heard from the leader of term 1 but is now in term 7. It must vote, because n1 cannot lead it."""
    guard.remove(Elections, "_has_active_leader", heard_any_leader_lately)
    bench.elect("n1")
    with bench.nodes["n3"]._context:
        bench.nodes["n3"]._core._become_follower(7)
    with guard.verdict():
        bench.inject("n2", "n3", vote_request(8))
        assert [message.kind for _, message in bench.step("n3").held] == ["response_vote"]


def heard_any_leader_lately(core: Elections) -> bool:
    return core.is_leader() or core._heard_leader_at > core._clock() - core._config.election_min_s


@pytest.mark.parametrize(
    "message",
    [
        {"type": "request_vote", "term": 1, "last_log_index": 1, "last_log_term": 1},
        vote_request(1) | {"transfer": 1},
        {"type": "pre_vote", "term": 1, "round": 1, "founders": {"n1": ""}, "last_log_index": 1},
        {"type": "pre_vote", "term": 1, "round": -1, "founders": {"n1": ""}, "last_log_index": 1, "last_log_term": 1},
        {"type": "pre_vote", "term": 1, "round": 1, "founders": {}, "last_log_index": 1, "last_log_term": 1},
        {"type": "pre_vote_answer", "term": 1, "round": 1},
        {"type": "pre_vote_answer", "term": 1, "round": 1, "granted": 1},
        {"type": "timeout_now"},
        {"type": "timeout_now", "term": True},
    ],
)
def test_malformed_election_message_is_rejected(bench: Bench, message: dict[str, Any]) -> None:
    with must_raise(MessageRejected):
        bench.inject("n2", "n1", message)
    assert bench.step("n1").status.term == 0


# One-way failures.

ELECTED_S = 2 * RaftConfig().election_max_s + RaftConfig().leader_fallback_s
"""The time within which a new leader is elected after any kind of partition."""


@pytest.mark.parametrize("size", [3, 5])
def test_leader_that_cannot_receive_is_replaced(request: pytest.FixtureRequest, size: int) -> None:
    bench: Bench = request.getfixturevalue("bench" if size == 3 else "bench_of_five")
    bench.elect("n1")
    cuts = {(source, "n1") for source in bench.members}
    run_with_cuts(bench, cuts, bench.config.leader_fallback_s + 0.1)
    assert bench.nodes["n1"].status.role is not Role.LEADER
    run_with_cuts(bench, cuts, ELECTED_S - bench.config.leader_fallback_s)
    assert len(leaders_of(bench)) == 1
    assert leaders_of(bench) != ["n1"]


@pytest.mark.parametrize("size", [3, 5])
def test_leader_that_cannot_send_is_replaced(request: pytest.FixtureRequest, size: int) -> None:
    """It can still receive, so it learns of the change from the new leader."""
    bench: Bench = request.getfixturevalue("bench" if size == 3 else "bench_of_five")
    bench.elect("n1")
    run_with_cuts(bench, {("n1", target) for target in bench.members}, ELECTED_S - 0.5)
    (leader,) = leaders_of(bench)
    assert leader != "n1"
    assert bench.nodes["n1"].status.leader == leader
    bench.propose("n1", 1)
    run_with_cuts(bench, (), 1.0)
    assert leaders_of(bench) == [leader], "the new leader must survive the end of the partition"
    assert [result.seq for result in bench.results["n1"]] == [1]


def test_leader_that_reaches_only_a_minority_is_replaced(bench_of_five: Bench) -> None:
    """n2 still receives from n1 and stays loyal, but the other three form a quorum."""
    bench = bench_of_five
    bench.elect("n1")
    run_with_cuts(bench, {("n1", target) for target in ("n3", "n4", "n5")}, ELECTED_S)
    (leader,) = leaders_of(bench)
    assert leader in ("n3", "n4", "n5")
    assert bench.nodes["n1"].status.leader == leader


def test_leader_that_reaches_a_quorum_stays(bench_of_five: Bench) -> None:
    bench = bench_of_five
    bench.elect("n1")
    leaders = run_with_cuts(bench, {("n1", target) for target in ("n4", "n5")}, 10.0)
    assert leaders == {("n1", 1)}


def test_two_nodes_with_a_one_way_link_lose_their_leader_and_recover(tmp_path: Any) -> None:
    bench = Bench(tmp_path, 2)
    bench.connect_all()
    bench.elect("n1")
    run_with_cuts(bench, {("n1", "n2")}, bench.config.leader_fallback_s + 2.0)
    assert leaders_of(bench) == []
    run_with_cuts(bench, (), ELECTED_S)
    assert len(leaders_of(bench)) == 1
    bench.close()


def test_candidate_whose_votes_expired_wins_another_round_of_the_same_term(bench: Bench) -> None:
    bench.elect("n1")
    bench.crash("n1")
    bench.campaign("n2")
    bench.step("n2")
    term = bench.nodes["n2"].status.term
    bench.deliver("n2", "n3")
    bench.step("n3")
    for name in ("n2", "n3"):
        bench.nodes[name]._core.election_deadline = bench.now + 100
    bench.now += bench.config.election_max_s + 0.01
    bench.deliver("n3", "n2")
    bench.step("n2")
    assert bench.nodes["n2"].status.role is Role.CANDIDATE
    bench.settle()
    assert (bench.nodes["n2"].status.role, bench.nodes["n2"].status.term) == (Role.LEADER, term)
