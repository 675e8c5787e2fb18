"""Tests of the checkers for the dead list and the job indexes."""

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.convergence import indexes_match_records
from chaos.checkers.operations import dismissals_are_durable, no_unrequested_dismissals
from chaos.checkers.verdict import Checker
from chaos.history.events import Archived, History, Operation, Redriven, Truth
from statemachine.model.records import Death, RunState
from tests.support.chaos.cases import InvalidCase, ValidCase, assert_violation, change_op, params
from tests.support.chaos.histories import GOOD, JOB, job, run, state

DEAD = run(4, RunState.DEAD, death=Death(stamp=100, cause="timeout"))
DISMISS = change_op("dismiss", 10.0, 11.0, subject=DEAD.run_id)
DISMISS_JOB = change_op("dismiss_dead", 10.0, 11.0, as_of=100)


def dead(*operations: Operation, listed: bool, truth: tuple[Truth, ...] = (), **settings: Any) -> History:
    final = state([DEAD], dead_list={DEAD.run_id: listed}, jobs={JOB: job(**settings)})
    return replace(GOOD, operations=operations, truth=truth, states=[final])


def answers(indexed: list[str], scanned: list[str]) -> History:
    return replace(GOOD, states=[state([], index_answers={"health=late": (indexed, scanned)})])


def redriven(at_s: float) -> tuple[Truth, ...]:
    return (Redriven(index=1, at_s=at_s, run_id=DEAD.run_id),)


INVALID: list[InvalidCase] = [
    ("stale row", indexes_match_records, answers([JOB], []), "indexes"),
    ("not yet expired", no_unrequested_dismissals, dead(listed=False, keep_runs=1), "indexes"),
    ("still listed", dismissals_are_durable, dead(DISMISS, listed=True), "durability"),
    ("redriven before", dismissals_are_durable, dead(DISMISS, listed=True, truth=redriven(9.0)), "durability"),
    ("job still listed", dismissals_are_durable, dead(DISMISS_JOB, listed=True), "durability"),
    ("never requested", no_unrequested_dismissals, dead(listed=False), "indexes"),
    ("rejected", no_unrequested_dismissals, dead(replace(DISMISS, result="fail"), listed=False), "indexes"),
    ("died later", no_unrequested_dismissals, dead(replace(DISMISS_JOB, as_of=99), listed=False), "indexes"),
]
VALID: list[ValidCase] = [
    ("equal", indexes_match_records, answers([JOB], [JOB])),
    ("dismissed", dismissals_are_durable, dead(DISMISS, DISMISS_JOB, listed=False)),
    ("died again", dismissals_are_durable, dead(DISMISS, listed=True, truth=redriven(12.0))),
    (
        "archived",
        dismissals_are_durable,
        dead(DISMISS_JOB, listed=True, truth=(Archived(index=1, at_s=9.0, run=DEAD),)),
    ),
    ("indeterminate", no_unrequested_dismissals, dead(replace(DISMISS, result="info"), listed=False)),
    ("expired", no_unrequested_dismissals, dead(listed=False, keep_days=0.001)),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []
