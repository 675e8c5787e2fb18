"""Calendar limits and queries. See also testdata/calendars.txt."""

import pytest

from statemachine.model import limits
from statemachine.model.records import Calendar, TickMoves
from statemachine.protocol.commands import PutCalendar
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick


def put(driver: Driver, name: str = "x", **fields: object) -> object:
    return driver.apply(PutCalendar(now_ms=NOW_MS, calendar=Calendar(name=name, **fields))).reply  # type: ignore[arg-type]


def test_the_number_of_calendars_is_limited(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.jobs.calendars.CALENDARS_MAX", 2)
    assert [put(driver, name).code for name in "abc"] == ["ok", "ok", "calendars_limit"]  # type: ignore[attr-defined]
    assert put(driver, "a", spans=((1, 1),)).version == 2  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    ("ahead_ms", "edit", "code"),
    [
        (limits.CLOCK_SKEW_MAX_MS, {"moves": None}, "not_due"),
        (limits.CLOCK_SKEW_MAX_MS + 1, {"moves": None}, "ok"),
        (1000, {"moves": None, "ticks_after_ms": NOW_MS + 1000}, "ok"),
        (1000, {"moves": TickMoves(), "priority": 1}, "ok"),
    ],
)
def test_an_edit_of_moved_ticks_must_leave_an_imminent_run_alone(
    driver: Driver, ahead_ms: int, edit: dict[str, object], code: str
) -> None:
    driver.open()
    driver.own_all()
    driver.put(first_due_ms=NOW_MS + ahead_ms, moves=TickMoves())
    assert driver.apply(fire(tick(NOW_MS + ahead_ms))).reply.codes == ("ok",)
    assert driver.put(version=2, **edit).code == code


@pytest.mark.parametrize(
    "fields",
    [
        {"name": ""},
        {"name": "a\0b"},
        {"name": "x" * (limits.CALENDAR_NAME_LENGTH_MAX + 1)},
        {"tz": "x" * (limits.WORD_LENGTH_MAX + 1)},
        {"spans": ((1, limits.DAY_MAX + 1),)},
        {"spans": tuple((day, day) for day in range(1, limits.CALENDAR_SPANS_MAX + 2))},
    ],
)
def test_a_calendar_out_of_range_is_rejected(driver: Driver, fields: dict[str, object]) -> None:
    assert put(driver, **fields).code == "malformed"  # type: ignore[arg-type, attr-defined]


def test_calendars_are_read_by_name_and_in_order(driver: Driver) -> None:
    for name in ("b", "a", "c"):
        put(driver, name, spans=((7, 8),))
    with driver.read_view() as view:
        found = view.calendar("b")
        assert found is not None and (found.spans, found.version) == (((7, 8),), 1)
        assert view.calendar("z") is None and view.calendar("") is None
        assert [calendar.name for calendar in view.calendars()] == ["a", "b", "c"]
        assert [calendar.name for calendar in view.calendars("a")] == ["b", "c"]


def test_jobs_are_listed_by_calendar(driver: Driver) -> None:
    put(driver, "x"), put(driver, "xy")
    for job_id, calendars in (("A", ("x",)), ("B", ("xy",)), ("C", ("x", "xy"))):
        assert driver.put(job_id, exclude_calendars=calendars).code == "ok"
    with driver.read_view() as view:
        assert list(view.job_index().by_calendar("x")) == ["A", "C"]
        assert list(view.job_index().by_calendar("x", "A")) == ["C"]
