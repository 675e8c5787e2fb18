"""Tests of the checkers for retry budgets and delivery modes."""

from __future__ import annotations

import pytest

from chaos.checkers.delivery import (
    at_most_once_is_not_repeated,
    refused_runs_are_not_retried,
    retries_stay_within_budget,
    unsent_attempts_send_nothing,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import History
from tests.support.chaos.cases import InvalidCase, ValidCase, assert_violation, dead_run_history, params

ONCE = {"delivery": "at_most_once"}


INVALID: list[InvalidCase] = [
    ("was sent after all", unsent_attempts_send_nothing, dead_run_history("misreported"), "at-least-once"),
    ("extra retry", retries_stay_within_budget, dead_run_history("failed called", max_retries=0), "at-least-once"),
    ("retried anyway", refused_runs_are_not_retried, dead_run_history("refused unstarted"), "at-least-once"),
    ("repeated", at_most_once_is_not_repeated, dead_run_history("called called", **ONCE), "at-least-once"),
]
VALID: list[ValidCase] = [
    ("redrive after a refusal", refused_runs_are_not_retried, dead_run_history("failed refused redrive failed")),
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
