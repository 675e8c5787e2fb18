"""Jobs with the same timing share a plan, and no other jobs do."""

from datetime import date

import pytest
from msgspec import json
from msgspec.structs import replace

from node.cron.schedule import ScheduleSpec
from node.policy.accounts import account_ticks
from node.policy.plans import PlanCache, make_plan, with_grace_at
from statemachine.model.records import Calendar, EarlierSchedule, Interruption, Job, TickMoves
from statemachine.model.targets import NoopTarget
from tests.support.node.ticker import BEGIN_MS, State

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
TODAY = date(2026, 11, 30).toordinal()
HOLIDAY = Calendar(name="x", version=1, spans=((TODAY + 1, TODAY + 1),))
EARLIER = EarlierSchedule(0, BEGIN_MS + HOUR_MS, json.encode(ScheduleSpec(expressions=("*/20 * * * *",), tz="UTC")))
PAUSE = Interruption(kind="job_paused", since_ms=0, until_ms=BEGIN_MS + 3 * DAY_MS)
BERLIN = {"tz": "Europe/Berlin"}


class CountingState(State):
    def __init__(self, *jobs):
        super().__init__()
        self.calendars, self.jobs_read = {"x": HOLIDAY}, 0
        for job in jobs:
            self.add(job, BEGIN_MS)

    def job(self, job_id):
        self.jobs_read += 1
        return super().job(job_id)


def job_of(job_id, **fields):
    usual = {"name": job_id, "team": job_id, "expressions": ("0 2 * * *",), "misfire_grace_s": 7200.0}
    return Job(job_id=job_id, target=NoopTarget(), created_ms=0, updated_ms=0, **usual | fields)


def accounts_of(plan):
    """Return what a plan makes of a year's ticks, both on time and late."""
    return [
        account_ticks(with_grace_at(plan, now_ms), expected_ms=BEGIN_MS, now_ms=now_ms, until_ms=2**41, runs_max=366)
        for now_ms in (BEGIN_MS, BEGIN_MS + HOUR_MS, BEGIN_MS + 2 * DAY_MS + 3 * HOUR_MS)
    ]


@pytest.mark.parametrize(
    ("common", "own"),
    [
        ({}, {"expressions": ("0 3 * * *",)}),
        ({"expressions": (), "run_at_ms": BEGIN_MS}, {"run_at_ms": BEGIN_MS + 1000}),
        ({}, BERLIN),
        (BERLIN, {"dst_gap": "skip"}),
        (BERLIN, {"dst_fold": "both"}),
        ({"expressions": ("@every 7h",), "starts_at_ms": 1000}, {"interval_mode": "anchored"}),
        ({}, {"starts_at_ms": BEGIN_MS + 5 * DAY_MS}),
        ({}, {"ends_at_ms": BEGIN_MS + 5 * DAY_MS}),
        ({}, {"jitter_s": 60.0}),
        ({"jitter_s": 60.0}, {}),
        ({"expressions": ("H H * * *",)}, {}),
        ({"jitter_s": 60.0, "hash_seed": "one"}, {"hash_seed": "other"}),
        ({}, {"exclude_calendars": ("x",)}),
        ({}, {"misfire_policy": "run_once"}),
        ({}, {"misfire_grace_s": 60.0}),
        ({"ends_at_ms": BEGIN_MS}, {"has_long_default_grace": True}),
        ({"misfire_policy": "catch_up"}, {"misfire_window_s": 9000.0}),
        ({"misfire_policy": "catch_up", "overlap_policy": "skip"}, {"interruptions": (PAUSE,)}),
        ({}, {"earlier_schedules": (EARLIER,), "ticks_after_ms": EARLIER.until_ms}),
        ({}, {"moves": TickMoves(carried_ms=(BEGIN_MS + HOUR_MS,))}),
    ],
    ids=",".join,
)
def test_a_job_never_gets_the_ticks_of_a_similar_one(common, own):
    first, second = job_of("A", **common), job_of("B", **common | own)
    state, plans = CountingState(first, second), PlanCache()
    expected = [accounts_of(make_plan(state, job)) for job in (first, second)]
    assert expected[0] != expected[1]
    assert [accounts_of(plans.plan(state, tick)) for tick in state.due.values()] == expected


@pytest.mark.parametrize("fields", [{}, {"jitter_s": 60.0}, {"expressions": ("H 2 * * *",)}], ids=",".join)
def test_one_job_is_read_for_all_with_its_timing(fields):
    state, plans = CountingState(*(job_of(job_id, **fields) for job_id in "ABC")), PlanCache()
    assert all(plans.plan(state, tick) for tick in state.due.values())
    assert state.jobs_read == 1


def test_rows_without_a_digest_share_the_plan_too():
    state, plans = CountingState(job_of("A"), job_of("B"), job_of("C")), PlanCache()
    first, second, third = (tick._replace(timing=b"") for tick in state.due.values())
    assert plans.plan(state, first) is plans.plan(state, second) is plans.plan(state, state.due["C"])
    assert plans.plan(state, third._replace(version=2)) is None


def test_a_job_that_changed_after_its_row_was_read_gives_no_other_job_its_timing():
    state, plans = CountingState(job_of("A"), job_of("B")), PlanCache()
    state.jobs["A"] = replace(state.jobs["A"], misfire_grace_s=5.0)
    assert [plans.plan(state, tick).job.misfire_grace_s for tick in state.due.values()] == [5, 7200]


def test_plan_is_cached_until_a_calendar_changes():
    state, plans = CountingState(job_of("A", exclude_calendars=("x", "gone"))), PlanCache()
    first = plans.plan(state, state.due["A"])
    assert plans.plan(state, state.due["A"]) is first
    state.calendars = {"x": Calendar(name="x", version=2, spans=((1, 2),))}
    assert plans.plan(state, state.due["A"]).excluded is not first.excluded
    assert state.jobs_read == 1


def test_the_cache_is_bounded(monkeypatch):
    monkeypatch.setattr("node.policy.plans.PLANS_KEPT_MAX", 2)
    state, plans = (
        CountingState(*(job_of(str(hour), expressions=(f"0 {hour} * * *",)) for hour in range(3))),
        PlanCache(),
    )
    for job_id in "01220":
        plans.plan(state, state.due[job_id])
    assert state.jobs_read == 4
