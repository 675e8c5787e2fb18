"""The ticks of a schedule that moves them to working days, against a brute-force model."""

from datetime import date, datetime, timedelta
from random import Random

import pytest

from node.base.clock import rfc3339, unix_ms
from node.interface.errors import Invalid
from node.policy.excluded_days import next_allowed
from node.policy.moved_ticks import MovingSpec, compile_moving
from node.policy.resources import CalendarRequest, calendar_of
from node.policy.validation import admit
from statemachine.model.records import TickMoves
from tests.support.marks import long_cases, slow_cases
from tests.support.node.jobs import job_request
from tests.support.node.move_oracle import WEEKDAYS, Rules, instant_ms

ZONES = ("UTC", "Europe/Berlin", "America/Havana", "Australia/Lord_Howe", "Africa/Cairo", "Pacific/Kiritimati")
JOB_ID = "01J00000000000000000000000"


def spec_with(days: list[str], calendar_tz: str | None = None, **fields: object) -> MovingSpec:
    calendar = calendar_of("off", CalendarRequest(days=days, tz=calendar_tz))
    return MovingSpec(moves=TickMoves(calendars=(calendar,)), **fields)


def first_runs(spec: MovingSpec, after: str, count: int) -> list[str]:
    schedule, at_ms, found = compile_moving(spec, JOB_ID), unix_ms(after), []
    while len(found) < count and (at_ms := next_allowed(schedule, spec.excluded_days(), at_ms)) is not None:
        found.append(rfc3339(at_ms)[:16])
    return found


@pytest.mark.parametrize("seed", [*range(5), *slow_cases(*range(5, 20)), *long_cases(*range(20, 400))])
def test_ticks_are_those_of_the_model(seed: int) -> None:
    random = Random(seed)
    first = date(2027, random.choice((1, 2, 3, 8, 9)), 1)
    days = [first + timedelta(days=number) for number in range(170)]
    closure = random.randrange(40, 100)
    holidays = {*random.sample(days, random.choice((0, 10, 60))), *days[closure : closure + random.choice((0, 9, 40))]}
    rules = Rules(
        tz=random.choice(ZONES),
        direction=random.choice(("next", "previous")),
        holidays=frozenset(holidays),
        calendar_tz=random.choice((None, None, *ZONES)),
        work_week=tuple(random.sample(WEEKDAYS, random.choice((1, 5, 6, 7)))),
    )
    hours, month_days = random.sample((0, 2, 9, 23), 2), random.sample(range(1, 32), random.choice((1, 8, 31)))
    spec = spec_with(
        [day.isoformat() for day in holidays],
        rules.calendar_tz,
        expressions=tuple(f"15 {hour} {','.join(map(str, month_days))} * *" for hour in hours),
        tz=rules.tz,
        direction=rules.direction,
        work_week=rules.work_week,
    )
    after_ms, until_ms = (instant_ms(datetime.combine(days[at], datetime.min.time()), "UTC") for at in (35, 135))

    def instants(times: list[datetime]) -> list[int]:
        return sorted({at_ms for one in times if after_ms < (at_ms := instant_ms(one, rules.tz)) <= until_ms})

    midnights = [datetime.combine(day, datetime.min.time()) for day in days if day.day in month_days]
    plain = [midnight + timedelta(hours=hour, minutes=15) for midnight in midnights for hour in hours]
    placed = list(filter(None, map(rules.place, plain)))
    schedule = compile_moving(spec, JOB_ID)
    ticks_ms = list(schedule.between(after_ms, until_ms, 1000))
    assert ticks_ms == instants([*plain, *placed])
    assert [at_ms for at_ms in ticks_ms if not spec.excluded_days().excludes(at_ms)] == instants(placed)
    assert schedule.count_between(after_ms, until_ms) == len(ticks_ms)
    assert schedule.last_between(after_ms, until_ms) == max(ticks_ms, default=None)


def test_a_tick_that_a_gap_delays_moves_to_its_scheduled_time() -> None:
    """Sunday's 02:30 is at 03:00. If it moved to Monday's 03:00, the job would run twice on Monday."""
    for expression, start in (("30 2 * * *", None), ("@every 1d", unix_ms("2027-03-01T01:30:00Z"))):
        fields = {"starts_at_ms": start, "interval_mode": "anchored", "direction": "next"}
        spec = spec_with([], expressions=(expression,), tz="Europe/Berlin", **fields)
        assert first_runs(spec, "2027-03-27T00:00:00Z", 2) == ["2027-03-29T00:30", "2027-03-30T00:30"]


def test_a_move_into_a_fold_joins_the_tick_of_that_day() -> None:
    fields = {"dst_fold": "last", "direction": "next", "work_week": ("sun",)}
    spec = spec_with([], expressions=("30 2 * * *",), tz="Europe/Berlin", **fields)
    assert first_runs(spec, "2027-10-25T00:00:00Z", 2) == ["2027-10-31T01:30", "2027-11-07T01:30"]


@pytest.mark.parametrize(("direction", "runs"), [("next", []), ("previous", ["2027-01-08T09:00"])])
def test_a_calendar_without_an_end_leaves_no_later_run(direction: str, runs: list[str]) -> None:
    spec = spec_with(["2027-01-11/9999-12-31"], expressions=("0 9 25 * *",), tz="UTC", direction=direction)
    assert first_runs(spec, "2027-01-01T00:00:00Z", 5) == runs


@pytest.mark.parametrize(
    ("fields", "path"),
    [
        ({"schedule": "*/30 * * * *", "move_ticks": "next"}, "move_ticks"),
        ({"schedule": ["@hourly", "30 9 29 2 *"], "move_ticks": "next"}, "move_ticks"),
        ({"schedule": None, "run_at": "2030-01-01T00:00:00Z", "move_ticks": "next"}, "move_ticks"),
        ({"schedule": "@daily", "work_week": ("mon",)}, "work_week"),
    ],
)
def test_a_job_that_cannot_move_ticks_is_refused(fields: dict[str, object], path: str) -> None:
    admit(job_request("a", schedule="@hourly", tz="UTC", move_ticks="next"), job_id=JOB_ID, now_ms=0)
    with pytest.raises(Invalid) as refused:
        admit(job_request("a", tz="UTC", **fields), job_id=JOB_ID, now_ms=0)
    assert [error.path for error in refused.value.errors] == [path]
