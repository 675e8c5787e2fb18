"""Tests of the checkers for lease safety, placement, workers and resource leaks."""

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.convergence import comparable_samples, no_resource_leaks
from chaos.checkers.dispatch import (
    dead_nodes_hold_no_claims,
    revoked_tokens_get_nothing,
    workers_only_execute,
)
from chaos.checkers.leases import ended_sessions_kill_attempts, ended_sessions_start_nothing
from chaos.checkers.verdict import Checker
from chaos.history.events import BucketsAssigned, Fault, History, Outage, Sample, SessionOpened, TokenChanged, VoteSent
from chaos.sim.cluster import tags_of
from chaos.sim.faults import LEARNER
from chaos.sim.plan import Plan
from statemachine.model.records import Lease, Run, RunState
from tests.support.chaos.cases import InvalidCase, ValidCase, assert_violation, params, paused
from tests.support.chaos.histories import (
    EPOCH_MS,
    GOOD,
    claimed,
    run,
    state,
    target_call,
    target_call_end,
    with_calls,
    with_truth,
)

TAGS = {"n1": {"zone": "a"}, "n2": {"zone": "b"}, "w1": {"zone": "a", "gpu": "yes"}}
LEASE = Lease(until_ms=EPOCH_MS + 99_000, ends_ms=EPOCH_MS + 99_000, heartbeat_ms=5000, backoff_ms=1000)


def with_worker(*truth: Any, votes: Any = ()) -> History:
    return replace(GOOD, truth=list(truth), votes=list(votes), workers=["w1"])


OPENED = SessionOpened(index=1, at_s=1.0, node="w1", incarnation=1, token_id="T")
REVOKED = TokenChanged(index=2, token_id="T", exists=False)
LATER_CLAIM = replace(claimed(2, node="w1"), index=9)


def with_dead_node(*runs: Run, from_s: float = 40.0, until_s: float = float("inf")) -> History:
    outage = Outage(node="w1", from_s=from_s, until_s=until_s, kind="down")
    return replace(GOOD, states=[state(runs)], outages=[outage])


def assigned(node: str) -> BucketsAssigned:
    return BucketsAssigned(index=3, node=node, count=341)


def vote(node: str) -> VoteSent:
    return VoteSent(at_s=1.0, node=node, message_type="response_vote")


HELD = run(2, RunState.CLAIMED, node="w1")


def plan(seed: int, *faults: str) -> Plan:
    return Plan.draw(seed, nodes=3, steps=4, faults=faults)


MIB = 1024 * 1024


def sample(at_s: float, **changes: Any) -> Sample:
    values: dict[str, Any] = {
        "at_s": at_s,
        "node": "n1",
        "process": "node",
        "descriptors": 30,
        "threads": 4,
        "rss_bytes": 90 * MIB,
        "disk_bytes": 50 * MIB,
    }
    return Sample(**{**values, **changes})


def sampled(*after: Sample) -> History:
    """Return a history with baseline samples, a peak during the faults, and `after`. Faults heal at 50 s."""
    peak = sample(30.0, descriptors=900, threads=90, rss_bytes=900 * MIB)
    before = [sample(1.0, descriptors=5), sample(8.0), sample(9.0, node="n2", descriptors=40)]
    return replace(GOOD, faults=[Fault(at_s=10.0, description="kill n1")], samples=[*before, peak, *after])


def running_at_the_end(ended_s: float | None, *outages: Outage) -> History:
    """Return a history in which n1 starts an attempt shortly before its session ends at 60 s."""
    ends = [] if ended_s is None else [target_call_end(8, 2, at_s=ended_s)]
    history = replace(with_truth(claimed(8, 2)), outages=outages, call_ends=ends)
    return replace(history, calls=[target_call(8, 2, at_s=58.0)])


