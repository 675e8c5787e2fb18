"""Anchored intervals, by example and against the chaos suite's oracle, which steps through `zoneinfo` day by day."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chaos.history.tick_oracle import ticks_of
from node.cron.rfc3339 import known_zone
from node.cron.schedule import Schedule, ScheduleSpec, compile_schedule, parse_run_at, pin_tzdata
from node.cron.zones import LAST_S
from tests.support.marks import example_count

DAY_MS = 86_400_000
BERLIN = "Europe/Berlin"
END_MS = LAST_S * 1000


def anchored(expression: str, starts_at: str | None, tz: str = BERLIN, **fields: Any) -> Schedule:
    starts_at_ms = None if starts_at is None else parse_run_at(starts_at, tz)
    spec = ScheduleSpec(expressions=(expression,), tz=tz, starts_at_ms=starts_at_ms, interval_mode="anchored", **fields)
    return compile_schedule(spec, "")


def local(schedule: Schedule, after: str, count: int, tz: str = BERLIN) -> list[str]:
    ticks = schedule.between(parse_run_at(f"{after}T00:00:00", tz), END_MS, count)
    return [known_zone(tz).local(tick // 1000).strftime("%m-%d %H:%M") for tick in ticks]


@pytest.mark.parametrize("interval", ["14d", "2w", "1w7d"])
def test_every_other_tuesday(interval: str) -> None:
    schedule = anchored(f"@every {interval}", "2027-01-05T18:00:00")
    assert local(schedule, "2020-01-01", 2) == ["01-05 18:00", "01-19 18:00"]
    assert local(schedule, "2027-03-10", 2) == ["03-16 18:00", "03-30 18:00"]
    assert schedule.describe().startswith("every other Tuesday at 18:00, Europe/Berlin")


@pytest.mark.parametrize(
    ("interval", "starts_at", "expected"),
    [
        ("1d", None, ["03-28 00:00", "03-29 00:00"]),
        ("24h", None, ["03-27 01:00", "03-28 01:00", "03-29 02:00"]),
        ("24h", "2027-03-27T18:00:00", ["03-27 18:00", "03-28 19:00"]),
        ("1d12h", "2027-03-27T18:00:00", ["03-27 18:00", "03-29 07:00"]),
        ("1d", "2027-03-27T02:30:00", ["03-27 02:30", "03-28 03:00", "03-29 02:30"]),
    ],
)
def test_only_whole_days_follow_the_clock(interval: str, starts_at: str | None, expected: list[str]) -> None:
    assert local(anchored(f"@every {interval}", starts_at), "2027-03-27", len(expected)) == expected


def test_start_in_the_second_pass_of_a_fold_is_a_tick() -> None:
    start = "2027-10-31T02:30:00+01:00"
    assert anchored("@every 2w", start).next(0) == parse_run_at(start, BERLIN)


def test_preview_names_the_clock_changes_that_hit_a_tick() -> None:
    year = [parse_run_at(f"{year}-01-01T00:00:00", BERLIN) for year in (2027, 2028)]
    effects = {
        interval: [one.effect for one in anchored(interval, "2027-03-14T02:30:00", dst_gap="skip").clock_changes(*year)]
        for interval in ("@every 1w", "@every 2w", "@every 168h")
    }
    assert list(effects.values()) == [["does not run", "runs at the first occurrence"], ["does not run"], []]


@pytest.mark.parametrize("tz", [BERLIN, "Asia/Tokyo"])
def test_distant_anchors_and_the_end_of_time(tz: str) -> None:
    schedule = anchored("@every 1d", "1970-01-02T18:00:00", tz)
    assert local(schedule, "9989-12-30", 5, tz) == ["12-30 18:00", "12-31 18:00"]
    assert anchored("@every 1d", "9999-12-01T00:00:00Z", tz).next(0) is None


CHANGES = [
    (BERLIN, "2027-03-28T01:00:00Z"),
    (BERLIN, "2027-10-31T01:00:00Z"),
    ("America/Havana", "2027-11-07T05:00:00Z"),
    ("America/Santiago", "2027-09-05T04:00:00Z"),
    ("Australia/Lord_Howe", "2027-04-03T15:00:00Z"),
    ("Pacific/Apia", "2011-12-30T10:00:00Z"),  # A whole day is skipped.
    ("UTC", "2027-01-01T00:00:00Z"),
]
EXPRESSIONS = [
    *(f"@every {text}" for text in ("1d", "2d", "3d", "1w", "2w", "24h", "5h", "7000s")),
    "30 2 * * *",
    "0 * * * *",
]


@pytest.mark.slow
@settings(max_examples=example_count(150), deadline=None)
@given(
    change=st.sampled_from(CHANGES),
    expressions=st.lists(st.sampled_from(EXPRESSIONS), min_size=1, max_size=3),
    start=st.none()
    | st.tuples(st.sampled_from([0, 1, 6, 42, 365]), st.integers(-6, 6), st.sampled_from([0, 0, 1, 7000])),
    gap=st.sampled_from(["after", "skip"]),
    fold=st.sampled_from(["default", "first", "both", "last"]),
    margin_ms=st.integers(0, DAY_MS),
)
def test_ticks_match_the_oracle(
    change: tuple[str, str], expressions: list[str], start: Any, gap: Any, fold: Any, margin_ms: int
) -> None:
    pin_tzdata()
    tz, change_ms = change[0], parse_run_at(change[1], "UTC")
    starts_at_ms = None if start is None else change_ms - start[0] * DAY_MS + start[1] * 1_800_000 + start[2]
    after_ms, until_ms = change_ms - margin_ms, change_ms + DAY_MS + margin_ms
    spec = ScheduleSpec(
        expressions=tuple(expressions),
        tz=tz,
        dst_gap=gap,
        dst_fold=fold,
        starts_at_ms=starts_at_ms,
        interval_mode="anchored",
    )
    schedule = compile_schedule(spec, "")
    expected = sorted(
        ticks_of(
            expressions, tz, after_ms + 1, until_ms, gap=gap, fold=fold, mode="anchored", starts_at_ms=starts_at_ms
        )
    )
    assert list(schedule.between(after_ms, until_ms, 1000)) == expected
    assert schedule.count_between(after_ms, until_ms) == len(expected)
    assert [schedule.next(at_ms) for at_ms in [after_ms, *expected][:-1]] == expected
