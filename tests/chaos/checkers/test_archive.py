"""Tests of the checkers for the history archive."""

from dataclasses import replace

import pytest

from chaos.checkers.retention import archived_runs_are_kept, files_are_durable, members_have_all_files
from chaos.checkers.verdict import Checker
from chaos.history.events import Archived, FileListed, History
from statemachine.model.records import Run, RunState
from tests.support.chaos.cases import InvalidCase, ValidCase, assert_violation, params
from tests.support.chaos.histories import GOOD, run, state


def archived(before: Run, *after: Run) -> History:
    return replace(GOOD, truth=[Archived(index=0, at_s=40.0, run=before)], states=[state(after)])


def listed(copies: int, at_s: float = 0.0, missing: tuple[str, ...] = ()) -> History:
    truth, states = [FileListed(index=1, at_s=at_s, path="f", copies=copies)], [state([], missing_files=missing)]
    tags: dict[str, dict[str, str]] = {"n1": {}, "n2": {}, "n3": {}}
    return replace(GOOD, truth=truth, states=states, tags=tags, healed_s=10.0, caught_up_s=10.0, end_s=60.0)


DEAD = run(4, RunState.DEAD)
INVALID: list[InvalidCase] = [
    ("lost", archived_runs_are_kept, archived(DEAD), "and lost"),
    ("changed", archived_runs_are_kept, archived(DEAD, run(4)), "changed"),
    ("unfinished", archived_runs_are_kept, archived(run(4, RunState.QUEUED)), "while it was queued"),
    ("one copy", files_are_durable, listed(1), "history"),
    ("never fetched", members_have_all_files, listed(2, missing=("f",)), "history"),
]
VALID: list[ValidCase] = [
    ("kept", archived_runs_are_kept, archived(DEAD, DEAD)),
    ("redriven", archived_runs_are_kept, archived(DEAD, run(4, retries=1))),
    ("two copies", files_are_durable, listed(2)),
    ("just listed", members_have_all_files, listed(2, 59.0, ("f",))),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []
