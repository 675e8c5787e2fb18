"""Tests of the concurrency group checkers."""

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.groups import groups_stay_within_max_concurrent as concurrency
from chaos.checkers.groups import groups_stay_within_rate as rate
from chaos.checkers.groups import lock_tokens_increase as tokens
from chaos.checkers.groups import paused_groups_start_nothing as pause
from chaos.checkers.isolation import bystander_ticks_are_on_time
from chaos.checkers.locks import unanswered_calls_keep_their_lock as lease
from chaos.checkers.verdict import Checker
from chaos.history.events import BYSTANDER_GROUP, ClockError, Fault, History, Operation
from statemachine.model.groups import GroupSpec
from statemachine.model.targets import HttpTarget
from tests.support.chaos.cases import (
    LIVE,
    InvalidCase,
    ValidCase,
    assert_violation,
    change_op,
    detached,
    params,
    partition,
    paused,
    wrong_clock,
)
from tests.support.chaos.edges import Edge
from tests.support.chaos.histories import GOOD, JOB, claimed, create, finished, target_call, target_call_end
from tests.support.statemachine.driver import a_job

JOBS = (JOB, "other")


def put(at_s: float = 0, version: int = 1, result: str = "ok", **settings: Any) -> Operation:
    return change_op(
        "put_group", at_s, at_s, subject="g", version=version, result=result, settings=GroupSpec(**settings)
    )


def calls(spans_s: list[tuple[float, float]], *operations: Operation, **changes: Any) -> History:
    """Return a history with a call for each (start, end). Two jobs of the group take turns, with increasing tokens."""
    history = replace(
        GOOD,
        operations=[*(replace(create(group="g"), subject=job_id) for job_id in JOBS), *operations],
        calls=[target_call(n + 2, n + 1, at_s=at_s, job_id=JOBS[n % 2]) for n, (at_s, _) in enumerate(spans_s)],
        call_ends=[target_call_end(n + 2, n + 1, at_s=end_s) for n, (_, end_s) in enumerate(spans_s)],
        truth=[],
    )
    return replace(history, **changes)


def paced(per_s: float, count: int) -> list[tuple[float, float]]:
    return [(10 + n / per_s, 10 + n / per_s) for n in range(count)]


LOCK, PAUSE = put(max_concurrent=1), put(5, 2, paused=True)
APART, TOGETHER = [(10.0, 11.0), (12.0, 13.0)], [(10.0, 14.0), (12.0, 13.0)]
COMPLETE = change_op("complete", 11.5, 11.6, subject=detached().run_id, token=1)
FAULT = Fault(at_s=3.0, description="pause n1")


def unanswered(next_s: float, *reports: Any, timeout_s: float = 5) -> History:
    """Return a history in which the lock's first call has no result, and its second arrives at `next_s`."""
    jobs = {JOB: a_job(JOB, target=HttpTarget(url="http://a"), lease_s=30, timeout_s=timeout_s)}
    truth = [claimed(2), *reports, replace(claimed(3), token=2)]
    return calls([(10, 11), (next_s, next_s)], LOCK, truth=truth, states=[replace(GOOD.states[0], jobs=jobs)])


def failed(status: int) -> History:
    """Return a history in which the lock's second call comes 2 s after the first one has failed."""
    history = unanswered(13, replace(finished(2), outcome="failed", at_s=11.0))
    return replace(history, call_ends=[replace(history.call_ends[0], outcome="failed", status=status)])


