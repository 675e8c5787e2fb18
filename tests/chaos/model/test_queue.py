"""Tests of the model's rules for entering and leaving a job's queue."""

from typing import Any

import pytest

from chaos.history.events import Redriven
from chaos.model import queue
from statemachine.model.records import RunKind, WaitsFor
from tests.support.chaos.cases import at_ms
from tests.support.chaos.timelines import Timeline
from tests.support.chaos.verdicts import at_most, breaches

CAUSE, LIMIT, ORDER = (
    queue.queued_runs_have_a_cause,
    queue.runs_stay_within_the_limit,
    queue.queued_runs_keep_their_order,
)
ONE: dict[str, Any] = {"overlap_policy": "queue_all"}
CATCH_UP: dict[str, Any] = {"misfire_policy": "catch_up", "misfire_grace_s": 2.0}


def busy(**fields: Any) -> Timeline:
    """Return a timeline with a tick that runs from 10 s to 20 s."""
    return Timeline(**fields).due(10).runs(10, 10)


def missed(due_s: float = 4, **fields: Any) -> Timeline:
    """Return a timeline with a tick that catches up from 10 s to 20 s."""
    return Timeline(**CATCH_UP | fields).due(due_s, 10, catches_up=True).runs(10, 10)


def requested(timeline: Timeline, at_s: float, policy: str, until_s: float | None = None) -> Timeline:
    """Add a manual run with its own policy, which is queued until `until_s` or else let through at once."""
    fields: dict[str, Any] = {"kind": RunKind.MANUAL, "overlap_policy": policy}
    return timeline.due(at_s, at_s, **fields) if until_s is None else timeline.queued(at_s, until_s, **fields)


def redriven(**fields: Any) -> Timeline:
    """Return a timeline in which a redrive is queued from 12 s to 20 s, and the job has `allow` from 13 s on."""
    timeline = Timeline(**fields).due(5).becomes("dead", 6).log(Redriven, 12, run_id="a0")
    timeline.becomes("queued", 12, waits_for=WaitsFor.EARLIER_RUN).becomes("queued", 20).runs(20)
    return timeline.due(10, 10).runs(10, 10).edit(13)


def moved(run_at_s: int) -> Timeline:
    timeline = Timeline(run_at_ms=at_ms(10)).due(10).runs(10, 10).edit(11, run_at_ms=at_ms(run_at_s))
    return timeline.queued(12, 20)


BROKEN = {
    "no other run": (CAUSE, Timeline(**ONE).queued(10, 20)),
    "no limit": (CAUSE, busy().queued(12, 20)),
    "below the limit": (CAUSE, busy(max_concurrent=2).queued(12, 20)),
    "limit was raised": (CAUSE, busy(**ONE).queued(12, 20).edit(13, max_concurrent=2)),
    "two runs wait for each other": (CAUSE, Timeline(**ONE).queued(10).queued(11)),
    "behind a tick that is not due": (CAUSE, Timeline(**ONE).due(20, 5).queued(10, 20, kind=RunKind.MANUAL)),
    "behind a held run": (CAUSE, Timeline(**ONE).due(9).becomes("queued", 9, waits_for=WaitsFor.RESUME).queued(10)),
    "tick behind a request that queues": (CAUSE, requested(busy(), 11, "queue_all", 20).queued(12, 20)),
    "catching up within the grace": (CAUSE, missed(9).queued(12, 20)),
    "catching up without that policy": (CAUSE, missed(misfire_policy="skip").queued(12, 20)),
    "redrive of a job with allow": (CAUSE, redriven()),
    "one-off that has not moved": (CAUSE, moved(10)),
    "two at once": (LIMIT, busy(**ONE).due(12, 12)),
    "two in one entry": (LIMIT, Timeline(**ONE).queued(10, 12).queued(11, 12)),
    "leaves the queue early": (LIMIT, busy(**ONE).queued(12, 19.99)),
    "ahead of its time": (LIMIT, busy(**ONE).due(22, 17)),
    "during a backoff": (LIMIT, Timeline(**ONE).due(10).becomes("retrying", 11).due(12, 12)),
    "above max_concurrent": (LIMIT, busy(max_concurrent=2).due(11, 11).due(12, 12)),
    "after the edit that sets a limit": (LIMIT, busy().edit(11, **ONE).due(12, 12)),
    "request that asked to queue": (LIMIT, requested(busy(), 12, "queue_all")),
    "tick during an earlier request with allow": (LIMIT, requested(Timeline(**ONE), 9, "allow").due(12, 12)),
    "tick during a missed one": (LIMIT, missed().due(12, 12)),
    "missed tick during another run": (LIMIT, missed().due(8, 8, kind=RunKind.MANUAL)),
    "newest first": (ORDER, busy(**ONE).queued(11, 30).queued(12, 20)),
    "passes the queue": (ORDER, Timeline(**ONE).queued(11).due(12, 12)),
    "tick before an earlier request": (ORDER, busy(**ONE).queued(11, kind=RunKind.MANUAL).queued(12, 20)),
}
KEPT = {
    "one at a time": busy(**ONE).queued(11, 20).runs(20, 5).queued(12, 25),
    "within max_concurrent": busy(max_concurrent=2).due(11, 11).queued(12, 20),
    "limit raised": busy(**ONE).queued(12, 13).edit(13, max_concurrent=2),
    "limit set later": busy().due(11, 11).edit(12, **ONE),
    "limit set in the same entry": busy().due(12, 12).edit(12, **ONE),
    "request with allow passes": requested(busy(**ONE).queued(11, 20), 12, "allow").runs(12),
    "request with allow passes a missed tick": requested(missed(), 12, "allow"),
    "ticks pass a request that queues": requested(busy(), 11, "queue_all", 20).due(12, 12),
    "held tick behind such a request": requested(busy(), 11, "queue_all", 20).queued(12, 20).request("resume", 12),
    "behind a missed tick": missed().queued(12, 20),
    "behind a missed tick after an edit": missed().queued(12, 20).edit(13),
    "redrive keeps its policy": redriven(**ONE),
    "moved one-off": moved(12),
    "held run blocks nothing": Timeline(**ONE).due(9).becomes("queued", 9, waits_for=WaitsFor.RESUME).due(10, 10),
}
EDGES = [at_most("leaving the queue", CAUSE, 21.5, lambda s: busy(**ONE).queued(12, s))]


@pytest.mark.parametrize("name", BROKEN)
def test_transition_without_a_cause_is_found(name):
    assert breaches(*BROKEN[name]) != []


@pytest.mark.parametrize("name", KEPT)
def test_transitions_with_a_cause_pass(name):
    assert [message for rule in (CAUSE, LIMIT, ORDER) for message in breaches(rule, KEPT[name])] == []
