"""What receivers were told: what must not be is caught, what may be passes."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.notifications import every_notification_arrives, no_spurious_notifications, recoveries_are_notified
from chaos.checkers.verdict import Checker
from chaos.history.events import History, Notification
from node.interface import Attempt, AttemptOutcome, Notify, Run, RunState
from tests.support.chaos.histories import EPOCH_MS, GOOD, JOB, job, operation, run, state

URL = "http://sink.example/bell"
ALL = Notify(url=URL, on=("dead", "failed", "recovered", "late", "skipped"), late_s=1.0)
FAILED, TIMED_OUT, SUCCEEDED = AttemptOutcome.FAILED, AttemptOutcome.TIMED_OUT, AttemptOutcome.SUCCEEDED


def told(event: str, due_s: int = 2, number: int = 1, **changes: Any) -> Notification:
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


def history(*runs: Run, said: tuple[Notification, ...] = (), notify: Notify | None = ALL) -> History:
    """What was said of these runs of a job that asked for it."""
    return replace(GOOD, notifications=said, states=[state(runs, jobs={JOB: job(notify=notify)})])


DEAD = ended(RunState.DEAD, attempt(1, FAILED))
RETRIED = ended(RunState.SUCCEEDED, attempt(1, TIMED_OUT), attempt(2, SUCCEEDED))
SKIPPED = ended(RunState.SKIPPED, reason="overlap: 1-job1")
LATE = ended(RunState.SUCCEEDED, attempt(1, SUCCEEDED, late_s=1.5))
LATER = ended(RunState.SUCCEEDED, attempt(1, SUCCEEDED, due_s=40), due_s=40)
JUST_NOW = ended(RunState.DEAD, attempt(1, FAILED, due_s=85), due_s=85)
ONLY_DEAD = Notify(url=URL, on=("dead",))
ONLY_FAILED = Notify(url=URL, on=("failed",))
SLOW_TO_TELL = Notify(url=URL, on=("dead", "recovered"), threshold=2)
REDRIVEN = replace(history(DEAD), operations=[replace(operation("read_run", DEAD.run_id), kind="redrive")])
ARRIVES, RECOVERS, NOTHING_ELSE = every_notification_arrives, recoveries_are_notified, no_spurious_notifications

BAD: list[tuple[str, Checker, History, str]] = [
    ("a dead run", ARRIVES, history(DEAD), "was dead"),
    (
        "one that was told to a receiver that refused",
        ARRIVES,
        history(DEAD, said=(told("dead", accepted=False),)),
        "dead",
    ),
    ("a dead run of a job that asked for failures", ARRIVES, history(DEAD, notify=ONLY_FAILED), "attempt 1 was failed"),
    ("a failed attempt", ARRIVES, history(RETRIED), "attempt 1 was failed"),
    ("another attempt that failed", ARRIVES, history(RETRIED, said=(told("failed", attempt=2),)), "attempt 1 was"),
    ("a skip", ARRIVES, history(SKIPPED), "was skipped"),
    ("a late start", ARRIVES, history(LATE), "was late"),
    ("a recovery", RECOVERS, history(DEAD, LATER, said=(told("dead"),)), "recovered with run 40"),
    ("a recovery before another failure", RECOVERS, history(LATER, said=(told("recovered", 40),)), "no failure before"),
    (
        "a second recovery",
        RECOVERS,
        history(DEAD, LATER, said=(told("dead"), told("recovered", 40, 2), told("recovered", 44, 3))),
        "44-job1 was told as a recovery",
    ),
    ("what nobody asked for", NOTHING_ELSE, history(DEAD, said=(told("dead"),), notify=None), "nobody asked"),
    (
        "an event that nobody asked for",
        NOTHING_ELSE,
        history(SKIPPED, said=(told("skipped"),), notify=ONLY_DEAD),
        "nobody asked",
    ),
    ("another receiver", NOTHING_ELSE, history(DEAD, said=(told("dead", url="http://evil.example"),)), "nobody asked"),
    ("a death that was none", NOTHING_ELSE, history(RETRIED, said=(told("dead"),)), "it is succeeded"),
    (
        "a death below the threshold",
        NOTHING_ELSE,
        history(DEAD, said=(told("dead"),), notify=SLOW_TO_TELL),
        "of 1 dead",
    ),
    ("a recovery that was none", NOTHING_ELSE, history(DEAD, said=(told("recovered"),)), "it is dead"),
    (
        "a skip that was somebody's wish",
        NOTHING_ELSE,
        history(ended(RunState.SKIPPED, reason="paused"), said=(told("skipped"),)),
        "skipped for paused",
    ),
    ("a start that was not late", NOTHING_ELSE, history(LATE, said=(told("late", late_s=0.5),)), "0.5 s late"),
    ("a failure that was none", NOTHING_ELSE, history(LATE, said=(told("failed"),)), "attempt 1 has not failed"),
    (
        "a message that comes again as another",
        NOTHING_ELSE,
        history(DEAD, said=(told("dead"), replace(told("dead"), event="failed"))),
        "told ('dead', ",
    ),
]
GOOD_ONES: dict[str, tuple[Checker, History]] = {
    "a dead run that was told": (ARRIVES, history(DEAD, said=(told("dead"),))),
    "one that was told twice": (ARRIVES, history(DEAD, said=(told("dead", accepted=False), told("dead")))),
    "a failed attempt that was told": (ARRIVES, history(RETRIED, said=(told("failed"),))),
    "one that nobody asked for": (ARRIVES, history(RETRIED, notify=ONLY_DEAD)),
    "a skip that was somebody's wish": (ARRIVES, history(ended(RunState.SKIPPED, reason="paused"))),
    "a start in time": (ARRIVES, history(ended(RunState.SUCCEEDED, attempt(1, SUCCEEDED, late_s=0.5)))),
    "a late second attempt": (
        ARRIVES,
        history(
            ended(RunState.SUCCEEDED, attempt(1, AttemptOutcome.LOST, late_s=0.1), attempt(2, SUCCEEDED, late_s=9.0))
        ),
    ),
    "a run that was lost": (ARRIVES, history(ended(RunState.SUCCEEDED, attempt(1, AttemptOutcome.LOST, late_s=9.0)))),
    "what ended just now": (ARRIVES, history(JUST_NOW)),
    "a job that wants to be told seldom": (ARRIVES, history(DEAD, notify=SLOW_TO_TELL)),
    "a run that was redriven": (ARRIVES, REDRIVEN),
    "a recovery": (RECOVERS, history(DEAD, LATER, said=(told("dead"), told("recovered", 40, 2)))),
    "a success just after": (RECOVERS, history(DEAD, ended(RunState.SUCCEEDED, due_s=4), said=(told("dead"),))),
    "no failure": (RECOVERS, history(LATER)),
    "all that was asked for": (
        NOTHING_ELSE,
        history(DEAD, LATER, said=(told("dead"), told("dead"), told("recovered", 40, 2))),
    ),
    "a dead run that was told as failed": (
        NOTHING_ELSE,
        history(DEAD, said=(told("failed"),), notify=ONLY_FAILED),
    ),
    "a run that is forgotten": (NOTHING_ELSE, history(said=(told("dead"),))),
}


@pytest.mark.parametrize(("checker", "bad", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_a_bad_history_is_caught(checker: Checker, bad: History, says: str) -> None:
    found = [str(violation) for violation in checker(bad)]
    assert any(says in one for one in found), found


@pytest.mark.parametrize(("checker", "good"), GOOD_ONES.values(), ids=GOOD_ONES)
def test_what_is_right_passes(checker: Checker, good: History) -> None:
    assert [str(violation) for violation in checker(good)] == []
