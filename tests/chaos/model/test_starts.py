"""Tests of the model's rules for runs that must not start: overdue, missed, paused and overlapping ones."""

from typing import Any

import pytest

from chaos.history.events import ClusterPaused, History, Redriven
from chaos.model import missed, overdue, overlap
from chaos.model.judge import Rule
from statemachine.model.records import OVERDUE, RunKind
from tests.support.chaos.cases import at_ms
from tests.support.chaos.timelines import Timeline
from tests.support.chaos.verdicts import at_most, breaches

DISPLACED, MISSED = overdue.displaced_runs_do_not_start, missed.missed_ticks_follow_their_policy
IN_ORDER, PAUSED = missed.missed_ticks_catch_up_in_order, missed.paused_jobs_start_no_ticks
REPLACED = overlap.overlapped_calls_are_replaced


def waiting(**fields: Any) -> Timeline:
    """Return a timeline with a tick that is due at 10 s. Its grace is 60 s."""
    return Timeline(**fields).due(10)


def answered(status: int, state: str, **fields: Any) -> Timeline:
    return waiting(max_retries=1, **fields).claim(10).call(10, 11, "failed", status=status).becomes(state, 11)


def taken(timeline: Timeline, at_s: float = 100, newer_s: float = 75) -> Timeline:
    """Start the timeline's run at `at_s`, and add a newer tick."""
    return timeline.runs(at_s).due(newer_s)


def after_outage(
    *dues_s: int, back_s: float = 30.0, nodes: str = "n1 n2", start_s: float = 40, **fields: Any
) -> Timeline:
    """Return a timeline in which the nodes are down from 1 s on, and these ticks start afterwards. The grace is 2 s."""
    timeline = Timeline(misfire_grace_s=2.0, **fields).outage(1.0, back_s, nodes)
    for due_s in dues_s:
        timeline.due(due_s).runs(start_s)
    return timeline


def after_pause(resumed_from: str, **fields: Any) -> Timeline:
    return waiting(**fields).request("pause", 8).request("resume", 100, value=resumed_from).runs(100)


def due_in_a_pause(start_s: float) -> Timeline:
    """Return a timeline whose tick is due just after a pause, and starts `start_s` into it."""
    return waiting().request("pause", 9.9).runs(9.9 + start_s).request("resume", 20, value="now")


def catching_up(first_s: float, second_s: float) -> Timeline:
    """Return a timeline in which two missed ticks take a second each."""
    return after_outage(misfire_policy="catch_up").due(4, 30).runs(first_s, 1).due(6, 30).runs(second_s, 1)


def fired_again() -> Timeline:
    """Return a timeline in which a pause takes a tick back from its node, and a resume fires it again."""
    timeline = waiting().claim(6).request("pause", 7).becomes("skipped", 11, "paused")
    return timeline.request("resume", 12, value="paused_at").becomes("queued", 12)


def replaced(answer_s: float, state: str = "cancelled") -> Timeline:
    timeline = waiting(overlap_policy="replace", kill_grace_s=3.0).claim(10).call(10, answer_s)
    return timeline.becomes(state, answer_s).due(15).runs(30)


