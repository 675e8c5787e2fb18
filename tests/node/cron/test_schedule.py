"""The Schedule API: tick order, unions, `@every`, counting, bounds and caches."""

import random
from calendar import isleap
from datetime import date
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from node.cron import schedule as schedule_module
from node.cron.dates import SEARCH_YEARS_MAX
from node.cron.hashing import hash_resolver
from node.cron.pattern import canonical, pattern_of
from node.cron.schedule import InvalidSchedule, Schedule, ScheduleSpec, compile_schedule, instant_text, parse_run_at
from node.cron.search import CronTicks
from node.cron.syntax.parser import Cron
from node.cron.validate import validate_expression
from node.cron.zones import LAST_S, zone, zone_names
from statemachine.model.limits import SCHEDULES_MAX
from tests.support.marks import example_count
from tests.support.node.schedule_oracle import EPOCH, random_sample

DAY_MS = 86_400_000
YEAR_MS = 365 * DAY_MS
FAR_MS = LAST_S * 1000


def at(text: str) -> int:
    return parse_run_at(text, "UTC")


def schedule(*expressions: str, tz: str = "UTC", **choices: object) -> Schedule:
    return compile_schedule(ScheduleSpec(expressions=expressions, tz=tz, **choices), "job")  # type: ignore[arg-type]


def listed(ticks: Schedule, after: str, count: int) -> list[str]:
    return [instant_text(t) for t in ticks.between(at(after), FAR_MS, count)]


# --- tick order and unions


def test_next_tick_is_strictly_later() -> None:
    daily = schedule("0 0 * * *")
    midnight = at("2026-01-02T00:00:00Z")
    assert daily.next(midnight - 1) == midnight
    assert daily.next(midnight) == midnight + DAY_MS
    assert daily.next(midnight - 999) == midnight


def test_between_excludes_its_start_and_includes_its_end() -> None:
    hourly = schedule("@hourly")
    start, end = at("2026-01-01T00:00:00Z"), at("2026-01-01T02:00:00Z")
    assert [instant_text(t)[11:16] for t in hourly.between(start, end, 9)] == ["01:00", "02:00"]
    assert list(hourly.between(start, end - 1, 9)) == [start + 3_600_000]
    assert list(hourly.between(start, end, 1)) == [start + 3_600_000]
    assert list(hourly.between(start, end, 0)) == []
    assert list(hourly.between(end, start, 9)) == []


def test_union_has_one_tick_per_instant() -> None:
    both = schedule("*/30 * * * *", "0 */6 * * *", "@every 45m")
    assert [t[11:16] for t in listed(both, "2026-01-01T05:00:00Z", 6)] == [
        "05:15", "05:30", "06:00", "06:30", "06:45", "07:00"
    ]  # fmt: skip


def test_union_members_keep_their_own_dst_behaviour() -> None:
    """The fixed-time member's catch-up tick coincides with a tick of the wildcard member."""
    both = schedule("30 2 * * *", "*/30 * * * *", tz="Europe/Berlin")
    assert listed(both, "2026-03-29T00:31:00Z", 2) == ["2026-03-29T01:00:00Z", "2026-03-29T01:30:00Z"]
    assert both.count_between(at("2026-03-29T00:31:00Z"), at("2026-03-29T01:30:00Z")) == 2


@settings(max_examples=example_count(120), deadline=None)
@given(seed=st.integers(0, 10**9), members=st.integers(1, 4))
@pytest.mark.slow
def test_ticks_increase_and_all_query_methods_agree(seed: int, members: int) -> None:
    rng = random.Random(seed)
    ticks = _random_union(rng, members)
    after_ms = rng.randint(at("1890-01-01T00:00:00Z"), at("2060-01-01T00:00:00Z"))
    until_ms = after_ms + rng.randint(0, 40 * DAY_MS)
    found = list(ticks.between(after_ms, until_ms, 10**6))
    assert all(earlier < later for earlier, later in pairwise(found))
    assert ticks.count_between(after_ms, until_ms) == len(found)
    assert ticks.last_between(after_ms, until_ms) == (found[-1] if found else None)
    iterated, step_ms = [], after_ms
    while len(iterated) < min(len(found), 40):
        following = ticks.next(step_ms)
        assert following is not None
        iterated.append(step_ms := following)
    assert iterated == found[:40]
    assert list(ticks.between(after_ms, until_ms, 3)) == found[:3]
    following = ticks.next(found[-1] if found else after_ms)
    assert following is None or following > until_ms


