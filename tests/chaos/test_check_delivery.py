"""Checkers that compare what clients requested with what targets received, whatever the run records claim."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from chaos.check_changes import paused_starts_nothing
from chaos.check_definitions import dropped_runs_have_a_cause, stored_jobs_match_requests
from chaos.check_delivery import at_most_once_is_not_repeated, dead_runs_used_their_retries, retries_stay_within_budget
from chaos.check_endings import max_runs_counts_executions
from chaos.check_overlap import calls_do_not_overlap
from chaos.check_sessions import deleted_starts_nothing
from chaos.history import History, Redriven, Started, Truth
from chaos.verdict import Checker
from node.interface import RunState
from tests.chaos.histories import GOOD, JOB, claimed, create, effect, effect_end, finished, job, operation, run, state

ONCE = {"delivery": "at_most_once"}


def history_of(steps: str, **requested: Any) -> History:
    """Build one dead run. Each step is a claim that was lost while `unstarted`, after its start was `committed` or
    after the target was `called`; one that `failed` at the target; a `phantom` failure without a call; or a `redrive`."""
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
            ends.append(effect_end(8, token, how="failed"))
    states = [state([run(8, RunState.DEAD)])]
    return replace(GOOD, operations=[create(**requested)], truth=truth, effects=calls, effect_ends=ends, states=states)


@pytest.mark.parametrize(
    ("checker", "steps", "requested", "is_violation"),
    [
        (dead_runs_used_their_retries, "unstarted", {"max_retries": 0}, True),
        (dead_runs_used_their_retries, "called", {"max_retries": 0}, True),
        (dead_runs_used_their_retries, "phantom", {"max_retries": 0}, True),
        (dead_runs_used_their_retries, "called failed", {"max_retries": 1}, True),
        (dead_runs_used_their_retries, "failed called failed", {"max_retries": 1}, False),
        (dead_runs_used_their_retries, "failed failed redrive failed", {"max_retries": 1}, True),
        (dead_runs_used_their_retries, "called " * 9, {}, True),
        (dead_runs_used_their_retries, "called " * 10, {}, False),
        (dead_runs_used_their_retries, "unstarted", ONCE, True),
        (dead_runs_used_their_retries, "committed", ONCE, False),
        (retries_stay_within_budget, "failed called", {"max_retries": 0}, True),
        (retries_stay_within_budget, "called called failed", {"max_retries": 0}, False),
        (retries_stay_within_budget, "failed redrive failed", {"max_retries": 0}, False),
        (at_most_once_is_not_repeated, "called called", ONCE, True),
        (at_most_once_is_not_repeated, "called called", {}, False),
        (at_most_once_is_not_repeated, "unstarted failed called", ONCE, False),
        (at_most_once_is_not_repeated, "called redrive called", ONCE, False),
        (max_runs_counts_executions, "unstarted", {"max_runs": 1}, True),
        (max_runs_counts_executions, "failed failed", {"max_runs": 2}, True),
        (max_runs_counts_executions, "failed failed", {"max_runs": 1}, False),
        (max_runs_counts_executions, "committed", {"max_runs": 1}, False),
        (stored_jobs_match_requests, "", {}, False),
        (stored_jobs_match_requests, "", {"max_retries": 0}, True),
        (stored_jobs_match_requests, "", {"schedule": "@every 3s"}, True),
    ],
)
def test_verdict(checker: Checker, steps: str, requested: dict[str, Any], is_violation: bool) -> None:
    assert any(checker(history_of(steps, **requested))) is is_violation


@pytest.mark.parametrize(("kind", "checker"), [("pause", paused_starts_nothing), ("delete", deleted_starts_nothing)])
def test_first_delivery_counts_whatever_its_attempt_number(kind: str, checker: Checker) -> None:
    change = replace(operation(kind, JOB), ended_s=9.5, effective=True)
    assert any(checker(replace(history_of("unstarted called"), operations=[change])))
    assert not any(checker(replace(history_of("failed called"), operations=[change])))


@pytest.mark.parametrize(
    ("reason", "requested"),
    [
        ("overlap: 2", {"overlap_policy": "skip"}),
        ("deadline", {"start_deadline_s": 1}),
        ("paused", {"pause_on_failure": 1}),
    ],
)
def test_skip_needs_a_requested_cause(reason: str, requested: dict[str, Any]) -> None:
    history = replace(GOOD, states=[state([run(8, RunState.SKIPPED, reason=reason)])])
    assert any(dropped_runs_have_a_cause(replace(history, operations=[create()])))
    assert not any(dropped_runs_have_a_cause(replace(history, operations=[create(**requested)])))


def test_overlapping_calls_are_caught_after_the_job_was_paused_and_resumed() -> None:
    history = replace(GOOD, states=[state([], jobs={JOB: job(overlap_policy="skip", version=3)})])
    assert not any(calls_do_not_overlap(history))
    assert any(calls_do_not_overlap(replace(history, effect_ends=[effect_end(2, at_s=5.0)])))
