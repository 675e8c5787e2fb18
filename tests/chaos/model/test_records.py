"""Tests of the model's rules for ticks, their records, jitter, calendars and `max_runs`."""

from dataclasses import replace
from datetime import date
from typing import Any

import pytest

from chaos.history.calendar_oracle import is_excluded
from chaos.history.events import CalendarSet, ClockError, History, JobAutoChanged, JobChanged
from chaos.history.windows import estimate_lag_s
from chaos.model import limits, records
from chaos.model.job import Model
from chaos.model.judge import Rule
from chaos.model.ticks import jitters_s
from node.cron.hashing import stable_jitter_ms
from statemachine.model.records import OVERDUE
from tests.support.chaos.cases import at_ms
from tests.support.chaos.edges import Edge
from tests.support.chaos.histories import EPOCH_MS
from tests.support.chaos.timelines import Timeline
from tests.support.chaos.verdicts import at_least, at_most, breaches

ONE, KNOWN = records.every_tick_has_one_record, records.every_record_has_its_ticks
EARLY, EXCLUDED, MAX_RUNS = records.no_call_is_early, limits.excluded_ticks_do_not_run, limits.max_runs_is_not_exceeded
DAY = date(2001, 9, 9).toordinal()
"""The day of EPOCH_MS in UTC."""
HOUR_MS = 3600_000
OFFSET_S = stable_jitter_ms("a", 90.0) / 1000


def ticking(*dues_s: float, **fields: Any) -> Timeline:
    """Return a job that ticks every 100 s until 400 s, with these runs."""
    timeline = Timeline(**{"schedule": "@every 100s", "starts_at_ms": at_ms(1), "ends_at_ms": at_ms(400)} | fields)
    for due_s in dues_s:
        timeline.due(due_s).runs(due_s)
    return timeline


def skipping(timeline: Timeline, first_s: int, last_s: int, count: int) -> Timeline:
    return timeline.due(first_s, 450, until_ms=at_ms(last_s), count=count).becomes("skipped", 450, "misfire")


def on_calendar(*versions: tuple[float, int], calendars: tuple[str, ...] = ("c",)) -> Timeline:
    """Return a job with a run of 100 s that is created at 95 s. Each version of calendar "c" excludes one day."""
    timeline = ticking(100, exclude_calendars=calendars)
    for at_s, day in versions:
        timeline.log(CalendarSet, at_s, name="c", version=1, tz="UTC", spans=[(day, day)])
    return timeline


def unused(reason: str, until_s: float = 101) -> Timeline:
    """Return a job with one run left, which its first tick holds and does not use."""
    return ticking(max_runs=1).due(100).becomes("skipped", until_s, reason)


def completed(timeline: Timeline, at_s: float) -> Timeline:
    timeline.log(JobAutoChanged, at_s, job_id="a", version=None)
    return timeline.request("delete", at_s, result="fail")


def promised(first_s: float, *dues_s: float) -> History:
    """Return a history in which a job's creation, whose response named its first tick, is committed after that."""
    history = ticking(*dues_s).history()
    truth = [replace(one, at_s=first_s + 1) if isinstance(one, JobChanged) else one for one in history.truth]
    operations = [replace(op, ended_s=first_s + 1, next_ms=at_ms(first_s)) for op in history.operations]
    return replace(history, truth=truth, operations=operations)


def jittered(schedule: str, start_s: float) -> Timeline:
    return Timeline(schedule=schedule, jitter_s=90.0).due(100).runs(start_s)


