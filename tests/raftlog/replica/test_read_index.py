from typing import Any

import pytest

from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogOverloaded
from raftlog.base.interface import Role
from raftlog.consensus.core import Core
from raftlog.replica.read_index import REQUESTS_IN_FLIGHT_MAX, LeaderReads, LocalReads, ReadState
from tests.support.raftlog.bench import Bench

CONFIG = RaftConfig()
ROUTE = ("n2", 1, 1)


def requested(local: LocalReads, now: float, route: tuple[str, int, int] = ROUTE) -> int:
    round_number = local.take_round(now, route)
    assert round_number is not None
    return round_number


def test_reads_of_one_step_share_a_round() -> None:
    local = LocalReads(CONFIG, incarnation=1)
    local.add(1)
    local.add(2)
    first = requested(local, 10.0)
    assert local.take_round(10.0, ROUTE) is None
    local.confirm(first, 7)
    assert local.take_completed(6) == []
    assert local.take_completed(7) == [ReadState(1, 7), ReadState(2, 7)]
    assert local.take_completed(7) == []


def test_response_confirms_earlier_rounds_but_not_later_ones() -> None:
    local = LocalReads(CONFIG, incarnation=1)
    local.add(1)
    requested(local, 10.0)
    local.add(2)
    second = requested(local, 10.0)
    local.add(3)
    requested(local, 10.0)
    local.confirm(second, 5)
    assert [passed.read_id for passed in local.take_completed(9)] == [1, 2]


def test_round_is_resent_when_overdue_or_on_a_new_route() -> None:
    local = LocalReads(CONFIG, incarnation=1)
    local.add(1)
    first = requested(local, 10.0)
    assert local.next_deadline() == 10.0 + CONFIG.retry_s
    assert local.take_round(10.0 + CONFIG.retry_s - 0.01, ROUTE) is None
    assert requested(local, 10.0 + CONFIG.retry_s) == first
    assert requested(local, 10.8, ("n3", 2, 1)) == first
    local.confirm(first, 3)
    assert local.next_deadline() == float("inf")


def test_response_to_an_earlier_incarnation_is_ignored() -> None:
    """Its index was confirmed before the new request was made."""
    previous = LocalReads(CONFIG, incarnation=1)
    rounds = []
    for read_id in range(100):
        previous.add(read_id)
        rounds.append(requested(previous, 10.0))
    local = LocalReads(CONFIG, incarnation=2)
    local.add(1)
    requested(local, 10.0)
    for late in rounds:
        local.confirm(late, 3)
    assert local.take_completed(9) == []


def test_pending_reads_are_limited() -> None:
    local = LocalReads(CONFIG, incarnation=1)
    for read_id in range(CONFIG.reads_pending_max):
        local.add(read_id)
    with pytest.raises(LogOverloaded):
        local.add(-1)


def test_leader_confirms_echoed_requests_in_order() -> None:
    leader = LeaderReads()
    leader.add("n1", 1)
    leader.number(read_index=10, append_seq=5)
    leader.add("n2", 7)
    leader.add("n2", 8)
    leader.number(read_index=12, append_seq=6)
    assert leader.wanted_seq() == 6
    confirmed = leader.take_confirmed(lambda seq: seq <= 5)
    assert [(request.origin, request.round_number, request.read_index) for request in confirmed] == [("n1", 1, 10)]
    confirmed = leader.take_confirmed(lambda seq: True)
    assert [(request.origin, request.round_number, request.read_index) for request in confirmed] == [("n2", 8, 12)]
    assert leader.wanted_seq() == 0


def test_leaders_requests_in_flight_are_limited() -> None:
    leader = LeaderReads()
    for number in range(REQUESTS_IN_FLIGHT_MAX + 50):
        leader.add("n2", number)
        leader.number(read_index=1, append_seq=number)
    confirmed = leader.take_confirmed(lambda seq: True)
    assert len(confirmed) == REQUESTS_IN_FLIGHT_MAX
    leader.number(read_index=1, append_seq=9999)
    assert [request.round_number for request in leader.take_confirmed(lambda seq: True)] == [
        REQUESTS_IN_FLIGHT_MAX + 49
    ]


