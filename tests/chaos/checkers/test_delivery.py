"""Tests of the checkers for retry budgets and delivery modes."""

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.delivery import (
    at_most_once_is_not_repeated,
    refused_runs_are_not_retried,
    retries_stay_within_budget,
    unsent_attempts_send_nothing,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import Adopted, Completed, Detached, History, SessionEnded, Truth
from tests.support.chaos.cases import InvalidCase, ValidCase, assert_violation, dead_run_history, params
from tests.support.chaos.histories import claimed, finished

ONCE = {"delivery": "at_most_once"}
FIRST = claimed(8, 1)
SESSION_ENDED = SessionEnded(index=1, at_s=9.0, node=FIRST.node, incarnation=FIRST.session)
ABANDONED = replace(finished(8, 1), outcome="lost")
ADOPTED = Adopted(index=1, run_id=FIRST.run_id, node=FIRST.node, session=FIRST.session + 1)
DETACHED = Detached(index=1, run_id=FIRST.run_id, token=1, code="ok")
FAILED = Completed(index=1, run_id=FIRST.run_id, token=1, outcome="failed", code="ok")


def repeated_after(*events: Truth) -> History:
    """Return the history of a run without retries that is called again after the events of its first attempt."""
    return replace(dead_run_history("called called", max_retries=0), truth=[FIRST, *events, claimed(8, 2)])


def answered(steps: str, **fields: Any) -> History:
    """Return the history of a run with one retry and two more for outages, which is called again after the steps."""
    return dead_run_history(f"{steps} called", **{"max_retries": 1, "outage_retries": 2} | fields)


INVALID: list[InvalidCase] = [
    ("extra outage retry", retries_stay_within_budget, answered("502 503 504 503"), "at-least-once"),
    ("eighth outage retry", retries_stay_within_budget, answered("502 " * 9, outage_retries=None), "at-least-once"),
    ("outage retry for a 500", retries_stay_within_budget, answered("503 500"), "at-least-once"),
    ("no retries", retries_stay_within_budget, answered("502", max_retries=0, outage_retries=None), "at-least-once"),
    ("at_most_once limited", retries_stay_within_budget, answered("429 429", **ONCE), "at-least-once"),
    ("was sent after all", unsent_attempts_send_nothing, dead_run_history("misreported"), "at-least-once"),
    ("extra retry", retries_stay_within_budget, dead_run_history("failed called", max_retries=0), "at-least-once"),
    ("reported failure", retries_stay_within_budget, repeated_after(FAILED), "at-least-once"),
    ("failure before a loss", retries_stay_within_budget, repeated_after(FAILED, SESSION_ENDED), "at-least-once"),
    ("detached", retries_stay_within_budget, repeated_after(DETACHED, SESSION_ENDED, FAILED), "at-least-once"),
    ("adopted", retries_stay_within_budget, repeated_after(SESSION_ENDED, ADOPTED, FAILED), "at-least-once"),
    ("retried anyway", refused_runs_are_not_retried, dead_run_history("refused unstarted"), "at-least-once"),
    ("repeated", at_most_once_is_not_repeated, dead_run_history("called called", **ONCE), "at-least-once"),
]
VALID: list[ValidCase] = [
    ("outage retries", retries_stay_within_budget, answered("500 502 504")),
    ("seven outage retries", retries_stay_within_budget, answered("502 " * 8, outage_retries=None)),
    ("rate limits", retries_stay_within_budget, answered("429 " * 9 + "500")),
    ("redrive after a refusal", refused_runs_are_not_retried, dead_run_history("failed refused redrive failed")),
    ("losses exceed the budget", retries_stay_within_budget, dead_run_history("called called failed", max_retries=0)),
    ("failure after a lost session", retries_stay_within_budget, repeated_after(SESSION_ENDED, FAILED)),
    ("failure after a lost attempt", retries_stay_within_budget, repeated_after(ABANDONED, FAILED)),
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
