"""Checkers that compare what clients requested with what targets received, whatever the run records claim."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.cluster import deleted_jobs_start_nothing
from chaos.checkers.concurrency import calls_do_not_overlap
from chaos.checkers.delivery import (
    at_most_once_is_not_repeated,
    dead_runs_used_their_retries,
    retries_stay_within_budget,
)
from chaos.checkers.job_end import max_runs_counts_executions
from chaos.checkers.operations import paused_jobs_start_no_ticks
from chaos.checkers.ticks import dropped_runs_have_a_cause, stored_jobs_match_requests
from chaos.checkers.verdict import Checker
from chaos.history.events import History, Redriven, Started, Truth
from node.interface import RunState
from tests.support.chaos.histories import (
    GOOD,
    JOB,
    claimed,
    create,
    effect,
    effect_end,
    finished,
    job,
    operation,
    run,
    state,
)

ONCE = {"delivery": "at_most_once"}


def history_of(steps: str, **requested: Any) -> History:
    """Build one dead run. Each step is a claim that was lost while `unstarted`, after its start was `committed` or
    after the target was `called`; one that `failed` at the target; a `phantom` failure (no call); or a `redrive`."""
    truth: list[Truth] = []
    calls, ends = [], []
    for token, step in enumerate(steps.split(), start=1):
        truth.append(Redriven(index=1, at_s=0.0, run_id=f"8-{JOB}") if step == "redrive" else claimed(8, token))
        if step in ("committed", "called"):
            truth.append(Started(index=1, run_id=f"8-{JOB}", token=token))
        if step in ("called", "failed"):
            calls.append(effect(8, token, at_s=8.0 + token))
        if step in ("failed", "phantom"):
            truth.append(replace(finished(8, token), outcome="failed"))
        if step == "failed":
            ends.append(effect_end(8, token, outcome="failed"))
    states = [state([run(8, RunState.DEAD)])]
    return replace(GOOD, operations=[create(**requested)], truth=truth, calls=calls, call_ends=ends, states=states)


def skipped(reason: str, **requested: Any) -> History:
    return replace(GOOD, operations=[create(**requested)], states=[state([run(8, RunState.SKIPPED, reason=reason)])])


RESUMED = replace(GOOD, states=[state([], jobs={JOB: job(overlap_policy="skip", version=3)})])
BAD: list[tuple[str, Checker, History, str]] = [
    ("never delivered", dead_runs_used_their_retries, history_of("unstarted", max_retries=0), "at-least-once"),
    ("not redelivered", dead_runs_used_their_retries, history_of("called", max_retries=0), "at-least-once"),
    ("phantom failure", dead_runs_used_their_retries, history_of("phantom", max_retries=0), "at-least-once"),
    ("loss used a retry", dead_runs_used_their_retries, history_of("called failed", max_retries=1), "at-least-once"),
    (
        "redrive without budget",
        dead_runs_used_their_retries,
        history_of("failed failed redrive failed", max_retries=1),
        "at-least-once",
    ),
    ("nine losses", dead_runs_used_their_retries, history_of("called " * 9), "at-least-once"),
    ("unstarted claim", dead_runs_used_their_retries, history_of("unstarted", **ONCE), "at-least-once"),
    ("extra retry", retries_stay_within_budget, history_of("failed called", max_retries=0), "at-least-once"),
    ("repeated", at_most_once_is_not_repeated, history_of("called called", **ONCE), "at-least-once"),
    ("never executed", max_runs_counts_executions, history_of("unstarted", max_runs=1), "no-silent-skips"),
    ("retry counted as a tick", max_runs_counts_executions, history_of("failed failed", max_runs=2), "no-silent-skips"),
    ("other retries", stored_jobs_match_requests, history_of("", max_retries=0), "durability"),
    ("other schedule", stored_jobs_match_requests, history_of("", schedule="@every 3s"), "durability"),
    ("overlap is allowed", dropped_runs_have_a_cause, skipped("overlap: 2"), "no-silent-skips"),
    ("no deadline", dropped_runs_have_a_cause, skipped("deadline"), "no-silent-skips"),
    ("never paused", dropped_runs_have_a_cause, skipped("paused"), "no-silent-skips"),
    (
        "overlap after a resume",
        calls_do_not_overlap,
        replace(RESUMED, call_ends=[effect_end(2, at_s=5.0)]),
        "concurrency-limits",
    ),
]
VALID: list[tuple[Checker, History]] = [
    (dead_runs_used_their_retries, history_of("failed called failed", max_retries=1)),
    (dead_runs_used_their_retries, history_of("called " * 10)),
    (dead_runs_used_their_retries, history_of("committed", **ONCE)),
    (retries_stay_within_budget, history_of("called called failed", max_retries=0)),
    (retries_stay_within_budget, history_of("failed redrive failed", max_retries=0)),
    (at_most_once_is_not_repeated, history_of("called called")),
    (at_most_once_is_not_repeated, history_of("unstarted failed called", **ONCE)),
    (at_most_once_is_not_repeated, history_of("called redrive called", **ONCE)),
    (max_runs_counts_executions, history_of("failed failed", max_runs=1)),
    (max_runs_counts_executions, history_of("committed", max_runs=1)),
    (stored_jobs_match_requests, history_of("")),
    (dropped_runs_have_a_cause, skipped("overlap: 2", overlap_policy="skip")),
    (dropped_runs_have_a_cause, skipped("deadline", start_deadline_s=1)),
    (dropped_runs_have_a_cause, skipped("paused", pause_on_failure=1)),
    (calls_do_not_overlap, RESUMED),
]


@pytest.mark.parametrize(("checker", "history", "promise"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_violation_is_caught(checker: Checker, history: History, promise: str) -> None:
    assert [violation.guarantee for violation in checker(history)] == [promise]


@pytest.mark.parametrize(("checker", "history"), VALID)
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []


@pytest.mark.parametrize(
    ("kind", "checker"), [("pause", paused_jobs_start_no_ticks), ("delete", deleted_jobs_start_nothing)]
)
def test_first_delivery_counts_whatever_its_attempt_number(kind: str, checker: Checker) -> None:
    change = replace(operation(kind, JOB), ended_s=9.5, effective=True)
    assert any(checker(replace(history_of("unstarted called"), operations=[change])))
    assert not any(checker(replace(history_of("failed called"), operations=[change])))
