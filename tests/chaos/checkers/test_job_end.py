"""Tests of the checkers for auto-delete and auto-pause."""

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.jobs import (
    completed_jobs_auto_delete,
    failing_jobs_auto_pause,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import Completed, History, JobAutoChanged
from statemachine.model.records import RunState
from tests.support.chaos.cases import (
    AUTO_PAUSED,
    THREE_RUNS,
    InvalidCase,
    ValidCase,
    assert_violation,
    at_ms,
    job_history,
    params,
)
from tests.support.chaos.histories import JOB, claimed, finished, operation, run

DELETE: dict[str, Any] = {"after_completion": "delete"}
DELETED: dict[str, Any] = {**DELETE, "deleted_ms": at_ms(9)}
RESUMED: dict[str, Any] = {"pause_on_failure": 2, "version": 3, "operations": [operation("resume", JOB)]}
DEAD = [run(due_s, RunState.DEAD) for due_s in (2, 4)]
AUTO_DELETED = JobAutoChanged(index=8, at_s=8.0, job_id=JOB, version=None)


def completed_at(index: int) -> Completed:
    return Completed(index=index, run_id=f"6-{JOB}", token=1, outcome="succeeded", code="ok")


INVALID: list[InvalidCase] = [
    (
        "not paused again after a resume",
        failing_jobs_auto_pause,
        job_history(run(14, RunState.DEAD), run(16, RunState.DEAD), **RESUMED),
        "is not paused",
    ),
    ("completed job not deleted", completed_jobs_auto_delete, job_history(*THREE_RUNS, **DELETE), "was not deleted"),
    (
        "deleted during its last run",
        completed_jobs_auto_delete,
        job_history(
            *THREE_RUNS, max_runs=3, truth=[claimed(6), AUTO_DELETED, replace(finished(6), index=9)], **DELETED
        ),
        "before it completed",
    ),
    (
        "deleted before a redelivery",
        completed_jobs_auto_delete,
        job_history(*THREE_RUNS, max_runs=3, truth=[claimed(6), AUTO_DELETED, claimed(6, token=2, index=9)], **DELETED),
        "before it completed",
    ),
    (
        "deleted before an asynchronous completion",
        completed_jobs_auto_delete,
        job_history(*THREE_RUNS, max_runs=3, truth=[claimed(6), AUTO_DELETED, completed_at(9)], **DELETED),
        "before it completed",
    ),
    (
        "deleted without auto-delete",
        completed_jobs_auto_delete,
        job_history(*THREE_RUNS, max_runs=3, deleted_ms=at_ms(9)),
        "before it completed",
    ),
    ("failing job not paused", failing_jobs_auto_pause, job_history(*DEAD, pause_on_failure=2), "is not paused"),
    (
        "paused too early",
        failing_jobs_auto_pause,
        job_history(*DEAD, pause_on_failure=3, version=2, truth=[claimed(2), claimed(4), AUTO_PAUSED]),
        "paused itself",
    ),
    (
        "paused without pause_on_failure",
        failing_jobs_auto_pause,
        job_history(*DEAD, truth=[claimed(2), AUTO_PAUSED]),
        "paused itself",
    ),
]
VALID: list[ValidCase] = [
    ("one death after a resume", failing_jobs_auto_pause, job_history(*DEAD, run(14, RunState.DEAD), **RESUMED)),
    (
        "deletion timestamped by a slow clock",
        completed_jobs_auto_delete,
        job_history(
            *THREE_RUNS[:2],
            run(6, finished_ms=at_ms(3600)),
            max_runs=3,
            truth=[claimed(6), finished(6), AUTO_DELETED, replace(finished(6, code="stale_token"), index=9)],
            **DELETED,
        ),
    ),
    (
        "completion repeated after deletion",
        completed_jobs_auto_delete,
        job_history(
            *THREE_RUNS, max_runs=3, truth=[claimed(6), completed_at(7), AUTO_DELETED, completed_at(9)], **DELETED
        ),
    ),
    ("deleted after max_runs", completed_jobs_auto_delete, job_history(*THREE_RUNS, max_runs=3, **DELETED)),
    ("deleted after ends_at", completed_jobs_auto_delete, job_history(*THREE_RUNS, ends_at_ms=at_ms(7), **DELETED)),
    (
        "deleted by a client",
        completed_jobs_auto_delete,
        job_history(*THREE_RUNS, max_runs=4, operations=[operation("delete", JOB)], **DELETED),
    ),
    ("job with future ticks", completed_jobs_auto_delete, job_history(*THREE_RUNS, next_s=96.0, **DELETE)),
    ("job just completed", completed_jobs_auto_delete, job_history(run(88), **DELETE)),
    (
        "failing job paused",
        failing_jobs_auto_pause,
        job_history(*DEAD, pause_on_failure=2, version=2, paused_ms=at_ms(8)),
    ),
    ("job with a success", failing_jobs_auto_pause, job_history(*DEAD, run(6), pause_on_failure=2)),
    (
        "paused at the threshold",
        failing_jobs_auto_pause,
        job_history(*DEAD, pause_on_failure=2, paused_ms=at_ms(8), truth=[claimed(2), claimed(4), AUTO_PAUSED]),
    ),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []


def test_listed_dead_run_must_keep_its_job() -> None:
    def violations(**fields: Any) -> int:
        history = job_history(*DEAD, max_runs=2, **fields)
        states = [replace(state, dead_list={DEAD[0].run_id: True}) for state in history.states]
        return len(list(completed_jobs_auto_delete(replace(history, states=states))))

    assert violations(**DELETED) and not violations(**DELETE)
