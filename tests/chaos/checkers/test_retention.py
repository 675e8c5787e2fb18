"""Tests of the checkers for retention."""

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.operations import no_unrequested_dismissals
from chaos.checkers.retention import pruned_runs_stay_deleted
from chaos.checkers.verdict import Checker
from chaos.history.events import History, Pruned, TeamRetentionSet
from chaos.model.retention import expired_runs_are_pruned, no_early_pruning, only_expired_runs_are_hidden
from statemachine.model.records import Run, RunKind, RunState
from tests.support.chaos.cases import InvalidCase, ValidCase, assert_violation, params
from tests.support.chaos.edges import Edge
from tests.support.chaos.histories import EPOCH_MS, GOOD, JOB, claimed, job, run, state

KEEP_TWO = {"keep_runs": 2}
KEEP_AN_HOUR = {"keep_days": 1 / 24}
PAUSED_AT_5 = {"keep_runs": 1, "paused_ms": EPOCH_MS + 5000, "first_due_ms": EPOCH_MS + 10_000}
HOURS_S = 3600


def ended(due_s: int, state_: RunState = RunState.SUCCEEDED, **changes: Any) -> Run:
    return run(due_s, state_, **{"finished_ms": EPOCH_MS + due_s * 1000 + 500, **changes})


def pruned(due_s: int, at_s: float, index: int = 50) -> Pruned:
    return Pruned(index=index, at_s=at_s, run_id=f"{due_s}-{JOB}", job_id=JOB)


def retained(
    *runs: Run, removed: tuple[Pruned, ...] = (), limits: dict[str, Any] | None = None, **changes: Any
) -> History:
    """Return a history with these runs, of which `removed` were pruned."""
    jobs = {JOB: job(**{"first_due_ms": EPOCH_MS} | (limits or {}))}
    latest = state(runs, jobs=jobs, pruned_ids=[item.run_id for item in removed])
    return replace(GOOD, truth=list(removed), states=[latest], **changes)


def scanned(*runs: Run, **rest: Any) -> History:
    """Return a history that continues long enough after healing for a retention scan."""
    return retained(*runs, healed_s=50.0, leader_agreed_s=51.0, end_s=400.0, **rest)


FOUR = tuple(ended(due_s) for due_s in (2, 4, 6, 8))
PRUNED = retained(*FOUR, removed=(pruned(2, 90.0),), limits=KEEP_TWO)


def with_team(history: History, *changes: tuple[float, int | None]) -> History:
    """Add the team's `keep_runs` from each time on."""
    team = job().team
    events = [TeamRetentionSet(index=1, at_s=at_s, team=team, keep_runs=runs) for at_s, runs in changes]
    return replace(history, truth=[*events, *history.truth])


def hidden(due_s: int) -> History:
    return retained(*FOUR, limits=KEEP_TWO, unlisted_s={f"{due_s}-{JOB}": 90.0})


PRUNED_BY_TEAM = retained(*FOUR, removed=(pruned(6, 90.0),))
NODE_RUNS = tuple(ended(8, run_id=f"8-{JOB}-n_{node}", kind=RunKind.NODE) for node in ("n1", "n2"))

