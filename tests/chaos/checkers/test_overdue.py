"""Tests of the checker for overdue runs that start. test_causes.py has those that are skipped without a cause."""

from __future__ import annotations

from typing import Any

import pytest

from chaos.checkers.overdue import displaced_runs_never_start as checker
from chaos.history.events import History, Redriven
from statemachine.model.records import OVERDUE
from tests.support.chaos.cases import InvalidCase
from tests.support.chaos.edges import Edge
from tests.support.chaos.timelines import Timeline


def waiting(**fields: Any) -> Timeline:
    """Return a timeline with a tick that is due at 10 s. Its grace is 60 s."""
    return Timeline(**fields).due(10)


def answered(status: int, state: str) -> Timeline:
    return waiting(max_retries=1).claim(10).call(10, 11, "failed", status=status).becomes(state, 11)


def taken(timeline: Timeline, at_s: float = 100, newer_s: float = 75) -> Timeline:
    """Start the timeline's run at `at_s`, and add a newer tick."""
    return timeline.runs(at_s).due(newer_s)


def after_turn(newer_s: float) -> History:
    """Return a history in which the tick is parked until 15 s."""
    return taken(Timeline(overlap_policy="queue_one").due(5).runs(5, 10).due(10), newer_s=newer_s).history()


EDGES = [
    Edge("newer tick after the grace", "", checker, lambda s: taken(waiting(), newer_s=s).history(), 70),
    Edge("newer tick is due", "", checker, lambda s: taken(waiting(), s).history(), 77),
    Edge("claim in a fault", "", checker, lambda s: taken(waiting(), s).fault("kill", 5, 90).history(), 81),
    Edge("claim on slow disks", "", checker, lambda s: taken(waiting(), s).fault("slow-disks", 5, 90).history(), 87),
    Edge("newer tick is past its jitter", "", checker, lambda s: taken(waiting(jitter_s=4.0), s).history(), 81),
    Edge("grace after a turn", "", checker, after_turn, 75.3),
]
DISPLACED = {
    "unstarted": taken(waiting()),
    "run_once": taken(waiting(misfire_policy="run_once")),
    "rate limit": taken(answered(429, "queued")),
    "outage retry": taken(answered(503, "queued")),
    "newer tick gives way later": taken(waiting()).becomes("skipped", 200, OVERDUE),
    "newer tick has run": taken(waiting()).runs(90),
}
KEPT = {
    "newest tick": waiting().runs(100),
    "catch_up": taken(waiting(misfire_policy="catch_up")),
    "queue_all": taken(waiting(overlap_policy="queue_all")),
    "newer tick was skipped": taken(waiting()).becomes("skipped", 75, "calendar"),
    "newer tick is about to be skipped": taken(waiting()).becomes("skipped", 101, "misfire"),
    "newer tick was not fired yet": waiting().runs(100).due(75, created_s=101),
    "retry": taken(answered(500, "retrying")),
    "redelivery": taken(waiting().claim(10).becomes("queued", 20)),
    "redrive": taken(answered(500, "dead").log(Redriven, 12, run_id="a0")),
    "held by a pause": taken(waiting().request("pause", 11).request("resume", 50)),
    "grace raised": taken(waiting().edit(20, misfire_grace_s=600.0)),
}
INVALID: list[InvalidCase] = [(name, checker, one.history(), "displaced") for name, one in DISPLACED.items()]


@pytest.mark.parametrize("name", DISPLACED)
def test_start_of_a_displaced_run_is_caught(name: str) -> None:
    assert len(list(checker(DISPLACED[name].history()))) == 1


@pytest.mark.parametrize("name", KEPT)
def test_run_that_is_not_displaced_may_start(name: str) -> None:
    assert list(checker(KEPT[name].history())) == []
