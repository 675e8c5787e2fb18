"""Tests of the checkers for retry budgets and delivery modes."""

from __future__ import annotations

from dataclasses import replace

import pytest

from chaos.checkers.delivery import (
    at_most_once_is_not_repeated,
    dead_runs_used_their_retries,
    refused_runs_are_not_retried,
    retries_stay_within_budget,
    unsent_attempts_move_on,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import History, SessionEnded, SessionOpened, Truth
from tests.support.chaos.cases import InvalidCase, ValidCase, assert_violation, dead_run_history, params

ONCE = {"delivery": "at_most_once"}
N2_OPENED = SessionOpened(index=0, at_s=0.0, node="n2", incarnation=1)
N2_ENDED = SessionEnded(index=0, at_s=1.0, node="n2", incarnation=1)


def without_egress(steps: str, *sessions: Truth, max_retries: int = 0) -> History:
    """Return the history of a run whose claims all went to n1, and whose last claim ended it."""
    history = dead_run_history(steps, max_retries=max_retries)
    return replace(history, truth=[*sessions, *history.truth])


INVALID: list[InvalidCase] = [
    ("never delivered", dead_runs_used_their_retries, dead_run_history("unstarted", max_retries=0), "at-least-once"),
    ("not redelivered", dead_runs_used_their_retries, dead_run_history("called", max_retries=0), "at-least-once"),
    ("phantom failure", dead_runs_used_their_retries, dead_run_history("phantom", max_retries=0), "at-least-once"),
    (
        "loss used a retry",
        dead_runs_used_their_retries,
        dead_run_history("called failed", max_retries=1),
        "at-least-once",
    ),
    (
        "redrive without budget",
        dead_runs_used_their_retries,
        dead_run_history("failed failed redrive failed", max_retries=1),
        "at-least-once",
    ),
    ("died of one node", unsent_attempts_move_on, without_egress("unsent", N2_OPENED), "at-least-once"),
    ("was sent after all", unsent_attempts_move_on, without_egress("misreported"), "at-least-once"),
    (
        "unsent attempt used a retry",
        dead_runs_used_their_retries,
        without_egress("unsent failed", N2_OPENED, max_retries=1),
        "at-least-once",
    ),
    ("nine losses", dead_runs_used_their_retries, dead_run_history("called " * 9), "at-least-once"),
    ("unstarted claim", dead_runs_used_their_retries, dead_run_history("unstarted", **ONCE), "at-least-once"),
    ("extra retry", retries_stay_within_budget, dead_run_history("failed called", max_retries=0), "at-least-once"),
    ("retried anyway", refused_runs_are_not_retried, dead_run_history("refused unstarted"), "at-least-once"),
    ("repeated", at_most_once_is_not_repeated, dead_run_history("called called", **ONCE), "at-least-once"),
]
VALID: list[ValidCase] = [
    ("loss uses no retry", dead_runs_used_their_retries, dead_run_history("failed called failed", max_retries=1)),
    ("refusal ends the run", dead_runs_used_their_retries, dead_run_history("refused", max_retries=2)),
    ("redrive after a refusal", refused_runs_are_not_retried, dead_run_history("failed refused redrive failed")),
    ("no other node", unsent_attempts_move_on, without_egress("unsent", N2_OPENED, N2_ENDED)),
    ("last node used the retry", dead_runs_used_their_retries, without_egress("unsent")),
    ("ten losses", dead_runs_used_their_retries, dead_run_history("called " * 10)),
    ("at_most_once lost after a committed start", dead_runs_used_their_retries, dead_run_history("committed", **ONCE)),
    ("losses exceed the budget", retries_stay_within_budget, dead_run_history("called called failed", max_retries=0)),
    ("redrive renews the budget", retries_stay_within_budget, dead_run_history("failed redrive failed", max_retries=0)),
    ("at_least_once redelivered", at_most_once_is_not_repeated, dead_run_history("called called")),
    (
        "at_most_once retried after a failure",
        at_most_once_is_not_repeated,
        dead_run_history("unstarted failed called", **ONCE),
    ),
    ("at_most_once redriven", at_most_once_is_not_repeated, dead_run_history("called redrive called", **ONCE)),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []
