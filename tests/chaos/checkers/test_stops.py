"""Tests of the checker for silent stops."""

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.stops import stopped_jobs_are_reported
from chaos.checkers.verdict import Checker
from chaos.history.events import Fault, HealthReport, History
from node.base.clock import rfc3339
from statemachine.model.job_spec import Notify
from tests.support.chaos.cases import InvalidCase, ValidCase, assert_violation, change_op, params
from tests.support.chaos.edges import Edge
from tests.support.chaos.histories import GOOD, JOB, create, operation

SILENT = f"job {JOB} did no work from"
CHECKER = stopped_jobs_are_reported


def history(*requests: str, at: dict[int, Any] | None = None, health: str = "healthy", **fields: Any) -> History:
    """Return a history whose job last worked at 8 s. `at` changes the reads at some times, and `fields` the job."""
    reports = [HealthReport(at_s=at_s, health={JOB: health}) for at_s in range(2, 95, 2)]
    created = create(**{"notify": Notify(url="http://u", late_s=2), "timeout_s": 4, "lease_s": 10} | fields)
    return replace(
        GOOD,
        operations=[created, *(operation(kind, JOB) for kind in requests)],
        health_reports=[replace(report, **(at or {}).get(int(report.at_s), {})) for report in reports],
    )


def during(from_s: int, until_s: int, **changes: Any) -> dict[int, Any]:
    return dict.fromkeys(range(from_s, until_s), changes)


INVALID: list[InvalidCase] = [
    ("healthy", CHECKER, history(), SILENT),
    ("new", CHECKER, history(health="new"), SILENT),
    ("default threshold", CHECKER, history(notify=None), SILENT),
    ("paused by nobody", CHECKER, history(health="paused"), SILENT),
    ("another job is late", CHECKER, history(at=during(0, 95, health={JOB: "healthy", "job2": "late"})), SILENT),
    ("reported too late", CHECKER, history(at=during(50, 95, health={JOB: "late"})), SILENT),
    ("reported only at first", CHECKER, history(at=during(10, 40, health={JOB: "late"})), SILENT),
    ("quorum was lost only at first", CHECKER, history(at=during(10, 40, is_halted=True)), SILENT),
    ("slow disks excuse only a delay", CHECKER, history(at=during(0, 95, slow_commit_s=2.0)), SILENT),
    ("one-off never ran", CHECKER, history(schedule=None, run_at="2001-09-09T01:47:00+00:00"), SILENT),
    ("dismissed, but has further ticks", CHECKER, history("dismiss_dead"), SILENT),
]
VALID: list[ValidCase] = [
    ("late in time", CHECKER, history(at=during(30, 95, health={JOB: "late"}))),
    (
        "delayed by slow disks",
        CHECKER,
        history(at=during(0, 50, slow_commit_s=2.0) | during(50, 95, health={JOB: "late"})),
    ),
    ("failing", CHECKER, history(health="failing")),
    ("no quorum", CHECKER, history(at=during(12, 95, is_halted=True, health={}))),
    ("paused by a client", CHECKER, history("pause", health="paused")),
    ("deleted", CHECKER, history("delete")),
    ("within its threshold", CHECKER, history(notify=Notify(url="http://u", late_s=90))),
    ("no tick is due", CHECKER, history(schedule="@daily")),
    ("dismissed one-off", CHECKER, history("dismiss_dead", schedule=None, run_at="2001-09-09T01:47:00+00:00")),
    ("finished", CHECKER, history(max_runs=4)),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []


def silent(for_s: float, slow_commit_s: float = 0.0, **fields: Any) -> History:
    """Return a history with one read, `for_s` after the first tick without work. An attempt may take 14 s."""
    report = HealthReport(at_s=10 + for_s, health={JOB: "healthy"}, slow_commit_s=slow_commit_s)
    return replace(history(**fields), health_reports=[report])


def resumed(for_s: float) -> History:
    """Return a history in which a job is still shown as paused `for_s` after its first tick since a resume."""
    stopped = history("pause")
    operations = [*stopped.operations, change_op("resume", 9, 9)]
    return replace(
        stopped, operations=operations, health_reports=[HealthReport(at_s=10 + for_s, health={JOB: "paused"})]
    )


def never_called(for_s: float, fault_s: float = 20, overlap_policy: str = "skip") -> History:
    """Return a history with a fault, and one read `for_s` after a one-off job without calls was due at 20 s."""
    run_at = rfc3339(GOOD.wall_ms(20))
    stopped = silent(10 + for_s, schedule=None, run_at=run_at, overlap_policy=overlap_policy)
    return replace(stopped, calls=[], faults=[Fault(at_s=fault_s, description="kill n1")], healed_s=90)


EDGES = [
    Edge("lock of a lost call", "", CHECKER, never_called, 34),
    Edge("lost call without a lock", "", CHECKER, lambda s: never_called(s, overlap_policy="allow"), 30),
    Edge("fault before a lost call", "", CHECKER, lambda s: never_called(33, 20 - s), 14),
    Edge("fault after a lost call", "", CHECKER, lambda s: never_called(33, 20 + s), 14),
    Edge("low threshold", "LATE_MIN_S REPORT_S", CHECKER, silent, 32),
    Edge("default threshold", "LATE_DEFAULT_S", CHECKER, lambda s: silent(s, notify=None), 82),
    Edge("health on slow disks", "REPORT_COMMITS", CHECKER, lambda s: silent(s, 2), 40),
    Edge("health on hung disks", "SLOW_COMMIT_S", CHECKER, lambda s: silent(s, 3600), 64),
    Edge("paused after a resume", "", CHECKER, resumed, 32),
]
