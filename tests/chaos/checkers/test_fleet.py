"""Which node does what: what must not be is caught, what may be passes."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.cluster import dead_nodes_hold_no_claims, runs_match_node_tags, workers_only_execute
from chaos.checkers.verdict import Checker
from chaos.history.events import BucketsAssigned, History, Outage, VoteSent
from chaos.sim.faults import WORKER, tags_of
from chaos.sim.plan import Plan
from node.interface import Lease, Run, RunState
from tests.support.chaos.histories import EPOCH_MS, GOOD, claimed, effect, run, state

TAGS = {"n1": {"zone": "a"}, "n2": {"zone": "b"}, "w1": {"zone": "a", "gpu": "yes"}}
WANTS = run(2, run_on={"zone": "a"})
LEASE = Lease(until_ms=EPOCH_MS + 99_000, ends_ms=EPOCH_MS + 99_000, heartbeat_ms=5000, backoff_ms=1000)


def tagged(*truth: Any, calls: Any = ()) -> History:
    return replace(GOOD, truth=list(truth), calls=list(calls), states=[state([WANTS])], tags=TAGS)


def fleet(*truth: Any, votes: Any = ()) -> History:
    return replace(GOOD, truth=list(truth), votes=list(votes), workers=["w1"])


def gone(*runs: Run, from_s: float = 40.0, until_s: float = float("inf")) -> History:
    absence = Outage(node="w1", from_s=from_s, until_s=until_s, kind="down")
    return replace(GOOD, states=[state(runs)], outages=[absence])


def given(node: str) -> BucketsAssigned:
    return BucketsAssigned(index=3, node=node, count=341)


def vote(node: str) -> VoteSent:
    return VoteSent(at_s=1.0, node=node, message_type="response_vote")


HELD = run(2, RunState.CLAIMED, node="w1")

BAD: list[tuple[str, Checker, History, str]] = [
    ("a run that was handed to another zone", runs_match_node_tags, tagged(claimed(2, node="n2")), "handed to n2"),
    ("one that was run in another zone", runs_match_node_tags, tagged(calls=[effect(2, node="n2")]), "run by n2"),
    ("one on a node without tags", runs_match_node_tags, tagged(claimed(2, node="n9")), "not of its ['zone']"),
    ("a worker with buckets", workers_only_execute, fleet(given("w1")), "was given 341 buckets"),
    ("a worker that votes", workers_only_execute, fleet(votes=[vote("w1")]), "sent response_vote"),
    ("a claim of a node that is gone", dead_nodes_hold_no_claims, gone(HELD), "gone for 55 s"),
    (
        "an attempt of a node that is gone",
        dead_nodes_hold_no_claims,
        gone(run(2, RunState.RUNNING, node="w1")),
        "is held by w1",
    ),
]
GOOD_ONES: dict[str, tuple[Checker, History]] = {
    "a run in its zone": (runs_match_node_tags, tagged(claimed(2, node="n1"), claimed(2, 2, node="w1"))),
    "a run that wants nothing": (runs_match_node_tags, tagged(claimed(4, node="n2"))),
    "members with buckets": (workers_only_execute, fleet(given("n1"), votes=[vote("n2")])),
    "a worker that runs": (workers_only_execute, fleet(claimed(2, node="w1"))),
    "a claim of another": (dead_nodes_hold_no_claims, gone(run(2, RunState.CLAIMED, node="n1"))),
    "what a node ran that is gone": (dead_nodes_hold_no_claims, gone(run(2, node="w1"))),
    "what its target completes": (dead_nodes_hold_no_claims, gone(run(2, RunState.RUNNING, node="w1", lease=LEASE))),
    "a node that has just gone": (dead_nodes_hold_no_claims, gone(HELD, from_s=85.0)),
    "a node that came back": (dead_nodes_hold_no_claims, gone(HELD, until_s=60.0)),
}


@pytest.mark.parametrize(("checker", "bad", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_a_bad_history_is_caught(checker: Checker, bad: History, says: str) -> None:
    found = [str(violation) for violation in checker(bad)]
    assert any(says in one for one in found), found


@pytest.mark.parametrize(("checker", "good"), GOOD_ONES.values(), ids=GOOD_ONES)
def test_what_is_right_passes(checker: Checker, good: History) -> None:
    assert [str(violation) for violation in checker(good)] == []


def test_every_tag_is_of_a_node_that_stays() -> None:
    for workers, goes in (((), False), ((WORKER,), False), ((WORKER,), True)):
        tags = tags_of(("n1", "n2", "n3"), workers, goes=goes)
        staying = [tags[name] for name in tags if not (goes and name == WORKER)]
        assert {"gpu": "yes"}.items() <= {pair: None for one in staying for pair in one.items()}.keys()


def plan(seed: int, *faults: str) -> Plan:
    return Plan.draw(seed, nodes=3, steps=4, faults=faults)


def test_only_some_seeds_have_a_worker_and_faults_of_it() -> None:
    plans = [plan(seed, "kill", "pause", "worker") for seed in range(200)]
    assert 20 < sum(one.has_worker for one in plans) < 80
    assert all(("worker" in one.faults) is one.has_worker for one in plans)
    assert not any("worker" in plan(seed, "kill").faults for seed in range(50))