BROKEN: dict[str, tuple[Rule, Timeline | History]] = {
    "unstarted": (DISPLACED, taken(waiting())),
    "run_once": (DISPLACED, taken(waiting(misfire_policy="run_once"))),
    "restarted grace has passed": (DISPLACED, taken(waiting().edit(11, max_concurrent=2), newer_s=90)),
    "tick that was fired again": (DISPLACED, taken(fired_again())),
    "rate limit": (DISPLACED, taken(answered(429, "queued"))),
    "outage retry": (DISPLACED, taken(answered(503, "queued"))),
    "newer tick gives way later": (DISPLACED, taken(waiting()).becomes("skipped", 200, OVERDUE)),
    "newer tick has run": (DISPLACED, taken(waiting()).runs(90)),
    "missed tick not skipped": (MISSED, after_outage(4)),
    "two missed ticks run": (MISSED, after_outage(4, 6, misfire_policy="run_once")),
    "missed in a pause": (MISSED, after_pause("paused_at")),
    "beyond the window": (MISSED, after_pause("paused_at", misfire_policy="catch_up", misfire_window_s=70.0)),
    "missed in a cluster pause": (
        MISSED,
        waiting().log(ClusterPaused, 5, is_paused=True).log(ClusterPaused, 99, is_paused=False).runs(100),
    ),
    "not skipped by a plain resume": (MISSED, after_pause("now", misfire_policy="catch_up")),
    "missed ticks out of order": (IN_ORDER, catching_up(42, 40)),
    "two missed ticks at once": (IN_ORDER, catching_up(40, 40.5)),
    "newer tick overtakes": (IN_ORDER, catching_up(40, 50).due(45).runs(45)),
    "claimed in a pause": (PAUSED, waiting().request("pause", 9).runs(10)),
    "redelivered in a pause": (PAUSED, waiting().claim(8).fault("kill", 8, 20).request("pause", 9).runs(19)),
    "queued instead of skipped": (
        overlap.overlapping_ticks_are_skipped,
        waiting(overlap_policy="skip").runs(10, 5).due(12).runs(15),
    ),
}
KEPT: dict[str, tuple[Rule, Timeline | History]] = {
    "newest tick": (DISPLACED, waiting().runs(100)),
    "catch_up": (DISPLACED, taken(waiting(misfire_policy="catch_up"))),
    "queue_all": (DISPLACED, taken(waiting(overlap_policy="queue_all"))),
    "newer tick was skipped": (DISPLACED, taken(waiting()).becomes("skipped", 75, "calendar")),
    "newer tick is about to be skipped": (DISPLACED, taken(waiting()).becomes("skipped", 101, "misfire")),
    "newer tick was not fired yet": (DISPLACED, waiting().runs(100).due(75, created_s=101)),
    "retry": (DISPLACED, taken(answered(500, "retrying"))),
    "redelivery": (DISPLACED, taken(waiting().claim(10).becomes("queued", 20)).fault("kill", 10, 20)),
    "redelivery of a tick that was fired again": (DISPLACED, taken(fired_again().fault("kill", 5, 11))),
    "redrive": (DISPLACED, taken(answered(500, "dead").log(Redriven, 12, run_id="a0"))),
    "held by a pause": (DISPLACED, taken(waiting().request("pause", 11).request("resume", 50))),
    "grace restarted by a new limit": (DISPLACED, taken(waiting().edit(20, max_concurrent=2))),
    "queued behind a manual run that outlasts it": (
        DISPLACED,
        Timeline(overlap_policy="queue_one")
        .due(5, 5, kind=RunKind.MANUAL)
        .runs(300)
        .queued(10)
        .becomes("skipped", 200, "deadline")
        .due(75),
    ),
    "grace raised": (DISPLACED, taken(waiting().edit(20, misfire_grace_s=600.0))),
    "only one node was down": (MISSED, after_outage(4, nodes="n1")),
    "due before the outage": (MISSED, after_outage(1)),
    "started by a worker in the outage": (MISSED, after_outage(4, start_s=4)),
    "the last missed tick runs": (MISSED, after_outage(4, misfire_policy="run_once")),
    "missed tick is redriven": (
        MISSED,
        after_outage().due(4).becomes("dead", 34).log(Redriven, 35, run_id="a0").runs(40),
    ),
    "one-off job after a plain resume": (MISSED, after_pause("now", run_at_ms=at_ms(10), misfire_policy="run_once")),
    "missed ticks in order": (IN_ORDER, catching_up(40, 41).due(41).runs(42)),
    "claimed with a resume": (PAUSED, waiting().request("pause", 9).request("resume", 12).runs(12)),
    "manual run in a pause": (PAUSED, Timeline().request("pause", 9).due(10, 10, kind=RunKind.MANUAL).runs(10)),
    "retry in a pause": (PAUSED, answered(500, "retrying").request("pause", 12).runs(20)),
}
EDGES = [
    at_most("start after the grace", DISPLACED, 70, lambda s: taken(waiting(), newer_s=s)),
    at_most("start in a fault", DISPLACED, 81, lambda s: taken(waiting(), s).fault("kill", 5, 90)),
    at_most("start on slow disks", DISPLACED, 87, lambda s: taken(waiting(), s).fault("slow-disks", 5, 90)),
    at_most("start after a newer tick", DISPLACED, 76.505, lambda s: taken(waiting(), s)),
    at_most(
        "start after a turn",
        DISPLACED,
        75.005,
        lambda s: taken(Timeline(overlap_policy="queue_one").due(5).runs(5, 10).queued(10, 15), newer_s=s),
    ),
    at_most("end of a displaced run", DISPLACED, 90, lambda s: waiting().becomes("skipped", s, OVERDUE).due(75)),
    at_most("missed tick", MISSED, 6, lambda s: after_outage(4, back_s=6 + s), "OUTAGE_EDGES_S"),
    at_most("start in a pause", PAUSED, 1.505, lambda s: waiting().claim(9).request("pause", 10).call(10 + s, 20)),
    at_most("start of a tick that a resume would skip", MISSED, 1.505, due_in_a_pause),
    at_most("kill grace", REPLACED, 19.5, replaced),
    at_most("no kill grace for a success", REPLACED, 16.5, lambda s: replaced(s, "succeeded")),
]


@pytest.mark.parametrize(("rule", "history"), BROKEN.values(), ids=BROKEN)
def test_breach_is_found(rule: Rule, history: Timeline | History) -> None:
    assert breaches(rule, history) != []


@pytest.mark.parametrize(("rule", "history"), KEPT.values(), ids=KEPT)
def test_history_that_keeps_the_rule_passes(rule: Rule, history: Timeline | History) -> None:
    assert breaches(rule, history) == []


@pytest.mark.parametrize(("edit_s", "is_breach"), [(60, False), (5, True)])
def test_a_run_at_that_is_set_later_is_no_newer_missed_tick(edit_s: float, is_breach: bool) -> None:
    fields: dict[str, Any] = {"misfire_policy": "run_once", "misfire_grace_s": 2.0}
    timeline = Timeline(ends_at_ms=at_ms(4), **fields).log(ClusterPaused, 1, is_paused=True)
    timeline.log(ClusterPaused, 30, is_paused=False).due(4).runs(40)
    timeline.edit(edit_s, run_at_ms=at_ms(10), **fields).due(10, 60).runs(60)
    assert bool(breaches(MISSED, timeline)) is is_breach
