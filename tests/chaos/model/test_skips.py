"""Tests of the model's justifications of skipped and cancelled runs."""

from datetime import date
from typing import Any

import pytest

from chaos.history.events import CalendarSet, ClusterPaused, JobAutoChanged, Redriven
from chaos.model import skips
from statemachine.model.records import OVERDUE, RunKind, WaitsFor
from tests.support.chaos.cases import at_ms
from tests.support.chaos.timelines import Timeline
from tests.support.chaos.verdicts import at_least, breaches

RULE = skips.dropped_runs_have_a_cause
DOWN = "destination-down", 5, 90
DAY = date(2001, 9, 9).toordinal()


def skipped(reason: str, at_s: float = 80, **fields: Any) -> Timeline:
    """Return a timeline with a tick that is due at 10 s. Its misfire grace is 60 s."""
    return Timeline(**fields).due(10).becomes("skipped", at_s, reason)


def cancelled(reason: str = "", **fields: Any) -> Timeline:
    return Timeline(**fields).due(10).becomes("cancelled", 20, reason)


def on_calendar(day: int, zone: str | None = "UTC", **fields: Any) -> Timeline:
    timeline = skipped("calendar", 5, exclude_calendars=("c",), **fields)
    return timeline.log(CalendarSet, 1, name="c", version=1, tz=zone, spans=[(day, day)])


def withdrawn(resumed_from: str, resume_s: float = 20, **fields: Any) -> Timeline:
    return skipped("paused", 8, **fields).request("pause", 8).request("resume", resume_s, value=resumed_from)


def paused_automatically(at_s: float) -> Timeline:
    timeline = skipped("paused", at_s).request("pause", at_s, result="fail").request("resume", 20, value="now")
    return timeline.log(JobAutoChanged, at_s, job_id="a", version=3)


def answered(status: int, outcome: str = "failed") -> Timeline:
    return Timeline(max_retries=1).due(10).claim(10).call(10, 11, outcome, status=status).becomes("queued", 11)


def overlapped(policy: str, until_s: float = 15, **fields: Any) -> Timeline:
    return skipped("overlap: a1", 10, overlap_policy=policy, **fields).due(5).runs(5, until_s - 5)


def gave_way_after_turn(turn_s: float) -> Timeline:
    return Timeline(overlap_policy="queue_one").queued(10, turn_s).becomes("skipped", 80, OVERDUE)


def behind_a_manual_run(*, is_paused: bool) -> Timeline:
    """A refused tick waits, and a manual run starts at 20 s. A newer tick is then skipped for the waiting one."""
    timeline = Timeline(overlap_policy="queue_one", max_retries=1).due(10).claim(10).call(10, 11, "failed", status=429)
    timeline.becomes("queued", 11)
    if is_paused:
        timeline.request("pause", 15).becomes("queued", 15, waits_for=WaitsFor.RESUME)
        timeline.request("resume", 25, value="now").becomes("queued", 25, waits_for=WaitsFor.EARLIER_RUN)
    timeline.due(20, created_s=20, kind=RunKind.MANUAL).claim(20).call(20, 21, "failed", status=500)
    return timeline.becomes("retrying", 21).due(90).becomes("skipped", 90, "overlap: a0")


ONE_OFF: dict[str, Any] = {"run_at_ms": at_ms(10), "misfire_policy": "run_once"}
EDGES = [
    at_least("start deadline", RULE, 15.995, lambda s: skipped("deadline", s, start_deadline_s=6.0)),
    at_least("new start deadline", RULE, 35.99, lambda s: skipped("deadline", s).edit(30, start_deadline_s=6.0)),
    at_least("early misfire", RULE, 69.995, lambda s: skipped("misfire", s).fault("kill-all", 5, 90)),
    at_least("misfire in a fault", RULE, 58.5, lambda s: skipped("misfire").fault("kill-all", 5, s)),
    at_least(
        "misfire in a pause",
        RULE,
        68.49,
        lambda s: skipped("misfire").request("pause", 5).request("resume", s, value="paused_at"),
    ),
    at_least("newer tick after the grace", RULE, 69.995, lambda s: skipped(OVERDUE).due(s)),
    at_least("lower grace", RULE, 34.99, lambda s: skipped(OVERDUE).edit(30, misfire_grace_s=5.0).due(s)),
    at_least("newer tick is due", RULE, 74.995, lambda s: skipped(OVERDUE, s).due(75)),
    at_least(
        "grace after a turn",
        RULE,
        74.99,
        lambda s: gave_way_after_turn(15).due(s),
    ),
    at_least("overlap", RULE, 8.495, lambda s: overlapped("skip", s)),
    at_least("delete", RULE, 19.995, lambda s: skipped("superseded", s).request("delete", 20)),
]


def missed_behind(start_s: float, grace_s: float) -> Timeline:
    """Return a timeline in which the tick of 10 s is skipped as missed, and the one before it starts at `start_s`."""
    return skipped("misfire", 10.1 + grace_s, misfire_grace_s=grace_s).due(9).runs(start_s)


