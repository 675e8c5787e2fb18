"""Tests of the checkers for notifications."""

from dataclasses import replace
from typing import Any

import pytest
from msgspec.structs import replace as replace_run

from chaos.checkers.notifications import (
    alerts_follow_health,
    every_notification_arrives,
    no_spurious_notifications,
    recoveries_are_notified,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import HealthReport, History, Notification
from statemachine.model.job_spec import Notify
from statemachine.model.records import Attempt, AttemptOutcome, Run, RunState
from tests.support.chaos.cases import InvalidCase, ValidCase, assert_violation, params, redrive_of
from tests.support.chaos.edges import Edge
from tests.support.chaos.histories import EPOCH_MS, GOOD, JOB, claimed, finished, job, operation, run, state

URL = "http://sink.example/bell"
ALL = Notify(url=URL, on=("dead", "failed", "recovered", "late", "skipped"), late_s=1.0)
FAILED, TIMED_OUT, SUCCEEDED = AttemptOutcome.FAILED, AttemptOutcome.TIMED_OUT, AttemptOutcome.SUCCEEDED


def notification(event: str, due_s: int = 2, number: int = 1, **changes: Any) -> Notification:
    run_id = f"{due_s}-{JOB}"
    values: dict[str, Any] = {
        "at_s": due_s + 3.0,
        "node": "n1",
        "message_id": f"{run_id}.{event}.{number}",
        "number": number,
        "event": event,
        "url": URL,
        "job_id": JOB,
        "run_id": run_id,
        "attempt": 1,
        "failures": 1,
        "late_s": None,
        "accepted": True,
    }
    return Notification(**{**values, **changes})


def attempt(number: int, outcome: AttemptOutcome, due_s: int = 2, late_s: float = 0.0) -> Attempt:
    started_ms = EPOCH_MS + round((due_s + late_s) * 1000)
    return Attempt(
        attempt=number, node="n1", outcome=outcome, started_ms=started_ms, finished_ms=EPOCH_MS + due_s * 1000 + 900
    )


def ended(state_: RunState, *attempts: Attempt, due_s: int = 2, **changes: Any) -> Run:
    finished_ms = EPOCH_MS + due_s * 1000 + 1000
    values = {"attempts": attempts, "attempt": max(len(attempts), 1), "finished_ms": finished_ms}
    return run(due_s, state_, **{**values, **changes})


def history(*runs: Run, sent: tuple[Notification, ...] = (), notify: Notify | None = ALL) -> History:
    """Return a history with these runs and sent notifications."""
    return replace(GOOD, notifications=sent, states=[state(runs, jobs={JOB: job(notify=notify)})])


DEAD = ended(RunState.DEAD, attempt(1, FAILED))
RETRIED = ended(RunState.SUCCEEDED, attempt(1, TIMED_OUT), attempt(2, SUCCEEDED))
SKIPPED = ended(RunState.SKIPPED, reason="overlap: 1-job1")
LATE = ended(RunState.SUCCEEDED, attempt(1, SUCCEEDED, late_s=1.5))
LATER = ended(RunState.SUCCEEDED, attempt(1, SUCCEEDED, due_s=40), due_s=40)
JUST_NOW = ended(RunState.DEAD, attempt(1, FAILED, due_s=85), due_s=85)
ONLY_DEAD = Notify(url=URL, on=("dead",))
ONLY_FAILED = Notify(url=URL, on=("failed",))
WITH_THRESHOLD = Notify(url=URL, on=("dead", "recovered"), threshold=2)
REDRIVEN = replace(history(RETRIED, sent=(notification("dead"),)), truth=[redrive_of(DEAD)])
DEAD_TWICE = replace(REDRIVEN, states=history(ended(RunState.DEAD, attempt(1, FAILED), attempt(2, FAILED))).states)
NOT_REDRIVEN = replace(history(DEAD), operations=[replace(operation("read_run", DEAD.run_id), kind="redrive")])

DEFAULT = Notify(url=URL, late_s=2.0)
STOPPED, RECOVERED = notification("unhealthy"), notification("recovered", 40, 2)


def watched(health: str, *sent: Notification, pending: tuple[str, ...] = ()) -> History:
    """Return a history of a job with the default events, whose health does not change."""
    outbox = [(9, JOB, event, EPOCH_MS + 90_000) for event in pending]
    final = state([ended(RunState.SUCCEEDED, due_s=70)], jobs={JOB: job(notify=DEFAULT)}, outbox=outbox)
    reports = [HealthReport(at_s=at_s, health={JOB: health}) for at_s in range(2, 95, 2)]
    return replace(GOOD, notifications=sent, states=[final], health_reports=reports)


def late_at(*times_s: int, slow_commit_s: float = 0.0) -> History:
    """Return a history without notifications, in which the job is late only at these times. Second 30 has no quorum."""
    reports = [
        HealthReport(at_s=at_s, health={JOB: "late" if at_s in times_s else "healthy"}, slow_commit_s=slow_commit_s)
        for at_s in range(0, 90, 2)
    ]
    reports[15] = HealthReport(at_s=30, is_halted=True)
    return replace(watched("healthy"), health_reports=reports)


INVALID: list[InvalidCase] = [
    ("silent death before a redrive", every_notification_arrives, replace(REDRIVEN, notifications=()), "missing dead"),
    ("silent death after a redrive", every_notification_arrives, DEAD_TWICE, "attempt 2"),
    (
        "false recovery of a redriven run",
        no_spurious_notifications,
        replace(DEAD_TWICE, notifications=[notification("recovered")]),
        "the run is dead",
    ),
    ("stop not notified", alerts_follow_health, watched("late"), "no notification was sent"),
    ("brief stop not notified", alerts_follow_health, late_at(34, 36), "no notification was sent"),
    ("stop on slow disks", alerts_follow_health, late_at(*range(34, 44), slow_commit_s=0.4), "no notification"),
    ("death not notified", alerts_follow_health, history(DEAD, notify=DEFAULT), "no notification was sent"),
    ("stop notified twice", alerts_follow_health, watched("late", STOPPED, notification("dead", 4, 2)), "twice"),
    ("relapse not notified", alerts_follow_health, watched("late", STOPPED, RECOVERED), "recovered, is out of date"),
    ("end of a stop not notified", alerts_follow_health, watched("healthy", STOPPED), "unhealthy, is out of date"),
    (
        "digest never sent",
        alerts_follow_health,
        replace(watched("late", pending=("unhealthy",)), end_s=500.0),
        "still pending",
    ),
    (
        "overdue run not notified",
        every_notification_arrives,
        history(replace_run(LATER, due_ms=EPOCH_MS), notify=Notify(url=URL, on=("late",), overdue_s=5)),
        "missing overdue",
    ),
    ("redrive without effect", every_notification_arrives, NOT_REDRIVEN, "missing dead"),
    ("dead run not notified", every_notification_arrives, history(DEAD), "missing dead"),
    (
        "notification rejected by the receiver",
        every_notification_arrives,
        history(DEAD, sent=(notification("dead", accepted=False),)),
        "missing dead",
    ),
    (
        "dead run not notified as failed",
        every_notification_arrives,
        history(DEAD, notify=ONLY_FAILED),
        "missing failed notification for run 2-job1, attempt 1",
    ),
    (
        "failed attempt not notified",
        every_notification_arrives,
        history(RETRIED),
        "missing failed notification for run 2-job1, attempt 1",
    ),
    (
        "wrong attempt notified",
        every_notification_arrives,
        history(RETRIED, sent=(notification("failed", attempt=2),)),
        "2-job1, attempt 1",
    ),
    ("skip not notified", every_notification_arrives, history(SKIPPED), "missing skipped"),
    ("late start not notified", every_notification_arrives, history(LATE), "missing late"),
    (
        "recovery not notified",
        recoveries_are_notified,
        history(DEAD, LATER, sent=(notification("dead"),)),
        "missing recovered notification for job job1, run 40",
    ),
    (
        "recovery without a failure",
        recoveries_are_notified,
        history(LATER, sent=(notification("recovered", 40),)),
        "without an earlier failure",
    ),
    (
        "second recovery",
        recoveries_are_notified,
        history(
            DEAD, LATER, sent=(notification("dead"), notification("recovered", 40, 2), notification("recovered", 44, 3))
        ),
        "44-job1 was notified as recovered",
    ),
    (
        "job without notifications",
        no_spurious_notifications,
        history(DEAD, sent=(notification("dead"),), notify=None),
        "did not subscribe",
    ),
    (
        "unsubscribed event",
        no_spurious_notifications,
        history(SKIPPED, sent=(notification("skipped"),), notify=ONLY_DEAD),
        "did not subscribe",
    ),
    (
        "wrong receiver",
        no_spurious_notifications,
        history(DEAD, sent=(notification("dead", url="http://evil.example"),)),
        "did not subscribe",
    ),
    ("false dead event", no_spurious_notifications, history(RETRIED, sent=(notification("dead"),)), "run is succeeded"),
    (
        "dead event below the threshold",
        no_spurious_notifications,
        history(DEAD, sent=(notification("dead"),), notify=WITH_THRESHOLD),
        "1 consecutive",
    ),
    (
        "false recovered event",
        no_spurious_notifications,
        history(DEAD, sent=(notification("recovered"),)),
        "run is dead",
    ),
    (
        "skip caused by a pause",
        no_spurious_notifications,
        history(ended(RunState.SKIPPED, reason="paused"), sent=(notification("skipped"),)),
        "skipped (paused)",
    ),
    (
        "false late event",
        no_spurious_notifications,
        history(LATE, sent=(notification("late", late_s=0.5),)),
        "0.5 s late",
    ),
    (
        "false failed event",
        no_spurious_notifications,
        history(LATE, sent=(notification("failed"),)),
        "attempt 1 did not fail",
    ),
    (
        "duplicate differs",
        no_spurious_notifications,
        history(DEAD, sent=(notification("dead"), replace(notification("dead"), event="failed"))),
        "from ('dead', ",
    ),
]
VALID: list[ValidCase] = [
    ("death before a redrive", no_spurious_notifications, REDRIVEN),
    ("stop notified", alerts_follow_health, watched("late", STOPPED, STOPPED)),
    ("stop ends before slow disks commit a check", alerts_follow_health, late_at(34, 36, slow_commit_s=0.4)),
    ("stop ends with an outage", alerts_follow_health, late_at(28, 32)),
    ("recovery waits for a digest", alerts_follow_health, watched("healthy", STOPPED, pending=("recovered",))),
    ("dead run notified", every_notification_arrives, history(DEAD, sent=(notification("dead"),))),
    (
        "notified on the second try",
        every_notification_arrives,
        history(DEAD, sent=(notification("dead", accepted=False), notification("dead"))),
    ),
    ("failed attempt notified", every_notification_arrives, history(RETRIED, sent=(notification("failed"),))),
    ("unsubscribed failure", every_notification_arrives, history(RETRIED, notify=ONLY_DEAD)),
    ("skip caused by a pause", every_notification_arrives, history(ended(RunState.SKIPPED, reason="paused"))),
    ("timely start", every_notification_arrives, history(ended(RunState.SUCCEEDED, attempt(1, SUCCEEDED, late_s=0.5)))),
    (
        "late second attempt",
        every_notification_arrives,
        history(
            ended(RunState.SUCCEEDED, attempt(1, AttemptOutcome.LOST, late_s=0.1), attempt(2, SUCCEEDED, late_s=9.0))
        ),
    ),
    (
        "late lost attempt",
        every_notification_arrives,
        history(ended(RunState.SUCCEEDED, attempt(1, AttemptOutcome.LOST, late_s=9.0))),
    ),
    ("recent event", every_notification_arrives, history(JUST_NOW)),
    ("job with a threshold", every_notification_arrives, history(DEAD, notify=WITH_THRESHOLD)),
    ("redriven run", every_notification_arrives, REDRIVEN),
    (
        "recovery notified",
        recoveries_are_notified,
        history(DEAD, LATER, sent=(notification("dead"), notification("recovered", 40, 2))),
    ),
    (
        "success within the clock skew",
        recoveries_are_notified,
        history(DEAD, ended(RunState.SUCCEEDED, due_s=4), sent=(notification("dead"),)),
    ),
    ("no failure", recoveries_are_notified, history(LATER)),
    (
        "only subscribed events",
        no_spurious_notifications,
        history(DEAD, LATER, sent=(notification("dead"), notification("dead"), notification("recovered", 40, 2))),
    ),
    (
        "dead run notified as failed",
        no_spurious_notifications,
        history(DEAD, sent=(notification("failed"),), notify=ONLY_FAILED),
    ),
    ("pruned run", no_spurious_notifications, history(sent=(notification("dead"),))),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []


@pytest.mark.parametrize(("unreachable_s", "started_s", "is_late"), [(1.5, 0.5, False), (0.5, 1.5, True)])
def test_an_attempt_that_cannot_reach_its_target_is_no_start(unreachable_s, started_s, is_late) -> None:
    """The second attempt may seem the earlier one, because another node's clock has timed it."""
    attempts = attempt(1, AttemptOutcome.UNREACHABLE, late_s=unreachable_s), attempt(2, SUCCEEDED, late_s=started_s)
    assert bool(list(every_notification_arrives(history(ended(RunState.SUCCEEDED, *attempts))))) == is_late


def unavailable(claimed_s: float) -> History:
    """Return a history in which an unavailable destination is notified at 5 s."""
    truth = [claimed(2, at_s=claimed_s), replace(finished(2), outcome="failed", is_unsent=True)]
    return replace(history(DEAD, sent=(notification("failed", reason="unavailable"),)), truth=truth)


def recovered_at_end(at_s: float, *, is_sent: bool) -> History:
    """Return a history whose last health report, at 94 s, says that the job is late."""
    if is_sent:
        return watched("late", STOPPED, replace(RECOVERED, at_s=at_s))
    late = watched("late", STOPPED)
    return replace(late, states=[replace(late.states[0], outbox=[(9, JOB, "recovered", EPOCH_MS + int(at_s * 1000))])])


EDGES = [
    Edge("recovery after the last report", "", alerts_follow_health, lambda s: recovered_at_end(-s, is_sent=True), -94),
    Edge(
        "recovery yet to be sent", "TRUSTED_S", alerts_follow_health, lambda s: recovered_at_end(-s, is_sent=False), -92
    ),
    Edge(
        "notification", "MAINTENANCE_S", every_notification_arrives, lambda s: replace(history(DEAD), end_s=50 + s), 15
    ),
    Edge(
        "digest",
        "HELD_S",
        alerts_follow_health,
        lambda s: replace(watched("late", pending=("unhealthy",)), end_s=90 + s),
        315,
    ),
    Edge(
        "recovery",
        "SETTLE_FACTOR",
        alerts_follow_health,
        lambda s: replace(watched("healthy", STOPPED), healed_s=95 - s),
        25,
    ),
    Edge("notified before the outage", "", no_spurious_notifications, unavailable, 5),
]
