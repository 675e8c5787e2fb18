"""Tests of the checkers for final state, recovery and termination."""

from dataclasses import replace

import pytest

from chaos.checkers.convergence import (
    acknowledged_writes_are_durable,
    every_call_ends,
    every_request_ends,
    every_session_ends,
    leader_is_elected,
    leader_is_stable,
    no_errors,
    replicas_agree,
    replicas_catch_up,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import History, LeaderObserved, Outage, SessionOpened
from tests.support.chaos.cases import (
    InvalidCase,
    ValidCase,
    assert_violation,
    job_history,
    params,
)
from tests.support.chaos.histories import (
    DELETED_JOB,
    GOOD,
    JOB,
    RUNS,
    job,
    operation,
    state,
    target_call,
    target_call_end,
    with_calls,
    with_truth,
)

INFINITE = float("inf")


def led(*leaders: tuple[float, str | None]) -> History:
    return replace(GOOD, leaders=[LeaderObserved(at_s=at_s, node=node, term=1) for at_s, node in leaders])


def down(from_s: float, until_s: float) -> Outage:
    return Outage(node="n1", from_s=from_s, until_s=until_s, kind="down")


OPEN = replace(with_calls(target_call(80, at_s=80.0)), states=job_history(timeout_s=3.0).states)
TWO_SESSIONS = [SessionOpened(index=70, at_s=70.0, node="n1", incarnation=number) for number in (2, 3)]

INVALID: list[InvalidCase] = [
    ("uncaught error", no_errors, replace(GOOD, errors=["n1: KeyError"]), "KeyError"),
    ("job lost", acknowledged_writes_are_durable, replace(GOOD, states=[state(RUNS, jobs={})]), "is lost"),
    (
        "delete lost",
        acknowledged_writes_are_durable,
        replace(GOOD, states=[state(RUNS, jobs={JOB: job(), DELETED_JOB: job(DELETED_JOB)})]),
        "delete job2",
    ),
    (
        "manual run lost",
        acknowledged_writes_are_durable,
        replace(GOOD, operations=[operation("run_now", "manual run")]),
        "run_now manual run",
    ),
    ("replicas differ", replicas_agree, replace(GOOD, states=[state(RUNS), state(RUNS, digest="e")]), "2 different"),
    ("running replica lags", replicas_agree, replace(GOOD, indexes_before_stop=[90, 10]), "[10, 90]"),
    ("replica lags", replicas_agree, replace(GOOD, states=[state(RUNS), state(RUNS, applied_index=10)]), "[10, 90]"),
    ("no leader", leader_is_elected, replace(GOOD, leader_agreed_s=None), "None"),
    ("leader elected too late", leader_is_elected, replace(GOOD, leader_agreed_s=58.0), "58"),
    ("never caught up", replicas_catch_up, replace(GOOD, caught_up_s=None), "None"),
    ("caught up too late", replicas_catch_up, replace(GOOD, caught_up_s=81.0), "81"),
    ("unstable leader", leader_is_stable, led((1, "n1"), (60, "n2"), (61, None), (62, "n3")), "2 times"),
    (
        "request never ends",
        every_request_ends,
        replace(GOOD, operations=[replace(operation("create", "j"), ended_s=INFINITE)]),
        "inf",
    ),
    ("two sessions", every_session_ends, with_truth(*TWO_SESSIONS), "sessions [2, 3]"),
    (
        "session of a dead node",
        every_session_ends,
        replace(with_truth(TWO_SESSIONS[0]), outages=[down(60.0, INFINITE)]),
        "has session 2",
    ),
    ("call never ends", every_call_ends, OPEN, "open for 15 s"),
]
VALID: list[ValidCase] = [
    (
        "replica exits before the others",
        replicas_agree,
        replace(GOOD, states=[state(RUNS), state(RUNS, applied_index=10)], indexes_before_stop=[8, 9]),
    ),
    ("immediate leader", leader_is_elected, replace(GOOD, leader_agreed_s=50.0)),
    ("leader changes before healing", leader_is_stable, led((1, "n1"), (20, "n2"), (30, None), (40, "n3"), (45, "n1"))),
    (
        "draining leaders",
        leader_is_stable,
        replace(
            led((1, "n1"), (60, "n2"), (61, None), (62, "n3")),
            outages=[Outage(node=node, from_s=63.0, until_s=64.0, kind="down") for node in ("n1", "n2")],
        ),
    ),
    ("transfers in the final shutdown", leader_is_stable, led((1, "n1"), (96, "n2"), (98, "n3"))),
    ("same leader observed again", leader_is_stable, led((1, "n1"), (60, None), (61, "n1"), (63, None), (64, "n1"))),
    ("consecutive sessions", every_session_ends, with_truth(TWO_SESSIONS[0])),
    ("restarted node", every_session_ends, replace(with_truth(TWO_SESSIONS[0]), outages=[down(20.0, 60.0)])),
    (
        "completion pending at the end",
        every_request_ends,
        replace(GOOD, operations=[replace(operation("complete", "r"), invoked_s=94.0, ended_s=INFINITE)]),
    ),
    ("finished call", every_call_ends, replace(OPEN, call_ends=[*OPEN.call_ends, target_call_end(80)])),
    ("recent call", every_call_ends, with_calls(target_call(90, at_s=90.0))),
    ("call of a killed node", every_call_ends, replace(OPEN, outages=[down(81.0, 82.0)])),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []
