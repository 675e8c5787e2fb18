"""Exclusion calendars: parsing, time zones and their effect on jobs."""

import datetime
import zoneinfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.cron.schedule import ScheduleSpec, compile_schedule
from node.interface.errors import Conflict, Invalid, NotFound, PreconditionFailed
from node.policy.excluded_days import ExcludedDays, last_allowed, next_allowed
from node.policy.resources import CalendarRequest, calendar_of
from statemachine.model.records import Calendar, RunState, SkipReason
from tests.support.node.fixtures import LiveNode
from tests.support.node.jobs import job_request


def ms(text: str) -> int:
    return round(datetime.datetime.fromisoformat(text).timestamp() * 1000)


def test_days_and_ranges_are_sorted_and_merged() -> None:
    days = ["2026-12-31/2027-01-02", "2026-12-25", "2026-12-26", "2027-01-02"]
    spans = calendar_of("x", CalendarRequest(days=days, tz="Europe/Berlin")).spans
    named = [tuple(datetime.date.fromordinal(day).isoformat() for day in span) for span in spans]
    assert named == [("2026-12-25", "2026-12-26"), ("2026-12-31", "2027-01-02")]


@pytest.mark.parametrize(
    "day",
    ["", "2026-13-01", "2026-02-29", "26-12-25", "2026-1-1", "20261225", "2026-12-25/", "2027-01-01/2026-12-31", "x/y"],
)
def test_invalid_day_is_reported_by_index(day: str) -> None:
    with pytest.raises(Invalid) as rejected:
        calendar_of("x", CalendarRequest(days=["2026-12-25", day]))
    assert [error.path for error in rejected.value.errors] == ["days[1]"]


