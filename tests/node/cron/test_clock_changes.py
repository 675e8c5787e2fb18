"""Gaps and folds: wildcard and fixed-time expressions, the dst_gap and dst_fold policies, and previews."""

import pytest

from node.cron.schedule import ClockChange, Schedule, ScheduleSpec, compile_schedule, instant_text, parse_run_at

DAY_MS = 86_400_000
GAP = ("Europe/Berlin", "2026-03-29T00:00:00Z", "2026-03-29T03:00:00Z")  # 02:00+01 -> 03:00+02 at 01:00Z
FOLD = ("Europe/Berlin", "2026-10-24T23:00:00Z", "2026-10-25T03:00:00Z")  # 03:00+02 -> 02:00+01 at 01:00Z


def schedule(*expressions: str, tz: str = "Europe/Berlin", **choices: str) -> Schedule:
    return compile_schedule(ScheduleSpec(expressions=expressions, tz=tz, **choices), "job")  # type: ignore[arg-type]


def times(window: tuple[str, str, str], expression: str, **choices: str) -> list[str]:
    """Return the ticks in a (zone, start, end) window as UTC times of day."""
    tz, start, end = window
    ticks = schedule(expression, tz=tz, **choices)
    return [instant_text(t)[11:16] for t in ticks.between(parse_run_at(start, tz), parse_run_at(end, tz), 100)]


@pytest.mark.parametrize(
    ("expression", "choices", "expected"),
    [
        ("30 2 * * *", {}, ["01:00"]),
        ("30 2 * * *", {"dst_gap": "skip"}, []),
        ("10,20,30 2 * * *", {}, ["01:00"]),
        ("0 3 * * *", {}, ["01:00"]),
        ("0 2,3 * * *", {}, ["01:00"]),
        ("30 2,3 * * *", {}, ["01:00", "01:30"]),
        ("*/30 2 * * *", {}, []),
        ("*/30 2,3 * * *", {}, ["01:00", "01:30"]),
        ("30 * * * *", {}, ["00:30", "01:30", "02:30"]),
        ("0 * * * *", {"dst_gap": "skip"}, ["01:00", "02:00", "03:00"]),
    ],
)
def test_ticks_around_a_gap_follow_the_policy(expression: str, choices: dict[str, str], expected: list[str]) -> None:
    assert times(GAP, expression, **choices) == expected


@pytest.mark.parametrize(
    ("expression", "choices", "expected"),
    [
        ("30 2 * * *", {}, ["00:30"]),
        ("30 2 * * *", {"dst_fold": "first"}, ["00:30"]),
        ("30 2 * * *", {"dst_fold": "both"}, ["00:30", "01:30"]),
        ("30 2 * * *", {"dst_fold": "last"}, ["01:30"]),
        ("0 3 * * *", {"dst_fold": "last"}, ["02:00"]),
        ("30 1,2,3 * * *", {"dst_fold": "last"}, ["23:30", "01:30", "02:30"]),
        ("30 * * * *", {}, ["23:30", "00:30", "01:30", "02:30"]),
        ("30 * * * *", {"dst_fold": "first"}, ["23:30", "00:30", "02:30"]),
        ("30 * * * *", {"dst_fold": "last"}, ["23:30", "01:30", "02:30"]),
        ("*/30 2 * * *", {}, ["00:00", "00:30", "01:00", "01:30"]),
        ("0-59/30 2 * * *", {}, ["00:00", "00:30"]),
    ],
)
def test_ticks_around_a_fold_follow_the_policy(expression: str, choices: dict[str, str], expected: list[str]) -> None:
    """Covers kubernetes#121594 and quartz#81."""
    assert times(FOLD, expression, **choices) == expected


def test_search_from_the_second_pass_of_a_fold_follows_the_policy() -> None:
    second_pass = parse_run_at("2026-10-25T01:10:00Z", "UTC")
    following = schedule("30 2 * * *").next(second_pass)
    assert following == parse_run_at("2026-10-26T01:30:00Z", "UTC")
    assert schedule("30 2 * * *", dst_fold="last").next(second_pass) == parse_run_at("2026-10-25T01:30:00Z", "UTC")