WITHOUT_CAUSE = {
    "missed behind a run that has started": missed_behind(9.5, grace_s=0.0),
    "missed behind a waiting run, with time to fire": missed_behind(30, grace_s=5.0),
    "unknown reason": skipped("tired"),
    "no calendar": skipped("calendar"),
    "allowed day": on_calendar(DAY + 1),
    "day excluded only in another zone": on_calendar(DAY, None, tz="Pacific/Honolulu"),
    "no deadline": skipped("deadline"),
    "backlog discarded by an edit": skipped("superseded").edit(79, priority=9),
    "dropped in its jitter": skipped("superseded", 10.1, jitter_s=90.0, schedule="@every 10s").edit(
        10.1, run_at_ms=at_ms(9000)
    ),
    "backlog discarded by a pause": skipped("paused").request("pause", 79).request("resume", 80, value="paused_at"),
    "due run dropped by a resume": skipped("paused").request("pause", 79).request("resume", 80, value="now"),
    "not fired again after a short pause": withdrawn("now", 9),
    "due run dropped by an automatic pause": paused_automatically(14),
    "not fired again from paused_at": withdrawn("paused_at"),
    "missed, but recorded as paused": withdrawn("paused_at", 80),
    "tick after a timed pause": skipped("paused", 8)
    .request("pause", 8, until_s=10)
    .request("resume", 12, result="fail"),
    "one-off job dropped by a resume": withdrawn("now", **ONE_OFF),
    "withdrawn by the job's own deletion": skipped("superseded", 8)
    .log(JobAutoChanged, 8, job_id="a", version=None)
    .request("delete", 8, result="fail"),
    "misfire of a run that only waited": skipped("misfire"),
    "misfire with catch_up": skipped("misfire", misfire_policy="catch_up").fault("kill-all", 5, 79),
    "misfire of the last tick with run_once": skipped("misfire", **ONE_OFF).fault("kill-all", 5, 79),
    "misfire in a target outage": skipped("misfire").fault(*DOWN),
    "misfire without a node": skipped("misfire", run_on={"host": "n9"}),
    "misfire behind a newer tick": skipped("misfire").due(75).fault(*DOWN),
    "grace counted in the queue": gave_way_after_turn(30).due(75),
    "newest tick is overdue": skipped(OVERDUE).fault("kill-all", 5, 79),
    "overdue with catch_up": skipped(OVERDUE, misfire_policy="catch_up").due(75),
    "overdue with queue_all": skipped(OVERDUE, overlap_policy="queue_all").due(75),
    "displaced by a skipped tick": skipped(OVERDUE).due(75).becomes("skipped", 80, "calendar"),
    "redelivery is overdue": answered(0, "lost").becomes("skipped", 80, OVERDUE).due(75),
    "redrive is overdue": skipped("", 11)
    .becomes("dead", 11)
    .log(Redriven, 12, run_id="a0")
    .becomes("skipped", 80, OVERDUE)
    .due(75),
    "failed tick is skipped": answered(502).becomes("skipped", 80, OVERDUE).due(75),
    "overlap with an overdue run": Timeline(overlap_policy="skip")
    .due(10)
    .due(75)
    .becomes("skipped", 75, "overlap: a0"),
    "overlap with allow": overlapped("allow"),
    "overlap with queue_all": overlapped("queue_all"),
    "overlap with an empty queue_one": overlapped("queue_one"),
    "overlap below max_concurrent": overlapped("skip", max_concurrent=2),
    "overlap that names no run": skipped("overlap: x", 10, overlap_policy="skip").due(5),
    "overlap with an overdue tick that was not held": behind_a_manual_run(is_paused=False),
    "cancel of another run": cancelled().request("cancel", 19, subject="a1"),
    "replaced without that policy": cancelled("replaced: a1").due(19),
}
WITH_CAUSE = {
    "gave way just before a deletion": skipped(OVERDUE)
    .due(75)
    .request("delete", 80)
    .becomes("skipped", 80, "superseded"),
    "missed behind a waiting run, without a grace": missed_behind(30, grace_s=0.0),
    "calendar": on_calendar(DAY),
    "automatic pause that a fault has delayed": paused_automatically(14).fault("stop", 8, 14),
    "paused before it was due": withdrawn("now"),
    "unfired at a resume from now": Timeline()
    .due(10, created_s=80)
    .becomes("skipped", 80, "paused")
    .request("pause", 79)
    .request("resume", 80, value="now"),
    "one-off job fired again": withdrawn("now", **ONE_OFF).becomes("queued", 20).runs(20),
    "moved one-off job": skipped("superseded", **ONE_OFF).edit(80, run_at_ms=at_ms(200)),
    "missed in a cluster pause": skipped("misfire")
    .log(ClusterPaused, 5, is_paused=True)
    .log(ClusterPaused, 79, is_paused=False),
    "call lost in an outage": answered(0, "lost").becomes("skipped", 80, "misfire").fault("kill-all", 5, 79),
    "beyond the misfire window": skipped("misfire", misfire_policy="catch_up", misfire_window_s=65.0).fault(
        "kill-all", 5, 79
    ),
    "turn that a fault has delayed": gave_way_after_turn(30).due(75).fault("kill-all", 9, 29),
    "overdue after a rate limit": answered(429).becomes("skipped", 80, OVERDUE).due(75),
    "overlap with a run within its grace": Timeline(overlap_policy="skip")
    .due(10)
    .due(69)
    .becomes("skipped", 69, "overlap: a0"),
    "overlap with a held tick that a manual run has passed": behind_a_manual_run(is_paused=True),
    "overlap with a run that was taken in the same commit": Timeline(overlap_policy="skip")
    .due(10)
    .runs(80, 5)
    .due(80)
    .becomes("skipped", 80, "overlap: a0"),
    "full queue_one": overlapped("queue_one").due(6),
    "cancel": cancelled().request("cancel", 19, subject="a0"),
    "replaced": cancelled("replaced: a1", overlap_policy="replace").due(19),
}


@pytest.mark.parametrize("name", WITHOUT_CAUSE)
def test_end_without_a_cause_is_found(name: str) -> None:
    timeline = WITHOUT_CAUSE[name]
    assert any("run a0 " in one or "overlap" in one for one in breaches(RULE, timeline))


@pytest.mark.parametrize("name", WITH_CAUSE)
def test_end_with_a_cause_passes(name: str) -> None:
    assert breaches(RULE, WITH_CAUSE[name]) == []
