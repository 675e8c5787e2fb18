"""What is forgotten, and when: what must not be is caught, what may be passes."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.retention import expired_runs_are_pruned, no_early_pruning, pruned_runs_stay_deleted
from chaos.checkers.verdict import Checker
from chaos.history.events import History, Pruned
from node.interface import Run, RunKind, RunState
from tests.support.chaos.histories import EPOCH_MS, GOOD, JOB, claimed, job, run, state

KEEP_TWO = {"keep_runs": 2}
KEEP_AN_HOUR = {"keep_days": 1 / 24}
HOURS_S = 3600


def ended(due_s: int, state_: RunState = RunState.SUCCEEDED, **changes: Any) -> Run:
    return run(due_s, state_, **{"finished_ms": EPOCH_MS + due_s * 1000 + 500, **changes})


def pruned(due_s: int, at_s: float, index: int = 50) -> Pruned:
    return Pruned(index=index, at_s=at_s, run_id=f"{due_s}-{JOB}", job_id=JOB)


def kept(*runs: Run, gone: tuple[Pruned, ...] = (), keeps: dict[str, Any] | None = None, **changes: Any) -> History:
    """What is left of a job, and what is not."""
    jobs = {JOB: job(first_due_ms=EPOCH_MS, **(keeps or {}))}
    latest = state(runs, jobs=jobs, pruned_ids=[one.run_id for one in gone])
    return replace(GOOD, truth=list(gone), states=[latest], **changes)


def long(*runs: Run, **rest: Any) -> History:
    """Looked at for long enough after the healing."""
    return kept(*runs, healed_s=50.0, leader_agreed_s=51.0, end_s=400.0, **rest)


FOUR = tuple(ended(due_s) for due_s in (2, 4, 6, 8))
COMES_BACK = kept(*FOUR, gone=(pruned(2, 90.0),), keeps=KEEP_TWO)
SOON, BACK, GOES = no_early_pruning, pruned_runs_stay_deleted, expired_runs_are_pruned

BAD: list[tuple[str, Checker, History, str]] = [
    ("a run of a job that keeps all", SOON, kept(*FOUR, gone=(pruned(2, 90.0),)), "and 3 were newer"),
    ("one of the last two", SOON, kept(*FOUR, gone=(pruned(6, 90.0),), keeps=KEEP_TWO), "and 1 were newer"),
    ("one that is not old enough", SOON, kept(*FOUR, gone=(pruned(2, 3000.0),), keeps=KEEP_AN_HOUR), "of 3600.0"),
    ("one that has just ended", SOON, kept(*FOUR, gone=(pruned(2, 40.0),), keeps=KEEP_TWO), "over for 46.5 s"),
    (
        "one that is not over",
        SOON,
        kept(*FOUR[1:], run(2, RunState.RUNNING), gone=(pruned(2, 90.0),), keeps=KEEP_TWO),
        "it is running",
    ),
    (
        "one with newer ones that came later",
        SOON,
        kept(
            FOUR[0],
            *(ended(due_s, created_ms=EPOCH_MS + 200_000) for due_s in (202, 204)),
            gone=(pruned(2, 90.0),),
            keeps=KEEP_TWO,
        ),
        "and 0 were newer",
    ),
    ("a run that is there again", BACK, replace(COMES_BACK, states=[state(FOUR)]), "is there, forgotten"),
    (
        "one that is handed out again",
        BACK,
        replace(COMES_BACK, truth=[pruned(2, 90.0), claimed(2)]),
        "was handed out at index 2",
    ),
    ("a run with newer ones enough", GOES, long(*FOUR, keeps=KEEP_TWO), "run 2-job1"),
    ("a run that is too old", GOES, replace(long(*FOUR, keeps=KEEP_AN_HOUR), end_s=9000.0), "run 2-job1"),
    (
        "a run of a deleted job",
        GOES,
        replace(long(*FOUR, keeps=KEEP_AN_HOUR | {"deleted_ms": EPOCH_MS + 9000}), end_s=9000.0),
        "run 8-job1",
    ),
    (
        "one by hand",
        GOES,
        long(*FOUR, ended(1, run_id="by-hand", kind=RunKind.MANUAL), keeps=KEEP_TWO, gone=(pruned(2, 90.0),)),
        "run by-hand",
    ),
]
GOOD_ONES: dict[str, tuple[Checker, History]] = {
    "a run with newer ones enough": (SOON, kept(*FOUR, gone=(pruned(4, 90.0),), keeps=KEEP_TWO)),
    "a run that was old enough": (SOON, kept(*FOUR, gone=(pruned(8, 2.0 * HOURS_S),), keeps=KEEP_AN_HOUR)),
    "one that was forgotten": (BACK, COMES_BACK),
    "a node that does not know it yet": (
        BACK,
        replace(COMES_BACK, states=[*COMES_BACK.states, state(FOUR, "n2", applied_index=49)]),
    ),
    "the last two": (GOES, long(*FOUR, keeps=KEEP_TWO, gone=(pruned(2, 90.0), pruned(4, 90.0)))),
    "the last tick of a job": (
        GOES,
        replace(long(FOUR[3], keeps=KEEP_AN_HOUR), end_s=9000.0),
    ),
    "a job that keeps all": (GOES, long(*FOUR)),
    "what nobody had the time to look at": (GOES, kept(*FOUR, keeps=KEEP_TWO)),
    "what has just ended": (
        GOES,
        long(*FOUR[2:], ended(4, finished_ms=EPOCH_MS + 300_000), keeps=KEEP_TWO),
    ),
}


@pytest.mark.parametrize(("checker", "bad", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_a_bad_history_is_caught(checker: Checker, bad: History, says: str) -> None:
    found = [str(violation) for violation in checker(bad)]
    assert any(says in one for one in found), found


@pytest.mark.parametrize(("checker", "good"), GOOD_ONES.values(), ids=GOOD_ONES)
def test_what_is_right_passes(checker: Checker, good: History) -> None:
    assert [str(violation) for violation in checker(good)] == []


def test_a_backfill_of_the_same_tick_is_a_newer_run() -> None:
    """Seed 314."""
    filled = ended(6, run_id=f"6-{JOB}-bF1", kind=RunKind.BACKFILL)
    assert list(SOON(kept(*FOUR, filled, gone=(pruned(6, 90.0),), keeps=KEEP_TWO))) == []