INVALID: list[InvalidCase] = [
    ("call after a 504", lease, failed(504), "within the lease"),
    ("call within a lease", lease, unanswered(13), "within the lease"),
    ("two jobs hold a lock", concurrency, calls(TOGETHER, LOCK), "concurrency-limits"),
    ("third of two", concurrency, calls([*TOGETHER, (12.5, 13)], put(max_concurrent=2)), "concurrency-limits"),
    ("lowered limit", concurrency, calls(TOGETHER, put(), put(10.1, 2, max_concurrent=1)), "allows 1"),
    ("rejected raise", concurrency, calls(TOGETHER, LOCK, put(5, 2, "fail")), "allows 1"),
    ("asynchronous attempt", concurrency, calls(APART, LOCK, truth=[detached()]), "allows 1"),
    ("outage of another node", concurrency, calls(TOGETHER, LOCK, outages=[paused(11, 14, node="n2")]), "allows 1"),
    ("burst", rate, calls(paced(1000, 5), put(max_per_s=2)), "3 calls"),
    ("burst after a failover", rate, calls(paced(1000, 5), put(max_per_s=2), faults=[FAULT]), "3 calls"),
    (
        "burst an hour after a clock fault",
        rate,
        calls(
            paced(1e6, 60),
            put(max_per_s=10),
            faults=[Fault(at_s=-3600, description="clock n1 +1s")],
            clock_errors=[wrong_clock(1, -3599)],
        ),
        "allows 10",
    ),
    ("slightly too fast", rate, calls(paced(2.2, 60), put(max_per_s=2)), "allows 2"),
    ("call in a pause", pause, calls(APART[:1], LOCK, PAUSE), "effective-changes"),
    ("early claim without a fault", pause, calls(APART[:1], LOCK, PAUSE, truth=[claimed(2)]), "was paused"),
    ("token per run", tokens, calls([], LOCK, calls=[target_call(2), target_call(4, job_id="other")]), "fencing"),
    (
        "other group waits",
        bystander_ticks_are_on_time,
        replace(GOOD, operations=[create(group=BYSTANDER_GROUP)]),
        "tick",
    ),
]
VALID: list[ValidCase] = [
    ("call after a lease", lease, unanswered(41)),
    ("answered call", lease, unanswered(13, detached())),
    ("call after a 502", lease, failed(502)),
    ("turns", concurrency, calls(APART, LOCK)),
    ("raise without a response", concurrency, calls(TOGETHER, LOCK, put(5, 2, "info"))),
    ("completed attempt", concurrency, calls(APART, LOCK, COMPLETE, truth=[detached()])),
    ("suspended caller", concurrency, calls(TOGETHER, LOCK, outages=[paused(11, 14)])),
    ("at the rate", rate, calls(paced(2, 60), put(max_per_s=2))),
    ("resumed", pause, calls(APART, LOCK, PAUSE, put(9, 3))),
    ("claim held up by a fault", pause, calls(APART[:1], LOCK, PAUSE, truth=[claimed(2)], faults=[FAULT])),
    ("increasing tokens", tokens, calls(APART, LOCK)),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_violation_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []


def squeezed(by_s: float, *errors: ClockError) -> History:
    """Return a history with two calls of n1, the second at 20 s, that are `by_s` closer than the rate allows."""
    return calls([(10 + by_s, 20), (20, 20)], put(max_per_s=0.1), clock_errors=errors)


def given_up(early_s: float, **changes: Any) -> History:
    """Return a history in which a call times out at 11 s, and the next comes `early_s` before the end of its lease."""
    return replace(unanswered(41 - early_s, replace(finished(2), outcome="timed_out", at_s=11.1)), **changes)


EDGES = [
    Edge("late start", "LATE_START_S JITTER_S", rate, squeezed, 0.8),
    Edge("rate with a wrong clock", "", rate, lambda s: squeezed(s, wrong_clock(1)), 1.8),
    Edge("rate with another node's wrong clock", "", rate, lambda s: squeezed(s, wrong_clock(1, node="n2")), 0.8),
    Edge("rate with a clock that is ignored", "TRUSTED_S", rate, lambda s: squeezed(s, wrong_clock(3600)), 2.8),
    Edge(
        "rate with two wrong clocks", "", rate, lambda s: squeezed(s, wrong_clock(4), wrong_clock(-4, node="n2")), 6.8
    ),
    Edge("clock that the cluster follows", "FOLLOWED_S", rate, lambda s: squeezed(3, wrong_clock(s, node="n2")), 4),
    Edge("rate after a wrong clock", "CLOCK_MEMORY_S", rate, lambda s: squeezed(1.5, wrong_clock(1, 20 - s)), 30),
    Edge("claimed before a pause", "CLAIM_AHEAD_S", pause, lambda s: calls([(5 + s, 9)], LOCK, PAUSE), 1.8),
    Edge(
        "claimed ahead after a fault",
        "BACKOFF_LASTS_S",
        pause,
        lambda s: calls(APART[:1], LOCK, PAUSE, truth=[claimed(2)], faults=[partition(1 - s)]),
        60,
    ),
    Edge("lock of a resumed node", "", concurrency, lambda s: calls(TOGETHER, LOCK, outages=[paused(11, 14 - s)]), 1),
    Edge("kept lock", "", lease, given_up, 0.3),
    Edge("lock until the timeout", "", lease, lambda s: unanswered(108 - s, timeout_s=100), 6.3),
    Edge("kept lock in a live test", "OBSERVATION_LAG_S", lease, lambda s: given_up(s, metadata=LIVE), 1.3),
    Edge("kept lock with a wrong clock", "", lease, lambda s: given_up(s, clock_errors=[wrong_clock(1)]), 1.3),
    Edge("kept lock after a wrong clock", "", lease, lambda s: given_up(1, clock_errors=[wrong_clock(1, 11 - s)]), 30),
]