INVALID: list[InvalidCase] = [
    (
        "the team's limit overrides the job's",
        no_early_pruning,
        with_team(retained(*FOUR, removed=(pruned(6, 90.0),), limits=KEEP_TWO), (0, 1)),
        "and 1 runs",
    ),
    ("the team's limit was removed", no_early_pruning, with_team(PRUNED_BY_TEAM, (0, 1), (50, None)), "and 1 runs"),
    ("the team's limit is ignored", expired_runs_are_pruned, with_team(scanned(*FOUR), (0, 2)), "run 2-job1"),
    (
        "node runs count",
        no_early_pruning,
        retained(*FOUR, *NODE_RUNS, removed=(pruned(6, 90.0),), limits=KEEP_TWO),
        "and 1 runs",
    ),
    ("pruned without a limit", no_early_pruning, retained(*FOUR, removed=(pruned(2, 90.0),)), "and 3 runs"),
    (
        "pruned within keep_runs",
        no_early_pruning,
        retained(*FOUR, removed=(pruned(6, 90.0),), limits=KEEP_TWO),
        "and 1 runs",
    ),
    (
        "pruned within keep_days",
        no_early_pruning,
        retained(*FOUR, removed=(pruned(2, 3000.0),), limits=KEEP_AN_HOUR),
        "of 3600.0",
    ),
    (
        "pruned within a minute",
        no_early_pruning,
        retained(*FOUR, removed=(pruned(2, 40.0),), limits=KEEP_TWO),
        "only 37.8 s",
    ),
    (
        "pruned while running",
        no_early_pruning,
        retained(*FOUR[1:], run(2, RunState.RUNNING), removed=(pruned(2, 90.0),), limits=KEEP_TWO),
        "it is running",
    ),
    (
        "newer runs were created later",
        no_early_pruning,
        retained(
            FOUR[0],
            *(ended(due_s, created_ms=EPOCH_MS + 200_000) for due_s in (202, 204)),
            removed=(pruned(2, 90.0),),
            limits=KEEP_TWO,
        ),
        "and 0 runs",
    ),
    ("pruned run reappears", pruned_runs_stay_deleted, replace(PRUNED, states=[state(FOUR)]), "still exists"),
    (
        "pruned run dispatched",
        pruned_runs_stay_deleted,
        replace(PRUNED, truth=[pruned(2, 90.0), claimed(2)]),
        "dispatched at index 2",
    ),
    ("tick before a pause kept", expired_runs_are_pruned, scanned(*FOUR[1:], limits=PAUSED_AT_5), "run 4-job1"),
    ("kept beyond keep_runs", expired_runs_are_pruned, scanned(*FOUR, limits=KEEP_TWO), "run 2-job1"),
    (
        "kept beyond keep_days",
        expired_runs_are_pruned,
        replace(scanned(*FOUR, limits=KEEP_AN_HOUR), end_s=9000.0),
        "run 2-job1",
    ),
    (
        "expired run of a deleted job",
        expired_runs_are_pruned,
        replace(scanned(*FOUR, limits=KEEP_AN_HOUR | {"deleted_ms": EPOCH_MS + 9000}), end_s=9000.0),
        "run 8-job1",
    ),
    (
        "expired manual run",
        expired_runs_are_pruned,
        scanned(*FOUR, ended(1, run_id="manual", kind=RunKind.MANUAL), limits=KEEP_TWO, removed=(pruned(2, 90.0),)),
        "run manual",
    ),
]
VALID: list[ValidCase] = [
    ("pruned beyond the team's limit", no_early_pruning, with_team(PRUNED_BY_TEAM, (0, 1))),
    ("the team's limit came after the last scan", expired_runs_are_pruned, with_team(scanned(*FOUR), (390, 2))),
    ("pruned beyond keep_runs", no_early_pruning, retained(*FOUR, removed=(pruned(4, 90.0),), limits=KEEP_TWO)),
    (
        "pruned beyond keep_days",
        no_early_pruning,
        retained(*FOUR, removed=(pruned(8, 2.0 * HOURS_S),), limits=KEEP_AN_HOUR),
    ),
    ("pruned run is absent", pruned_runs_stay_deleted, PRUNED),
    (
        "lagging replica",
        pruned_runs_stay_deleted,
        replace(PRUNED, states=[*PRUNED.states, state(FOUR, "n2", applied_index=49)]),
    ),
    (
        "keep_runs kept",
        expired_runs_are_pruned,
        scanned(*FOUR, limits=KEEP_TWO, removed=(pruned(2, 90.0), pruned(4, 90.0))),
    ),
    ("last tick kept", expired_runs_are_pruned, replace(scanned(FOUR[3], limits=KEEP_AN_HOUR), end_s=9000.0)),
    ("ticks of a pause kept", expired_runs_are_pruned, scanned(*FOUR[2:], limits=PAUSED_AT_5)),
    ("no limit", expired_runs_are_pruned, scanned(*FOUR)),
    ("no time for a scan", expired_runs_are_pruned, retained(*FOUR, limits=KEEP_TWO)),
    (
        "recently finished",
        expired_runs_are_pruned,
        scanned(*FOUR[2:], ended(4, finished_ms=EPOCH_MS + 300_000), limits=KEEP_TWO),
    ),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []


def test_the_api_may_hide_only_an_expired_run() -> None:
    assert list(only_expired_runs_are_hidden(hidden(4))) == []
    assert_violation(only_expired_runs_are_hidden, hidden(6), "and 1 runs")


def test_backfill_run_is_newer_than_the_scheduled_run_of_its_tick() -> None:
    """Seed 314."""
    filled = ended(6, run_id=f"6-{JOB}-bF1", kind=RunKind.BACKFILL)
    assert list(no_early_pruning(retained(*FOUR, filled, removed=(pruned(6, 90.0),), limits=KEEP_TWO))) == []


def unlisted(early_s: float) -> History:
    """Return a history that ends `early_s` before a dead run expires, which has already left the dead list."""
    final = state([ended(2, RunState.DEAD)], jobs={JOB: job(keep_days=1 / 24)}, dead_list={f"2-{JOB}": False})
    return replace(GOOD, states=[final], end_s=3602.5 - early_s)


EDGES = [
    Edge(
        "early pruning",
        "MIN_RETENTION_MS",
        no_early_pruning,
        lambda s: replace(PRUNED, truth=[pruned(2, 62.5 - s)]),
        0.3,
    ),
    Edge(
        "late pruning",
        "SCAN_S STORED_CLOCK_S",
        expired_runs_are_pruned,
        lambda s: replace(scanned(*FOUR, limits=KEEP_TWO), end_s=62.5 + s),
        75,
    ),
    Edge("expiry of a dead run", "", no_unrequested_dismissals, unlisted, 0.3),
]