def test_reset_discards_the_leaders_requests() -> None:
    leader = LeaderReads()
    leader.add("n2", 1)
    leader.number(read_index=1, append_seq=1)
    leader.add("n3", 1)
    leader.reset()
    leader.number(read_index=1, append_seq=1)
    assert leader.take_confirmed(lambda seq: True) == []


# With a cluster.


def test_read_is_confirmed_only_by_responses_to_later_appends(bench: Bench, guard: Any) -> None:
    """n1 may have been deposed unknowingly. Responses to its earlier messages do not prove that it still leads."""
    guard.remove(Core, "is_echoed", lambda self, seq: True)
    bench.elect("n1")
    bench.now += 0.2
    bench.step("n1")
    bench.deliver("n1", "n2")
    bench.step("n2")
    bench.disconnect("n1", "n3")
    late_responses = bench.links["n2", "n1"]
    assert late_responses
    bench.nodes["n1"].request_read_index(1)
    with guard.verdict():
        bench.step("n1")
        bench.deliver("n2", "n1", 1)
        bench.step("n1")
        assert bench.read_states["n1"] == []
    bench.settle()
    assert [read.read_id for read in bench.read_states["n1"]] == [1]


def test_new_leader_serves_no_read_before_applying_its_no_op(bench: Bench, guard: Any) -> None:
    """n1 acknowledged entry 3, but the new leader n2 does not yet know that it is committed."""
    guard.remove(Core, "has_applied_own_term", lambda self: self.is_leader())
    bench.elect("n1")
    bench.propose("n1", 1)
    bench.step("n1")
    for name in ("n2", "n3"):
        bench.deliver("n1", name)
        bench.step(name)
        bench.deliver(name, "n1")
    bench.step("n1")
    assert [result.seq for result in bench.results["n1"]] == [1]
    bench.disconnect("n1", "n2")
    bench.disconnect("n1", "n3")
    bench.campaign("n2")
    bench.step("n2")
    bench.deliver("n2", "n3")
    bench.step("n3")
    bench.deliver("n3", "n2")
    bench.nodes["n2"].request_read_index(1)
    status = bench.step("n2").status
    assert (status.role, status.commit_index) == (Role.LEADER, 2)
    with guard.verdict():
        bench.settle()
        ((_, read_index),) = bench.read_states["n2"]
        assert read_index >= 3


def test_follower_completes_a_read_after_applying_its_index(bench: Bench) -> None:
    bench.elect("n1")
    for seq in range(1, 4):
        bench.propose("n1", seq)
    bench.step("n1")
    bench.deliver("n1", "n3")
    bench.step("n3")
    bench.deliver("n3", "n1")
    bench.step("n1")
    assert bench.nodes["n1"].status.applied_index == 5
    bench.links["n1", "n2"].clear()  # n2 never receives the entries
    bench.nodes["n2"].request_read_index(9)
    bench.step("n2")
    bench.deliver("n2", "n1")
    bench.step("n1")
    responses_before = [message for message in bench.links["n1", "n2"] if message.kind == "barrier_result"]
    assert responses_before == []
    bench.run(1.0)
    assert bench.read_states["n2"] == [ReadState(9, 5)]


def test_read_waits_for_a_quorum(bench: Bench) -> None:
    bench.elect("n1")
    bench.disconnect("n1", "n2")
    bench.disconnect("n1", "n3")
    bench.nodes["n1"].request_read_index(1)
    bench.nodes["n1"].request_read_index(2)
    bench.run(3.0)
    assert bench.read_states["n1"] == []
    bench.connect_all()
    bench.run(3.0)
    assert [read.read_id for read in bench.read_states["n1"]] == [1, 2]


def test_read_survives_a_leader_change(bench: Bench) -> None:
    bench.elect("n1")
    bench.nodes["n3"].request_read_index(1)
    bench.step("n3")
    bench.crash("n1")
    bench.run(3.0)
    assert [read.read_id for read in bench.read_states["n3"]] == [1]