INVALID: list[InvalidCase] = [
    ("worker owns buckets", workers_only_execute, with_worker(assigned("w1")), "341 buckets"),
    ("claim after revocation", revoked_tokens_get_nothing, with_worker(OPENED, REVOKED, LATER_CLAIM), "got run"),
    ("session after revocation", revoked_tokens_get_nothing, with_worker(REVOKED, replace(OPENED, index=3)), "opened"),
    ("worker votes", workers_only_execute, with_worker(votes=[vote("w1")]), "sent response_vote"),
    ("claim held by a dead node", dead_nodes_hold_no_claims, with_dead_node(HELD), "down for 55 s"),
    (
        "attempt held by a dead node",
        dead_nodes_hold_no_claims,
        with_dead_node(run(2, RunState.RUNNING, node="w1")),
        "is held by w1",
    ),
    ("descriptor leak", no_resource_leaks, sampled(sample(90, descriptors=90)), "90 descriptors"),
    ("thread leak", no_resource_leaks, sampled(sample(90, threads=40)), "40 threads"),
    ("memory leak", no_resource_leaks, sampled(sample(90, rss_bytes=300 * MIB)), "rss_bytes"),
    ("disk leak", no_resource_leaks, sampled(sample(90, disk_bytes=5000 * MIB)), "bytes of disk"),
    (
        "started after the session ended",
        ended_sessions_start_nothing,
        with_calls(target_call(8, at_s=60.5)),
        "its session ended",
    ),
    ("not killed when the session ended", ended_sessions_kill_attempts, running_at_the_end(61.0), "until 61"),
    ("never killed", ended_sessions_kill_attempts, running_at_the_end(None), "until 95"),
    ("not killed on resuming", ended_sessions_kill_attempts, running_at_the_end(66.0, paused(57.0, 62.0)), "until 66"),
    (
        "resumed before the session ended",
        ended_sessions_kill_attempts,
        running_at_the_end(62.0, paused(57.0, 59.0)),
        "until 62",
    ),
    (
        "only the Raft process was suspended",
        ended_sessions_kill_attempts,
        running_at_the_end(62.0, paused(57.0, 65.0, process="log")),
        "62",
    ),
    (
        "another node was suspended",
        ended_sessions_kill_attempts,
        running_at_the_end(62.0, paused(57.0, 65.0, node="n2")),
        "until 62",
    ),
]
VALID: list[ValidCase] = [
    ("members own buckets and vote", workers_only_execute, with_worker(assigned("n1"), votes=[vote("n2")])),
    (
        "worker returns with a new token",
        revoked_tokens_get_nothing,
        with_worker(OPENED, REVOKED, replace(OPENED, index=3, token_id="U"), LATER_CLAIM),
    ),
    ("worker executes a run", workers_only_execute, with_worker(claimed(2, node="w1"))),
    ("claim of a live node", dead_nodes_hold_no_claims, with_dead_node(run(2, RunState.CLAIMED, node="n1"))),
    ("finished run of a dead node", dead_nodes_hold_no_claims, with_dead_node(run(2, node="w1"))),
    (
        "asynchronous attempt of a dead node",
        dead_nodes_hold_no_claims,
        with_dead_node(run(2, RunState.RUNNING, node="w1", lease=LEASE)),
    ),
    ("node died recently", dead_nodes_hold_no_claims, with_dead_node(HELD, from_s=85.0)),
    ("node restarted", dead_nodes_hold_no_claims, with_dead_node(HELD, until_s=60.0)),
    ("temporary peak", no_resource_leaks, sampled(sample(90), sample(91, descriptors=900))),
    ("no samples", no_resource_leaks, GOOD),
    (
        "suspended as the session ended",
        ended_sessions_start_nothing,
        replace(with_calls(target_call(8, at_s=60.5)), outages=[paused(58.0, 60.4)], preemptive_pauses=True),
    ),
    ("killed in time", ended_sessions_kill_attempts, running_at_the_end(59.9)),
    ("killed on resuming", ended_sessions_kill_attempts, running_at_the_end(65.5, paused(57.0, 65.0))),
    ("node killed", ended_sessions_kill_attempts, running_at_the_end(None, paused(59.0, 70.0, kind="down"))),
    (
        "target outlives a killed node",
        ended_sessions_kill_attempts,
        running_at_the_end(64.0, paused(59.0, 62.0, kind="down")),
    ),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []


def test_gpu_tag_is_always_on_a_node_that_stays() -> None:
    for workers, removable in (((), False), ((LEARNER,), False), ((LEARNER,), True)):
        tags = tags_of(("n1", "n2", "n3"), workers, removable=removable)
        staying = [tags[name] for name in tags if not (removable and name == LEARNER)]
        assert {"gpu": "yes"}.items() <= {pair: None for item in staying for pair in item.items()}.keys()


def test_only_seeds_with_a_learner_or_workers_have_their_faults() -> None:
    plans = [plan(seed, "kill", "pause", "learner", "worker") for seed in range(200)]
    assert 20 < sum(op.has_learner for op in plans) < 80 < 120 < sum(op.workers > 0 for op in plans) < 180
    assert all(("learner" in op.faults, "worker" in op.faults) == (op.has_learner, op.workers > 0) for op in plans)
    assert all(set(plan(seed, "kill").faults) == {"kill"} for seed in range(50))


def test_only_samples_with_a_baseline_are_counted() -> None:
    """A test that ends too soon after healing, or has no fault-free start, proves nothing about leaks."""
    assert comparable_samples(sampled(sample(90), sample(91))) == 2
    assert comparable_samples(sampled(sample(55))) == 0
    assert comparable_samples(replace(sampled(sample(90)), faults=[Fault(at_s=3.0, description="kill n1")])) == 0


def test_pause_does_not_exempt_a_run_that_became_due_during_it() -> None:
    """The node cannot have checked its lease for that run before the pause."""
    late = replace(with_calls(target_call(8, at_s=60.5)), outages=[paused(6.0, 60.4)], preemptive_pauses=True)
    assert list(ended_sessions_start_nothing(late))
