"""Tests of the checker for skipped, cancelled and dead runs."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from chaos.checkers.causes import unsuccessful_runs_have_a_cause as checker
from chaos.history.events import History, Redriven
from statemachine.model.records import OVERDUE
from tests.support.chaos.cases import InvalidCase, at_ms
from tests.support.chaos.edges import Edge
from tests.support.chaos.histories import run
from tests.support.chaos.timelines import Timeline

ONCE: dict[str, Any] = {"delivery": "at_most_once"}
DOWN = "destination-down", 5, 90
PROXY = "destination-down a proxy answers 503", 5, 90


def skipped(reason: str, at_s: float = 80, **fields: Any) -> Timeline:
    """Return a timeline with a tick that is due at 10 s. Its misfire grace is 60 s."""
    return Timeline(**fields).due(10).becomes("skipped", at_s, reason)


def cancelled(reason: str = "", **fields: Any) -> Timeline:
    return Timeline(**fields).due(10).becomes("cancelled", 20, reason)


def one_off_withdrawn() -> Timeline:
    timeline = Timeline(misfire_policy="run_once").stored(run_at_ms=at_ms(10)).due(10).becomes("skipped", 8, "paused")
    return timeline.request("pause", 8).request("resume", 20, value="now")


def due_and_called() -> Timeline:
    """Return a timeline in which a tick reaches its target at 10 s, and is lost."""
    return Timeline().due(10).claim(10).call(10, 11, "lost").becomes("queued", 11)


def overlapped(policy: str, until_s: float = 15, **fields: Any) -> Timeline:
    return skipped("overlap: a1", 10, overlap_policy=policy, **fields).due(5).runs(5, until_s - 5)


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
    needs("start deadline", 15.7, lambda s: skipped("deadline", s, start_deadline_s=6.0)),
    needs("run timeout", 18.7, lambda s: dead("500", "run_timeout", s, run_timeout_s=9.0)),
    needs("run timeout in the last attempt", 18.7, lambda s: dead("lost", "timed_out", s, run_timeout_s=9.0)),
    needs("wait for a destination", 15.7, lambda s: dead("", "unavailable", s, start_deadline_s=6.0).fault(*DOWN)),
    needs("misfire in a fault", 54, lambda s: skipped("misfire").fault("kill-all", 5, s)),
    needs("misfire in a pause", 69.7, lambda s: skipped("misfire").request("pause", 5).request("resume", s)),
    needs("newer tick after the grace", 70, lambda s: skipped(OVERDUE).due(s)),
    needs("newer tick is due", 74.7, lambda s: skipped(OVERDUE, s).due(75)),
    needs("grace after a turn", 74.7, lambda s: skipped(OVERDUE, overlap_policy="queue_one").due(5).runs(5, 10).due(s)),
    needs("overlap", 9.7, lambda s: overlapped("skip", s)),
    needs("delete", 20, lambda s: skipped("superseded", s).request("delete", 20)),
    needs("losses", 9.5, lambda n: dead("lost " * int(n), "lost").fault("kill", 5, 30), "LOSSES_MAX", 0.5),
    needs("outage retries", 3.5, lambda n: dead("503 " * int(n), max_retries=1, outage_retries=2), step=0.5),
    needs("default outage retries", 8.5, lambda n: dead("504 " * int(n), max_retries=1), step=0.5),
    needs("wait after a rate limit", 15.7, lambda s: dead("429", "unavailable", s, start_deadline_s=6.0)),
    needs("failed tick gives way", 70, lambda s: dead("502", "unavailable", 80, outage_retries=1).due(s)),
    needs("retries", 2.5, lambda n: dead("500 " * int(n), max_retries=2), step=0.5),
]
WITHOUT_CAUSE = {
    "unknown reason": skipped("tired"),
    "no calendar": skipped("calendar"),
    "no deadline": skipped("deadline"),
    "backlog discarded by an edit": skipped("superseded").edit(79, priority=9),
    "backlog discarded by a pause": skipped("paused").request("pause", 79).request("resume", 80, value="paused_at"),
    "misfire of a run that only waited": skipped("misfire"),
    "misfire with catch_up": skipped("misfire", misfire_policy="catch_up").fault("kill-all", 5, 79),
    "misfire of the last tick with run_once": skipped("misfire", misfire_policy="run_once").fault("kill-all", 5, 79),
    "misfire of the newest tick in a target outage": skipped("misfire").fault(*DOWN),
    "misfire without a node": skipped("misfire", run_on={"host": "n9"}),
    "misfire behind a newer tick": skipped("misfire").due(75).fault(*DOWN),
    "due run dropped by a resume": skipped("paused").request("pause", 79).request("resume", 80, value="now"),
    "one-off job dropped by a resume": one_off_withdrawn(),
    "newest tick is overdue": skipped(OVERDUE).fault("kill-all", 5, 79),
    "overdue with catch_up": skipped(OVERDUE, misfire_policy="catch_up").due(75),
    "overdue with queue_all": skipped(OVERDUE, overlap_policy="queue_all").due(75),
    "displaced by a skipped tick": skipped(OVERDUE, exclude_calendars=("closed",))
    .due(75)
    .becomes("skipped", 80, "calendar"),
    "redelivery is overdue": due_and_called().becomes("skipped", 80, OVERDUE).due(75),
    "redrive is overdue": dead("500 redrive").becomes("skipped", 80, OVERDUE).due(75),
    "overlap with an overdue run": Timeline(overlap_policy="skip")
    .due(10)
    .due(75)
    .becomes("skipped", 75, "overlap: a0"),
    "overlap with allow": overlapped("allow"),
    "overlap with queue_all": overlapped("queue_all"),
    "overlap with an empty queue_one": overlapped("queue_one"),
    "overlap below max_concurrent": overlapped("skip", max_concurrent=2),
    "overlap that names no run": skipped("overlap: x", 10, overlap_policy="skip").due(5),
    "cancel of another run": cancelled().request("cancel", 19, subject="a1"),
    "replaced without that policy": cancelled("replaced: a1").due(19),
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
    "failed tick is skipped": dead("502", outage_retries=1).becomes("skipped", 80, OVERDUE).due(75),
    "held back by a proxy's answers": dead("", "unavailable", start_deadline_s=6.0).fault(*PROXY),
    "gave up without a deadline": dead("unsent", "unavailable").fault(*DOWN),
    "gave up on a target that was up": dead("unsent", "unavailable", start_deadline_s=6.0),
    "loss used a retry": dead("lost 500", max_retries=1).fault("kill", 5, 30),
    "redrive without retries": dead("500 500 redrive 500", max_retries=1),
    "lost without a fault": dead("committed", "lost", **ONCE),
    "lost before its start": dead("lost", "lost", **ONCE).fault("kill", 5, 30),
}
WITH_CAUSE = {
    "calendar": skipped("calendar", exclude_calendars=("closed",)),
    "paused before it was due": skipped("paused", 8).request("pause", 8).request("resume", 20),
    "unfired at a resume from now": Timeline()
    .due(10, created_s=80)
    .becomes("skipped", 80, "paused")
    .request("pause", 79)
    .request("resume", 80, value="now"),
    "one-off job fired again": one_off_withdrawn().becomes("queued", 20).runs(20),
    "overlap policy delayed by a fault": skipped(OVERDUE, overlap_policy="queue_one")
    .due(5)
    .runs(5, 70)
    .due(75)
    .fault("kill-all", 9, 74),
    "overdue after a rate limit": dead("429", at_s=80).becomes("skipped", 80, OVERDUE).due(75),
    "overlap with a run within its grace": Timeline(overlap_policy="skip")
    .due(10)
    .due(69)
    .becomes("skipped", 69, "overlap: a0"),
    "full queue_one": overlapped("queue_one").due(6),
    "cancel": cancelled().request("cancel", 19, subject="a0"),
    "replaced": cancelled("replaced: a1", overlap_policy="replace").due(19),
    "replaced by a run that was later redriven": cancelled("replaced: a1", overlap_policy="replace")
    .due(19, overlap_policy="queue_all")
    .claim(20)
    .call(20, 21, "failed")
    .log(Redriven, 30, run_id="a1", dead=run(19)),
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