def _random_union(rng: random.Random, members: int) -> Schedule:
    while True:
        texts = [
            random_sample(rng).text if rng.random() < 0.7 else f"@every {rng.choice([7, 30, 45, 90, 600, 5400])}s"
            for _ in range(members)
        ]
        spec = ScheduleSpec(
            expressions=tuple(texts),
            tz=rng.choice(sorted(zone_names())),
            dst_gap=rng.choice(["after", "skip"]),
            dst_fold=rng.choice(["default", "first", "both", "last"]),
        )
        try:
            return compile_schedule(spec, "job")
        except InvalidSchedule:
            continue


@settings(max_examples=example_count(60), deadline=None)
@given(seed=st.integers(0, 10**9))
@pytest.mark.slow
def test_ticks_match_their_fields_in_utc(seed: int) -> None:
    rng = random.Random(seed)
    sample = random_sample(rng)
    try:
        ticks = schedule(sample.text)
    except InvalidSchedule:
        return
    for tick_ms in ticks.between(rng.randint(0, 2 * 10**12), FAR_MS, 20):
        day, minute = divmod(tick_ms // 60_000, 1440)
        assert tick_ms % 60_000 == 0
        assert sample.has_date(EPOCH.fromordinal(EPOCH.toordinal() + day))
        assert sample.has_minute(minute)


# --- @every


def test_every_is_aligned_to_the_epoch_in_every_zone() -> None:
    for tz in ("UTC", "Asia/Kathmandu"):
        assert listed(schedule("@every 90s", tz=tz), "1970-01-01T00:00:01Z", 2) == [
            "1970-01-01T00:01:30Z",
            "1970-01-01T00:03:00Z",
        ]
    assert schedule("@every 7s").next(-8000) == -7000


def test_year_of_seconds_is_not_enumerated() -> None:
    each_second = schedule("@every 1s")
    start = at("2025-01-01T00:00:00Z")
    ticks = each_second.between(start, start + YEAR_MS, 10**9)
    assert isinstance(ticks, range)
    assert len(ticks) == each_second.count_between(start, start + YEAR_MS) == 365 * 86_400
    assert each_second.last_between(start, start + YEAR_MS) == start + YEAR_MS == ticks[-1]


def test_year_of_minutes_is_counted_across_clock_changes() -> None:
    start = at("2025-01-01T00:00:00Z")
    each_minute = schedule("* * * * *", tz="Europe/Berlin")
    assert each_minute.count_between(start, start + YEAR_MS) == 365 * 1440
    fixed = schedule("0-59 0-23 * * *", tz="Europe/Berlin")
    assert fixed.count_between(start, start + YEAR_MS) == 365 * 1440 - 60  # the repeated hour runs only once


@pytest.mark.parametrize(
    "periods",
    [("@every 6s", "@every 4s"), ("@every 90s", "@every 60s", "@every 45s"), ("@every 7s", "@every 14s", "@every 11s")],
)
def test_union_of_intervals_counts_shared_ticks_once(periods: tuple[str, ...]) -> None:
    union = schedule(*periods)
    start = at("2026-01-01T00:00:03Z")
    assert union.count_between(start, start + DAY_MS) == len(union.between(start, start + DAY_MS, 10**6))


def test_many_coprime_intervals_are_counted_cheaply() -> None:
    periods = [f"@every {seconds}s" for seconds in (32, 33, 35, 37, 39, 41, 43, 47, 49, 51, 53, 55, 58, 59, 61, 62)]
    union = schedule(*periods)
    start = at("2026-01-01T00:00:03Z")
    assert union.count_between(start, start + DAY_MS) == len(union.between(start, start + DAY_MS, 10**6))
    assert union.count_between(start, start + 40 * YEAR_MS) > 40 * 365 * 86_400 // 4


# --- one-off jobs and bounds


def test_one_off_ticks_once_with_millisecond_precision() -> None:
    once = compile_schedule(ScheduleSpec(run_at_ms=1234567, tz="UTC"), "job")
    assert once.next(1234566) == 1234567
    assert once.next(1234567) is None
    assert list(once.between(0, 1234567, 5)) == [1234567]
    assert list(once.between(0, 1234566, 5)) == []
    assert list(once.between(0, 1234567, 0)) == []
    assert (once.count_between(0, 1234567), once.last_between(0, 9**9)) == (1, 1234567)
    assert once.clock_changes(0, FAR_MS) == []
    assert once.describe() == "once at 1970-01-01 00:20:34, UTC"


def test_starts_at_and_ends_at_are_inclusive() -> None:
    bounded = schedule("@hourly", starts_at_ms=at("2026-01-01T10:00:00Z"), ends_at_ms=at("2026-01-01T12:00:00Z"))
    ticks = ["2026-01-01T10:00:00Z", "2026-01-01T11:00:00Z", "2026-01-01T12:00:00Z"]
    assert listed(bounded, "2020-01-01T00:00:00Z", 9) == ticks
    assert bounded.next(0) == at(ticks[0])
    assert bounded.next(at(ticks[2])) is None
    assert bounded.count_between(0, FAR_MS) == 3
    assert bounded.last_between(0, FAR_MS) == at(ticks[2])
    assert bounded.describe().endswith("; not before 2026-01-01T10:00:00Z; not after 2026-01-01T12:00:00Z")


def test_ends_at_accepts_the_latest_rfc3339_timestamp() -> None:
    ends_ms = parse_run_at("9999-12-31T23:59:59Z", "UTC")
    ticks = schedule("@daily", tz="Pacific/Kiritimati", ends_at_ms=ends_ms)
    assert ticks.next(0) is not None
    assert "9999" in ticks.describe()


@pytest.mark.parametrize(
    ("spec", "field"),
    [
        (ScheduleSpec(tz="UTC"), "schedule"),
        (ScheduleSpec(tz="UTC", expressions=("@daily",), run_at_ms=0), "schedule"),
        (ScheduleSpec(tz="UTC", expressions=("@daily",) * (SCHEDULES_MAX + 1)), "schedule"),
        (ScheduleSpec(tz="", run_at_ms=0), "tz"),
        (ScheduleSpec(tz="UTC", expressions=("@daily",), starts_at_ms=1, ends_at_ms=0), "ends_at"),
        (ScheduleSpec(tz="UTC", run_at_ms=FAR_MS + 1), "run_at"),
        (ScheduleSpec(tz="UTC", run_at_ms=-(10**17)), "run_at"),
        (ScheduleSpec(tz="UTC", expressions=("@daily",), starts_at_ms=10**17), "starts_at"),
        (ScheduleSpec(tz="UTC", expressions=("@daily",), dst_gap="before"), "dst_gap"),  # type: ignore[arg-type]
        (ScheduleSpec(tz="UTC", expressions=("@daily",), dst_fold="never"), "dst_fold"),  # type: ignore[arg-type]
    ],
)
def test_invalid_spec_is_rejected(spec: ScheduleSpec, field: str) -> None:
    with pytest.raises(InvalidSchedule) as error:
        compile_schedule(spec, "job")
    assert error.value.field == field
    assert error.value.suggestion or field == "schedule"


# --- sparse schedules and time limits


def test_sparse_schedules_find_their_rare_dates() -> None:
    assert listed(schedule("0 0 * 2 1#5"), "2026-01-01T00:00:00Z", 3) == [
        "2044-02-29T00:00:00Z",
        "2072-02-29T00:00:00Z",
        "2112-02-29T00:00:00Z",  # 40 years later, because 2100 is not a leap year
    ]


@pytest.mark.parametrize(
    ("text", "choices"),
    [("*/30 2 * 3 0#2", {}), ("30 2 * 3 *,0#2", {}), ("30 2 ? 3 0#2", {"dst_gap": "skip"})],
)
def test_search_ends_if_every_match_falls_in_a_gap(text: str, choices: dict[str, object]) -> None:
    """02:30 on the second Sunday of March has not existed in New York since 2007."""
    ticks = schedule(text, tz="America/New_York", **choices)
    if "*,0#2" in text:
        assert ticks.next(at("2026-01-01T00:00:00Z")) is not None
        return
    assert ticks.next(at("2026-01-01T00:00:00Z")) is None
    assert list(ticks.between(at("2026-01-01T00:00:00Z"), FAR_MS, 3)) == []
    assert ticks.next(at("2000-01-01T00:00:00Z")) == at("2000-03-12T07:30:00Z") - (30 * 60_000 if text[0] == "*" else 0)


def test_every_calendar_layout_recurs_within_the_search_limit() -> None:
    """The limit relies on each layout recurring with every possible pair of neighbouring years."""
    kinds = {year: (date(year, 1, 1).weekday(), isleap(year)) for year in range(1999, 2403)}
    last_seen: dict[object, int] = {}
    for year in range(2000, 2402):
        around = kinds[year - 1], kinds[year], kinds[year + 1]
        assert year - last_seen.get(around, year) + 2 <= SEARCH_YEARS_MAX
        last_seen[around] = year


@pytest.mark.slow
@pytest.mark.parametrize("tz", ["America/New_York", "Africa/Casablanca", "Australia/Lord_Howe", "Asia/Kathmandu"])
def test_bounded_search_matches_unbounded_search(tz: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = random.Random(tz)
    zone_read = zone(tz)
    assert zone_read is not None
    for _ in range(60):
        day, month, weekday = rng.choice(["?", "29", "8-14"]), rng.randint(2, 4), f"0#{rng.randint(1, 5)}"
        text = f"*/{rng.randint(1, 59)} {rng.randint(1, 3)} {day} {month} {weekday}"
        from_s = rng.randrange(0, 6_000_000_000)
        expression = validate_expression(text)
        assert isinstance(expression, Cron)
        ticks = CronTicks(pattern_of(canonical(expression, hash_resolver(""))), zone_read, gap="after", fold="default")
        bounded = ticks.next(from_s), ticks.between(from_s, from_s * 3, 3)
        with monkeypatch.context() as patched:
            patched.setattr("node.cron.search.SEARCH_S_MAX", 10**11)
            assert (ticks.next(from_s), ticks.between(from_s, from_s * 3, 3)) == bounded, (text, from_s)


@pytest.mark.parametrize("text", ["* * * * *", "0 0 1 1 *", "@every 1h", "0 0 29 2 1"])
def test_ticks_stay_within_the_supported_years(text: str) -> None:
    ticks = schedule(text, tz="Pacific/Kiritimati")
    assert ticks.next(10**18) is None
    assert ticks.next(FAR_MS) is None
    first = ticks.next(-(10**18))
    assert first is not None
    assert instant_text(first) < "0030"
    assert list(ticks.between(10**18, 2 * 10**18, 5)) == []
    assert ticks.count_between(FAR_MS, 10**18) == 0
    assert ticks.clock_changes(10**17, 10**18) == []


# --- caches


def test_equal_specs_share_a_compiled_schedule() -> None:
    spec = ScheduleSpec(expressions=("*/5 * * * *",), tz="Europe/Berlin")
    assert compile_schedule(spec, "a") is compile_schedule(replace(spec), "b")
    ours = compile_schedule(replace(spec, starts_at_ms=5), "a")
    assert ours._ticks is compile_schedule(spec, "b")._ticks


def test_shared_schedule_is_searched_once_for_many_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    ticks = schedule("17 3 * * 2", tz="Asia/Tokyo")
    first = ticks.next(0)
    calls = []
    cron = ticks._ticks._members[0]  # type: ignore[attr-defined]
    monkeypatch.setattr(cron, "next", lambda after_s: calls.append(after_s))
    assert first is not None
    assert [ticks.next(after_ms) for after_ms in (0, 5, first - 1)] == [first] * 3
    assert calls == []


def test_invalid_expression_is_rejected_on_every_call() -> None:
    for _ in range(2):
        with pytest.raises(InvalidSchedule):
            schedule("61 * * * *")


def test_public_api_is_exported() -> None:
    assert set(schedule_module.__all__) >= {
        "InvalidSchedule", "Schedule", "ScheduleSpec", "compile_schedule", "parse_run_at", "pin_tzdata",
        "stable_jitter_ms",
    }  # fmt: skip