BROKEN: dict[str, tuple[Rule, Timeline | History]] = {
    "tick lost": (ONE, ticking(100, 300, 400)),
    "tick lost in a fault": (ONE, ticking(100, 300).fault("kill", 5, 400).request("delete", 350)),
    "promised tick lost": (ONE, promised(100, 200, 300, 400)),
    "first tick lost": (ONE, ticking(200, 300, 400)),
    "last tick lost": (ONE, ticking(100, 200, 300)),
    "tick in two ranges": (ONE, skipping(skipping(ticking(), 100, 400, 3), 200, 400, 3)),
    "tick lost before a pause": (ONE, ticking(100).request("pause", 250)),
    "tick of a pause lost": (ONE, ticking(100, 300, 400).request("pause", 150).request("resume", 250)),
    "tick of a replaced schedule lost": (
        ONE,
        ticking().request("pause", 50).edit(150, run_at_ms=at_ms(9000)).request("resume", 250),
    ),
    "tick lost in its jitter": (ONE, ticking(jitter_s=90.0).edit(100.1, run_at_ms=at_ms(9000))),
    "past run_at lost although its limit has room": (
        ONE,
        ticking(100, max_runs=1).edit(150, run_at_ms=at_ms(50), max_runs=2),
    ),
    "past run_at lost": (ONE, Timeline(run_at_ms=at_ms(-5))),
    "stopped before max_runs": (ONE, ticking(100, 200, max_runs=3)),
    "skip counted as a run": (ONE, unused("overlap")),
    "retry counted as a run": (
        ONE,
        ticking(max_runs=2).due(100).claim(100).call(100, 101, "failed").becomes("retrying", 101).runs(102),
    ),
    "refusal counted as a run": (
        ONE,
        ticking(max_runs=1).due(100).claim(100).call(100, 101, "failed", status=429).becomes("skipped", 150, OVERDUE),
    ),
    "deleted itself before its last tick": (ONE, completed(ticking(100, 200, 300), 301)),
    "deleted itself before max_runs": (ONE, completed(ticking(100, max_runs=2), 101)),
    "call without a record": (
        records.every_call_has_a_record,
        replace(ticking().history(), calls=ticking(100).history().calls),
    ),
    "tick invented": (KNOWN, ticking(150)),
    "run before starts_at": (KNOWN, ticking(100, starts_at_ms=at_ms(101))),
    "run after ends_at": (KNOWN, ticking(100, ends_at_ms=at_ms(99))),
    "run of a replaced schedule": (KNOWN, ticking(100).edit(98, schedule="@every 7s")),
    "run of a moved run_at": (KNOWN, Timeline(run_at_ms=at_ms(100)).due(100).runs(100).edit(98, run_at_ms=at_ms(200))),
    "range counts too few": (KNOWN, skipping(ticking(), 100, 400, 3)),
    "range counts a tick that ran": (KNOWN, skipping(ticking(200), 100, 400, 4)),
    "fired again": (records.no_tick_runs_twice, ticking(100).becomes("queued", 110)),
    "cancelled and fired again": (
        records.no_tick_runs_twice,
        ticking().due(100).becomes("cancelled", 96).becomes("queued", 97),
    ),
    "executed, skipped and fired again": (
        records.no_tick_runs_twice,
        ticking().due(100).claim(95).call(100, 101).becomes("skipped", 104, "paused").becomes("queued", 110),
    ),
    "jitter of a later edit": (EARLY, jittered("@every 100s", 100).edit(100.1, schedule="@every 100s")),
    "excluded day": (EXCLUDED, on_calendar((1, DAY))),
    "excluded by the second calendar": (EXCLUDED, on_calendar((1, DAY), calendars=("other", "c"))),
    "outdated calendar": (EXCLUDED, on_calendar((1, DAY + 1), (5, DAY))),
    "more than max_runs": (MAX_RUNS, ticking(100, 200, 300, max_runs=2)),
    "lower max_runs ignored": (MAX_RUNS, ticking(100, 200, max_runs=5).edit(150, schedule="@every 100s", max_runs=1)),
}
KEPT: dict[str, tuple[Rule, Timeline | History]] = {
    "every tick": (ONE, ticking(100, 200, 300, 400)),
    "run_at in a century": (ONE, Timeline(run_at_ms=at_ms(3e9))),
    "paused for good": (ONE, ticking(100).request("pause", 150)),
    "deleted": (ONE, ticking(100).request("delete", 150)),
    "max_runs used up": (ONE, ticking(100, 200, max_runs=2)),
    "max_runs held by a waiting run": (ONE, unused("deadline", 450)),
    "tick races with an edit": (ONE, ticking().edit(100, run_at_ms=at_ms(9000))),
    "range around a run": (ONE, skipping(ticking(200), 100, 400, 3)),
    "count of a range around a run": (KNOWN, skipping(ticking(200), 100, 400, 3)),
    "ticks on both bounds": (KNOWN, ticking(100, 400, starts_at_ms=at_ms(100))),
    "withdrawn by an edit": (
        KNOWN,
        ticking().due(100).edit(98, schedule="@every 7s").becomes("skipped", 98, "superseded"),
    ),
    "withdrawn and fired again": (
        records.no_tick_runs_twice,
        ticking().due(100).becomes("skipped", 96, "paused").becomes("queued", 97),
    ),
    "withdrawn call lost and fired again": (
        records.no_tick_runs_twice,
        ticking()
        .due(100)
        .claim(95)
        .call(100, 101, "lost")
        .becomes("skipped", 104, "paused")
        .becomes("queued", 110)
        .fault("partition", 96, 105),
    ),
    "due by the new schedule's first tick": (EARLY, jittered("@every 100s", 101).edit(100.1)),
    "allowed day": (EXCLUDED, on_calendar((1, DAY + 1))),
    "calendar of another job": (EXCLUDED, on_calendar((1, DAY), calendars=())),
    "exactly max_runs": (MAX_RUNS, ticking(100, 200, max_runs=2)),
    "runs before the limit was set": (MAX_RUNS, ticking(100, 200).edit(150, schedule="@every 100s", max_runs=1)),
}


