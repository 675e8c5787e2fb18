"""Tests of the checkers on runs that task workers pull."""

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.dispatch import calls_do_not_overlap
from chaos.checkers.operations import (
    deleted_jobs_start_nothing,
    paused_cluster_starts_nothing,
)
from chaos.checkers.tasks import repeated_tasks_have_a_cause, tasks_stay_within_max_concurrent
from chaos.checkers.verdict import Checker
from chaos.history.events import Completed, History, Operation
from statemachine.model.targets import TaskTarget
from tests.support.chaos.cases import LIVE, InvalidCase, assert_violation, change_op, params, partition, paused
from tests.support.chaos.edges import Edge
from tests.support.chaos.histories import GOOD, JOB, claimed, job, run, state, target_call, target_call_end

TASK_JOB = job(target=TaskTarget(application="chaos", task="slow"), overlap_policy="skip", lease_s=10)
FAILED = Completed(index=3, run_id=run(2).run_id, token=1, outcome="failed", code="ok")
AGAIN = claimed(2, 2, at_s=3.0, is_pulled=True)
DELETE = Operation(kind="delete", node="n1", invoked_s=0.0, ended_s=1.5, result="ok", subject=JOB)


def history(*truth: Any, until_s: float = 2.5, **changes: Any) -> History:
    """Return a history in which a run is taken at 1 s and runs from 2.1 s, and another is taken at 3 s."""
    return replace(
        GOOD,
        truth=[claimed(2, is_pulled=True), *truth, claimed(4, is_pulled=True)],
        calls=[target_call(2), target_call(4)],
        call_ends=[target_call_end(2, at_s=until_s)],
        states=[state([], jobs={JOB: TASK_JOB})],
        **changes,
    )


INVALID: list[InvalidCase] = [
    ("above the limit", tasks_stay_within_max_concurrent, history(until_s=5.0), "allows 1"),
    ("overlap despite a report", calls_do_not_overlap, history(FAILED, until_s=5.0), "during the call"),
    ("within the lease", repeated_tasks_have_a_cause, history(AGAIN), "taken again"),
    ("after a success", repeated_tasks_have_a_cause, history(replace(FAILED, outcome="succeeded"), AGAIN), "again"),
    ("taken after a delete", deleted_jobs_start_nothing, history(operations=[DELETE]), run(4).run_id),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


def test_valid_histories_pass() -> None:
    assert not list(tasks_stay_within_max_concurrent(history()))
    assert not list(repeated_tasks_have_a_cause(history(FAILED, AGAIN)))
    assert not list(repeated_tasks_have_a_cause(history(replace(AGAIN, at_s=11.0))))
    assert not list(deleted_jobs_start_nothing(history(operations=[replace(DELETE, ended_s=3.5)])))


@pytest.mark.parametrize(("observed_s", "is_valid"), [(2.7, True), (6.9, False), (7.7, True)])
def test_a_pull_that_is_observed_late_may_lie_on_either_side_of_a_pause(observed_s: float, is_valid: bool) -> None:
    seen = replace(
        GOOD,
        metadata=LIVE,
        operations=[change_op("pause_cluster", 1.0, 2.0), change_op("resume_cluster", 7.0, 7.6, version=3)],
        truth=[claimed(2, at_s=observed_s, is_pulled=True)],
        calls=[],
        states=[state([run(2)])],
    )
    assert any(paused_cluster_starts_nothing(seen)) is not is_valid


def taken_again(early_s: float, **changes: Any) -> History:
    return history(replace(AGAIN, at_s=11 - early_s), **changes)


EDGES = [
    Edge("task lease", "PROMPT_S", repeated_tasks_have_a_cause, taken_again, 1.5),
    Edge("delayed poll", "LEASE_USED", repeated_tasks_have_a_cause, lambda s: taken_again(s, faults=[partition(1)]), 5),
    Edge(
        "poll after a fault", "", repeated_tasks_have_a_cause, lambda s: taken_again(4, faults=[partition(1 - s)]), 30
    ),
    Edge("task limit", "", tasks_stay_within_max_concurrent, lambda s: history(until_s=4.1 + s), 0.1),
    Edge(
        "overlap after a pause", "", calls_do_not_overlap, lambda s: history(until_s=4 + s, outages=[paused(3, 4)]), 1
    ),
]
