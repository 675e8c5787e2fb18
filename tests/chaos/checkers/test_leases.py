"""Tests of the checkers for attempt leases."""

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.leases import (
    commands_survive,
    ended_sessions_kill_attempts,
    ended_sessions_start_nothing,
    lost_leases_kill_attempts,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import Finished, History, LeaseExpired, Outage, SessionEnded, Started
from statemachine.model.records import RunState
from tests.support.chaos.cases import InvalidCase, assert_violation, params, paused, redrive_of
from tests.support.chaos.edges import Edge
from tests.support.chaos.histories import GOOD, claimed, run, state, target_call, target_call_end

RUN_ID = run(2).run_id
SESSION_ENDED = SessionEnded(index=4, at_s=9.0, node="n1", incarnation=1)
EXPIRED = LeaseExpired(index=5, at_s=13.0, run_id=RUN_ID, node="n1")
ABANDONED = Finished(index=5, at_s=13.0, run_id=RUN_ID, token=1, outcome="lost", code="ok")
CLAIMED_AGAIN = claimed(2, 2, at_s=13.0, node="n2")
DOWN = Outage(node="n1", from_s=3.0, until_s=30.0, kind="down")


def history(*truth: Any, until_s: float, leased: bool = True, supervised: bool = False, **changes: Any) -> History:
    """Return a history in which one attempt outlasts its session and is killed at `until_s`."""
    return replace(
        GOOD,
        truth=[claimed(2), Started(index=3, run_id=RUN_ID, token=1, leased=leased), SESSION_ENDED, *truth],
        calls=[target_call(2, supervised=supervised)],
        call_ends=[target_call_end(2, at_s=until_s, outcome="killed")],
        **changes,
    )


INVALID: list[InvalidCase] = [
    ("outlasts its lease", lost_leases_kill_attempts, history(EXPIRED, until_s=13.5), "its lease ended at 13"),
    ("killed without a request", commands_survive, history(until_s=8.0, supervised=True), "killed the command"),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


def test_only_an_attempt_with_a_lease_may_outlast_its_session() -> None:
    assert not list(ended_sessions_kill_attempts(history(until_s=12.0)))
    assert list(ended_sessions_kill_attempts(history(until_s=12.0, leased=False)))


@pytest.mark.parametrize("given_up", [EXPIRED, ABANDONED, CLAIMED_AGAIN])
def test_attempt_must_stop_before_it_is_given_up(given_up: Any) -> None:
    assert not list(lost_leases_kill_attempts(history(given_up, until_s=12.9)))
    assert list(lost_leases_kill_attempts(history(given_up, until_s=13.5)))


def test_a_killed_node_is_no_excuse_for_a_command() -> None:
    assert not list(lost_leases_kill_attempts(history(EXPIRED, until_s=20.0, outages=[DOWN])))
    assert list(lost_leases_kill_attempts(history(EXPIRED, until_s=20.0, outages=[DOWN], supervised=True)))


def test_command_is_killed_only_on_request() -> None:
    killed = history(until_s=8.0, supervised=True)
    assert list(commands_survive(killed))
    assert not list(commands_survive(replace(killed, states=[state([run(2, RunState.CANCELLED)])])))


def outlasting(by_s: float, *outages: Outage) -> History:
    return history(EXPIRED, until_s=13 + by_s, outages=outages)


def preempted(from_s: float, call_s: float) -> History:
    """Return a history in which a run is due at 2 s, and its node is suspended until 10 s, beyond its session."""
    suspended = history(until_s=11, outages=[paused(from_s, 10)], preemptive_pauses=True)
    return replace(suspended, calls=[target_call(2, at_s=call_s)])


EDGES = [
    Edge("kill", "KILL_NOTICE_S", lost_leases_kill_attempts, outlasting, 0.1),
    Edge("kill on resuming", "RESUME_KILL_S", lost_leases_kill_attempts, lambda s: outlasting(s, paused(3, 15)), 3),
    Edge(
        "kill without Raft", "", lost_leases_kill_attempts, lambda s: outlasting(s, paused(3, 15, process="log")), 0.1
    ),
    Edge("node dies too late", "", lost_leases_kill_attempts, lambda s: outlasting(9, replace(DOWN, from_s=s)), 13.1),
    Edge("start on resuming", "RESUME_START_S", ended_sessions_start_nothing, lambda s: preempted(2, 10 + s), 0.5),
    Edge("due in a suspension", "EARLY_S", ended_sessions_start_nothing, lambda s: preempted(2 - s, 10), 0.1),
]


@pytest.mark.parametrize(
    ("reason", "token", "is_valid"), [("run_timeout", 1, True), ("run_timeout", 0, False), (None, 1, False)]
)
def test_redrive_excuses_only_the_kill_that_a_run_timeout_caused(
    reason: str | None, token: int, is_valid: bool
) -> None:
    killed = history(redrive_of(run(2, reason=reason, token=token)), until_s=8.0, supervised=True)
    assert any(commands_survive(killed)) != is_valid