def unexcused_lag(lag_s: float) -> list[float]:
    """Return `lag_s` unless the time may be that far behind, after a restart with a clock that is 400 days slow."""
    slow = ClockError(node="n2", from_s=35, until_s=60, offset_s=-400 * 86_400.0)
    history = replace(Timeline().outage(40, 45).history(), clock_errors=[slow])
    return [lag_s] if lag_s > estimate_lag_s(history, 50) else []


EDGES = [
    Edge("time from a very slow clock", "SETBACK_S", unexcused_lag, float, 71),
    at_most("unrecorded tick", ONE, 3.005, lambda s: ticking().request("pause", 100 + s)),
    at_most("tick fired ahead", KNOWN, 60, lambda s: ticking().due(100, 100 - s).edit(50, run_at_ms=0), "AHEAD_S"),
    at_most("early call", EARLY, 0.005, lambda s: ticking().due(100).runs(100 - s), step=0.001),
    at_least("jitter", EARLY, 100 + OFFSET_S, lambda s: jittered("@every 100s", s)),
    at_least("jitter modulo the gap", EARLY, 100 + OFFSET_S % 2, lambda s: jittered("@every 2s", s)),
    at_most("replaced calendar", EXCLUDED, 1.505, lambda s: on_calendar((1, DAY + 1), (95 - s, DAY))),
    at_most(
        "replaced calendar in a fault",
        EXCLUDED,
        20.005,
        lambda s: on_calendar((1, DAY + 1), (95 - s, DAY)).fault("kill", 5, 99),
        "PENDING_S",
    ),
]


@pytest.mark.parametrize(("rule", "history"), BROKEN.values(), ids=BROKEN)
def test_breach_is_found(rule: Rule, history: Timeline | History) -> None:
    assert breaches(rule, history) != []


@pytest.mark.parametrize(("rule", "history"), KEPT.values(), ids=KEPT)
def test_history_that_keeps_the_rule_passes(rule: Rule, history: Timeline | History) -> None:
    assert breaches(rule, history) == []


def test_the_last_tick_has_the_whole_offset() -> None:
    assert OFFSET_S > 2
    assert jitters_s("a", 90.0, [0, 2000]) == {0: pytest.approx(OFFSET_S % 2), 2000: OFFSET_S}


def test_days_follow_the_calendar_zone_or_else_the_job_zone() -> None:
    midnight_ms = EPOCH_MS // (24 * HOUR_MS) * 24 * HOUR_MS
    utc = CalendarSet(index=1, at_s=1.0, name="c", version=1, tz="UTC", spans=[(DAY, DAY)])
    own = replace(utc, tz=None)
    assert [is_excluded(utc, "Atlantic/Cape_Verde", at) for at in (midnight_ms - 1, midnight_ms)] == [False, True]
    later_ms = midnight_ms + HOUR_MS
    assert [is_excluded(own, "Atlantic/Cape_Verde", at) for at in (later_ms - 1, later_ms)] == [False, True]


@pytest.mark.parametrize(("restarted", "earliest_s"), [("n1 n2", 30), ("n2", 44)])
def test_a_slow_clock_can_date_a_request_after_most_members_have_restarted(restarted: str, earliest_s: float) -> None:
    history = Timeline().outage(40, 45, restarted).job("b").edit(50).history()
    slow = ClockError(node="n2", from_s=35, until_s=60, offset_s=-20.0)
    edit = Model(replace(history, clock_errors=[slow])).jobs["b"].timeline.versions[-1]
    assert edit.start.earliest_s == pytest.approx(earliest_s, abs=0.1)


@pytest.mark.parametrize(("worker_s", "is_early"), [(-1.1, False), (-0.7, True)])
def test_a_worker_almost_too_far_from_its_member_may_take_that_time(worker_s: float, is_early: bool) -> None:
    errors = [ClockError(node=node, from_s=0, until_s=60, offset_s=s) for node, s in (("n2", 0.85), ("w1", worker_s))]
    history = replace(Timeline().due(10).runs(9.2, node="w1").history(), clock_errors=errors, workers=("w1",))
    assert bool(breaches(records.no_call_is_early, history)) is is_early
