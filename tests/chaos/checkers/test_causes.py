"""Tests of the checker for dead runs."""

from collections.abc import Callable
from typing import Any

import pytest

from chaos.checkers.causes import dead_runs_have_a_cause as checker
from chaos.history.events import History, Redriven
from statemachine.model.targets import TaskTarget
from tests.support.chaos.cases import InvalidCase
from tests.support.chaos.edges import Edge
from tests.support.chaos.timelines import Timeline

ONCE: dict[str, Any] = {"delivery": "at_most_once"}
BACKOFF: dict[str, Any] = {"backoff_base_s": 2.0, "backoff_jitter": 0.0}
DOWN = "destination-down", 5, 90
PROXY = "destination-down a proxy answers 503", 5, 90


def dead(steps: str, reason: str = "failed", at_s: float = 30, **fields: Any) -> Timeline:
    """Return a timeline with a tick that is due at 10 s, and has one of the steps in each second."""
    timeline = Timeline(**fields).due(10)
    for step_s, step in enumerate(steps.split(), start=10):
        if step == "redrive":
            timeline.becomes("dead", step_s, reason).log(Redriven, step_s, run_id="a0")
            continue
        timeline.claim(step_s, commits=step == "committed")
        if step == "unsent":
            timeline.report(step_s, "failed", is_unsent=True)
        elif step not in ("lost", "committed"):
            timeline.call(step_s, step_s, "failed", refuses_retry=step == "410", status=int(step))
    return timeline.becomes("dead", at_s, reason)


def needs(
    name: str, least: float, build: Callable[[float], Timeline], allowances: str = "", step: float = 0.02
) -> Edge:
    return Edge(name, allowances, checker, lambda amount: build(-amount).history(), -least, step)


EDGES = [
    needs("run timeout", 18.7, lambda s: dead("500", "run_timeout", s, run_timeout_s=9.0)),
    needs("run timeout in the last attempt", 18.7, lambda s: dead("lost", "timed_out", s, run_timeout_s=9.0)),
    needs("wait for a destination", 15.7, lambda s: dead("", "unavailable", s, start_deadline_s=6.0).fault(*DOWN)),
    needs("losses", 9.5, lambda n: dead("lost " * int(n), "lost").fault("kill", 5, 30), "LOSSES_MAX", 0.5),
    needs("outage retries", 3.5, lambda n: dead("503 " * int(n), max_retries=1, outage_retries=2), step=0.5),
    needs("default outage retries", 8.5, lambda n: dead("504 " * int(n), max_retries=1), step=0.5),
    needs("wait after a rate limit", 13.7, lambda s: dead("429", "unavailable", s, start_deadline_s=6.0, **BACKOFF)),
    needs("failed tick gives way", 69.995, lambda s: dead("502", "unavailable", 80, outage_retries=1).due(s)),
    needs("retries", 2.5, lambda n: dead("500 " * int(n), max_retries=2), step=0.5),
]


def unreported(outcome: str) -> Timeline:
    """Return a timeline in which no report of a call arrives, and the run then times out."""
    timeline = Timeline(max_retries=0).due(10).claim(10).call(10, 20, outcome)
    timeline._truth.pop()
    return timeline.becomes("dead", 30, "timed_out")


def lost_task(timeout_s: float) -> Timeline:
    """Return a timeline in which a task's worker is killed, and the run times out 20 s after its start."""
    target = TaskTarget(application="shop", task="remind")
    timeline = Timeline(target=target, max_retries=0, timeout_s=timeout_s).due(10).claim(10).call(10, 15, "lost")
    timeline._truth.pop()
    return timeline.becomes("dead", 30, "timed_out")


WITHOUT_CAUSE = {
    "lost task timed out early": lost_task(21.0),
    "unreported success": unreported("succeeded"),
    "dead without an attempt": dead(""),
    "timed out without an attempt": dead("", "timed_out", run_timeout_s=9.0),
    "timed out between attempts": Timeline(run_timeout_s=9.0, max_retries=1)
    .due(10)
    .claim(10)
    .call(10, 10, "failed")
    .becomes("retrying", 10)
    .becomes("dead", 30, "timed_out"),
    "dead of an unsent call": dead("unsent").fault(*DOWN),
    "dead of rate limits": dead("429 " * 9).due(10).runs(11),
    "rate limit used a retry": dead("429 500", max_retries=1),
    "newest tick gave way": dead("502", "unavailable", 80, outage_retries=1),
    "missed tick is dead": dead("429", "unavailable", 80).due(75),
    "held back by a proxy's answers": dead("", "unavailable", start_deadline_s=6.0).fault(*PROXY),
    "gave up without a deadline": dead("unsent", "unavailable").fault(*DOWN),
    "gave up on a target that was up": dead("unsent", "unavailable", start_deadline_s=6.0),
    "loss used a retry": dead("lost 500", max_retries=1).fault("kill", 5, 30),
    "redrive without retries": dead("500 500 redrive 500", max_retries=1),
    "lost without a fault": dead("committed", "lost", **ONCE),
    "lost before its start": dead("lost", "lost", **ONCE).fault("kill", 5, 30),
}
WITH_CAUSE = {
    "lost task reached its timeout": lost_task(19.0),
    "unreported timeout": unreported("timed_out"),
    "could not connect by its deadline": dead("unsent", "unavailable", start_deadline_s=6.0).fault(
        "no-egress n1", 5, 90
    ),
    "retry refused": dead("410", max_retries=2),
    "at_most_once refused": dead("429", **ONCE),
    "outage answer without retries": dead("503"),
    "other failure after an outage answer": dead("503 500", max_retries=1),
    "at_most_once lost": dead("committed", "lost", **ONCE).fault("kill", 5, 30),
}
INVALID: list[InvalidCase] = [(name, checker, one.history(), "justifies") for name, one in WITHOUT_CAUSE.items()]


@pytest.mark.parametrize("history", [case[2] for case in INVALID], ids=list(WITHOUT_CAUSE))
def test_end_without_a_cause_is_caught(history: History) -> None:
    assert len(list(checker(history))) == 1


@pytest.mark.parametrize("name", WITH_CAUSE)
def test_end_with_a_cause_passes(name: str) -> None:
    assert list(checker(WITH_CAUSE[name].history())) == []