def test_all_calendar_errors_are_reported_together(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.policy.resources.CALENDAR_SPANS_MAX", 1)
    with pytest.raises(Invalid) as rejected:
        calendar_of("a b", CalendarRequest(days=["2026-12-25", "2026-12-27"], tz="Mars"))
    assert [error.path for error in rejected.value.errors] == ["name", "tz", "days"]


def test_days_use_the_calendar_zone_or_else_the_job_zone() -> None:
    spans = ((datetime.date(2026, 12, 25).toordinal(),) * 2,)
    tokyo = ExcludedDays([Calendar(name="x", tz="Asia/Tokyo", spans=spans)], "America/New_York")
    assert tokyo.excluded_until(ms("2026-12-25T00:00:00+09:00")) == ms("2026-12-26T00:00:00+09:00")
    assert tokyo.excluded_until(ms("2026-12-26T00:00:00+09:00")) is None
    own = ExcludedDays([Calendar(name="x", spans=spans)], "America/New_York")
    assert own.excluded_from(ms("2026-12-25T23:59:59-05:00")) == ms("2026-12-25T00:00:00-05:00")
    assert own.excluded_until(ms("2026-12-24T23:59:59-05:00")) is None


def test_day_that_starts_in_a_dst_gap_starts_at_the_transition() -> None:
    """Cuba's clocks go forward at midnight."""
    day = datetime.date(2026, 3, 8).toordinal()
    excluded = ExcludedDays([Calendar(name="x", spans=((day, day),))], "America/Havana")
    first_ms = ms("2026-03-08T01:00:00-04:00")
    assert excluded.excluded_from(first_ms + 1) == first_ms
    assert excluded.excluded_until(first_ms - 1) is None


@pytest.mark.parametrize("tz", ["UTC", "Pacific/Kiritimati", "Pacific/Pago_Pago"])
@pytest.mark.parametrize("days", ["2026-12-25/9999-12-31", "0001-01-01/9999-12-31", "0001-01-01/2026-12-25"])
def test_unbounded_exclusion_terminates(days: str, tz: str) -> None:
    """Regression: searching for the end of such a range hung the node."""
    excluded = ExcludedDays([calendar_of("x", CalendarRequest(days=[days]))], tz)
    every_day = compile_schedule(ScheduleSpec(expressions=("0 0 * * *",), tz=tz), "job")
    christmas_ms = ms("2026-12-25T09:00:00Z")
    following_ms = next_allowed(every_day, excluded, christmas_ms)
    assert (following_ms is None) == days.endswith("9999-12-31")
    before_ms = last_allowed(every_day, excluded, 0, christmas_ms)
    assert (before_ms is None) == days.startswith("0001-01-01")


@given(
    spans=st.lists(st.tuples(st.integers(0, 40), st.integers(0, 5)), min_size=1, max_size=6),
    tz=st.sampled_from(("UTC", "Europe/Berlin", "Pacific/Apia", "America/Havana")),
    split=st.booleans(),
    hour=st.integers(0, 24 * 45),
)
def test_instant_is_excluded_exactly_if_its_day_is(
    spans: list[tuple[int, int]], tz: str, split: bool, hour: int
) -> None:
    """Compare with a plain set of days, using several calendars whose ranges may touch or overlap."""
    start = datetime.date(2026, 3, 1).toordinal()
    days = {start + first + number for first, length in spans for number in range(length + 1)}
    texts = [
        [datetime.date.fromordinal(day).isoformat() for day in sorted(days) if not split or day % 2 == half]
        for half in (0, 1)
    ]
    calendars = [calendar_of("x", CalendarRequest(days=part)) for part in texts]
    excluded = ExcludedDays(calendars, tz)
    at = datetime.datetime(2026, 3, 1, tzinfo=datetime.UTC) + datetime.timedelta(hours=hour)
    at_ms = round(at.timestamp() * 1000)
    zone = zoneinfo.ZoneInfo(tz)
    is_closed = at.astimezone(zone).toordinal() in days
    from_ms, until_ms = excluded.excluded_from(at_ms), excluded.excluded_until(at_ms)
    assert (from_ms is not None, until_ms is not None) == (is_closed, is_closed)
    if from_ms is not None and until_ms is not None:
        assert from_ms <= at_ms < until_ms
        edges = [
            datetime.datetime.fromtimestamp(edge / 1000, zone).toordinal()
            for edge in (from_ms - 1, from_ms, until_ms - 1, until_ms)
        ]
        assert [day in days for day in edges] == [False, True, True, False]


async def test_calendar_put_get_list_and_delete(idle: LiveNode) -> None:
    service = idle.service
    created = await service.calendars.put("x", CalendarRequest(days=["2026-12-25"]))
    assert (created.version, (await service.calendars.get("x"))[0]) == (1, created)
    with pytest.raises(PreconditionFailed):
        await service.calendars.put("x", CalendarRequest(days=[]), expected_version=0)
    await service.calendars.put("y", CalendarRequest(days=[]), expected_version=0)
    first = await service.calendars.list(limit=1)
    rest = await service.calendars.list(limit=1, cursor=first.next_cursor)
    assert [item.name for item in (*first.items, *rest.items)] == ["x", "y"] and rest.next_cursor is None
    with pytest.raises(PreconditionFailed):
        await service.calendars.delete("x", expected_version=9)
    await service.calendars.delete("x", expected_version=1)
    for call in (service.calendars.get("x"), service.calendars.delete("x")):
        with pytest.raises(NotFound):
            await call


async def test_job_needs_existing_calendars_and_blocks_their_deletion(idle: LiveNode) -> None:
    body = job_request(exclude_calendars=["x"])
    for names in (["x"], ["x", "x"], list("abcdefghi")):
        with pytest.raises(Invalid) as rejected:
            await idle.service.jobs.create(job_request(exclude_calendars=names))
        assert [error.path for error in rejected.value.errors] == ["exclude_calendars"]
    await idle.service.calendars.put("x", CalendarRequest(days=["2020-01-01"]))
    job_id = (await idle.service.jobs.create(body)).job_id
    with pytest.raises(Conflict, match=f"default/{body.name} "):
        await idle.service.calendars.delete("x")
    with pytest.raises(Invalid):
        await idle.service.jobs.update(job_id, job_request(exclude_calendars=["z"]))
    await idle.service.jobs.update(job_id, job_request())
    await idle.service.calendars.delete("x")


async def test_next_run_time_skips_excluded_days(idle: LiveNode) -> None:
    """dkron#1031: displayed next time differs from what fires."""
    today = datetime.datetime.fromtimestamp(idle.clock.wall_ms() / 1000, datetime.UTC).date()
    week = f"{today.isoformat()}/{(today + datetime.timedelta(days=6)).isoformat()}"
    await idle.service.calendars.put("x", CalendarRequest(days=[week]))
    created = await idle.service.jobs.create(job_request(exclude_calendars=["x"]))
    opens_ms = ms(f"{(today + datetime.timedelta(days=7)).isoformat()}T00:00:00+00:00")
    assert created.next_run_ms == opens_ms
    assert (await idle.service.jobs.get(created.job_id))[0].next_run_ms == opens_ms
    shown = await idle.service.jobs.preview(schedule=(), tz="UTC", count=3, job_id=created.job_id)
    assert shown.ticks_ms[0] == opens_ms and len(shown.ticks_ms) == len(shown.excluded_ms) == 3
    assert idle.clock.wall_ms() < shown.excluded_ms[0] < opens_ms
    await idle.service.calendars.put("x", CalendarRequest(days=[]))
    again = (await idle.service.jobs.get(created.job_id))[0].next_run_ms
    assert again is not None and again < idle.clock.wall_ms() + 3_600_000


@pytest.mark.slow
async def test_calendar_change_applies_to_the_next_tick(live: LiveNode) -> None:
    """Excluded ticks are recorded as skips. Removing the day makes the job run again."""
    today = datetime.datetime.fromtimestamp(live.clock.wall_ms() / 1000, datetime.UTC).date()
    span = f"{today.isoformat()}/{(today + datetime.timedelta(days=1)).isoformat()}"
    await live.service.calendars.put("x", CalendarRequest(days=[span]))
    created = await live.service.jobs.create(job_request(schedule="@every 1s", exclude_calendars=["x"]))
    skipped = await live.wait_for_runs(created.job_id, (RunState.SKIPPED,), 1)
    assert skipped[0].reason == SkipReason.CALENDAR
    await live.service.calendars.put("x", CalendarRequest(days=[]))
    await live.wait_for_runs(created.job_id, (RunState.SUCCEEDED,), 1)