def test_skipped_day_is_caught_up_once() -> None:
    lost_friday = schedule("0 9 * * 5", tz="Pacific/Apia")
    start = parse_run_at("2011-12-29T00:00:00Z", "UTC")
    assert [instant_text(t) for t in lost_friday.between(start, start + 9 * DAY_MS, 9)] == [
        "2011-12-30T10:00:00Z",
        "2012-01-05T19:00:00Z",
    ]


def changes(*expressions: str, tz: str, start: str, **choices: str) -> list[ClockChange]:
    start_ms = parse_run_at(start, tz)
    return schedule(*expressions, tz=tz, **choices).clock_changes(start_ms, start_ms + 365 * DAY_MS)


def test_only_changes_that_affect_the_schedule_are_listed() -> None:
    assert changes("0 12 * * *", tz="Europe/Berlin", start="2026-01-01T00:00:00") == []
    assert changes("30 2 * * *", tz="Asia/Tokyo", start="2026-01-01T00:00:00") == []
    assert changes("@every 1m", tz="Europe/Berlin", start="2026-01-01T00:00:00") == []
    assert [c.description for c in changes("30 2 * * *", tz="Europe/Berlin", start="2026-01-01T00:00:00")] == [
        "2026-03-29: clocks go forward from 02:00 to 03:00, skipping 02:30; the job runs once, at 03:00",
        "2026-10-25: clocks go back from 03:00 to 02:00, repeating 02:30; the job runs at the first occurrence",
    ]


@pytest.mark.parametrize(
    ("expression", "choices", "affected", "effects"),
    [
        (
            "30 2 * * *",
            {"dst_gap": "skip", "dst_fold": "last"},
            "02:30;",
            ["does not run", "runs at the last occurrence"],
        ),
        ("0,30 2 * * *", {"dst_fold": "both"}, "02:00 and 1 more;", ["runs once", "runs at both occurrences"]),
        ("*/15 * * * *", {}, "02:00 and 3 more;", ["does not catch up", "runs at both occurrences"]),
    ],
)
def test_effect_of_a_change_depends_on_the_policies(
    expression: str, choices: dict[str, str], affected: str, effects: list[str]
) -> None:
    found = changes(expression, tz="Europe/Berlin", start="2026-01-01T00:00:00", **choices)
    assert [change.effect for change in found] == effects
    assert all(affected in change.description and change.effect in change.description for change in found)


def test_change_that_crosses_midnight_shows_both_dates() -> None:
    assert changes("0 9 * * *", tz="Pacific/Apia", start="2011-12-01T00:00:00")[0].description == (
        "2011-12-30: clocks go forward from 00:00 to 2011-12-31 00:00, skipping 09:00; the job runs once, at 00:00"
    )
    assert changes("30 23 * * *", tz="Asia/Beirut", start="2022-10-01T00:00:00")[0].description == (
        "2022-10-30: clocks go back from 00:00 to 2022-10-29 23:00, repeating 23:30; "
        "the job runs at the first occurrence"
    )


def test_offset_with_seconds_is_rounded_to_the_minute_of_the_tick() -> None:
    start_ms = parse_run_at("1972-01-06T00:00:00Z", "UTC")
    ticks = schedule("30 0 * * 5", tz="Africa/Monrovia")
    assert instant_text(ticks.next(start_ms) or 0) == "1972-01-07T00:45:00Z"
    assert [change.description for change in ticks.clock_changes(start_ms, start_ms + 2 * DAY_MS)] == [
        "1972-01-07: clocks go forward from 00:00 to 00:45, skipping 00:30; the job runs once, at 00:45"
    ]


def test_union_lists_identical_effects_once() -> None:
    assert len(changes("30 2 * * *", "30 2 * * *", tz="Europe/Berlin", start="2026-01-01T00:00:00")) == 2
    assert len(changes("30 2 * * *", "*/30 * * * *", tz="Europe/Berlin", start="2026-01-01T00:00:00")) == 4


def test_list_of_clock_changes_is_bounded() -> None:
    start_ms = parse_run_at("1000-01-01T00:00:00Z", "UTC")
    assert len(schedule("* * * * *").clock_changes(start_ms, 10**15)) == 64
