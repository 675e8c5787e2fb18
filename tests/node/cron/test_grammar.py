"""Expression grammar: field values, errors and suggestions."""

import random
import re
import shutil
import subprocess
from datetime import date, timedelta
from itertools import product

import pytest

from node.base.clock import unix_ms
from node.cron.hashing import hash_resolver
from node.cron.pattern import Pattern, canonical, pattern_of
from node.cron.schedule import InvalidSchedule, ScheduleSpec, compile_schedule, instant_text, parse_run_at
from node.cron.syntax.parser import EXPRESSION_CHARACTERS_MAX, Cron, Every
from node.cron.validate import validate_expression
from tests.support.node.schedule_oracle import random_sample


def pattern(text: str) -> Pattern:
    cron = validate_expression(text)
    assert isinstance(cron, Cron)
    return pattern_of(canonical(cron, hash_resolver("job")))


def rejection(text: str, tz: str = "UTC") -> InvalidSchedule:
    with pytest.raises(InvalidSchedule) as error:
        compile_schedule(ScheduleSpec(expressions=(text,), tz=tz), "job")
    return error.value


def days(text: str, month: str, tz: str = "UTC") -> list[int]:
    """Return the days of the month on which the schedule ticks."""
    start_ms = parse_run_at(f"{month}-01T00:00:00Z", tz)
    schedule = compile_schedule(ScheduleSpec(expressions=(text,), tz=tz), "job")
    texts = [instant_text(t) for t in schedule.between(start_ms - 1, start_ms + 31 * 86_400_000, 10_000)]
    return sorted({int(t[8:10]) for t in texts if t.startswith(month)})


@pytest.mark.parametrize(
    ("field", "minutes"),
    [
        ("*", range(60)),
        ("5", [5]),
        ("05", [5]),
        ("5-8", range(5, 9)),
        ("7-7", [7]),
        ("1,5-7,6", [1, 5, 6, 7]),
        ("*/20", [0, 20, 40]),
        ("*/59", [0, 59]),
        ("10-30/10", [10, 20, 30]),
        ("10-12/2", [10, 12]),
        ("59/15", [59]),
        ("10-10/3", [10]),
        ("50/3", [50, 53, 56, 59]),
        ("5,*", range(60)),
        ("*/40,3", [0, 3, 40]),
    ],
)
def test_minute_field_expands_to_its_values(field: str, minutes: list[int]) -> None:
    assert list(pattern(f"{field} * * * *").minute_values) == list(minutes)


@pytest.mark.parametrize(
    ("field", "weekdays"),
    [
        ("fri-sun", [0, 5, 6]),
        ("Fri-SUN", [0, 5, 6]),
        ("5-7", [0, 5, 6]),
        ("sun-tue", [0, 1, 2]),
        ("sun-sat", range(7)),
        ("sun-7", range(7)),
        ("sun-sun", [0]),
        ("7-sun", [0]),
        ("7", [0]),
        ("mon-sun", range(7)),
        ("1-7/3", [0, 1, 4]),
        ("fri-sun/2", [0, 5]),
        ("1/3", [0, 1, 4]),
        ("*/7", [0]),
        ("*/4", [0, 4]),
        ("0-7/7", [0]),
    ],
)
def test_day_of_week_field_expands_to_its_values(field: str, weekdays: list[int]) -> None:
    assert list(pattern(f"0 0 * * {field}").weekday_values) == list(weekdays)


def test_month_names_are_case_insensitive() -> None:
    assert pattern("0 0 1 jan,FEB-Apr,12 *").month_values == (1, 2, 3, 4, 12)


def test_extra_spaces_and_tabs_are_ignored() -> None:
    assert pattern(" \t5  4\t* * 1\t ").canonical == pattern("5 4 * * 1").canonical


@pytest.mark.slow
def test_random_fields_expand_to_the_generated_values() -> None:
    rng = random.Random(1)
    for _ in range(3000):
        sample = random_sample(rng, relative=False)
        try:
            found = pattern(sample.text)
        except InvalidSchedule as error:
            assert "never occurs" in error.reason
            continue
        assert set(found.minute_values) == sample.minutes, sample.text
        assert set(found.hour_values) == sample.hours, sample.text
        assert set(found.day_values) == sample.days, sample.text
        assert set(found.month_values) == sample.months, sample.text
        assert set(found.weekday_values) == sample.weekdays, sample.text
        assert found.wildcard == sample.wildcard, sample.text


@pytest.mark.parametrize(
    ("text", "month", "expected"),
    [
        ("0 0 13 * 5", "2026-02", [6, 13, 20, 27]),
        ("0 0 1,2 * 0", "2026-02", [1, 2, 8, 15, 22]),
        ("0 0 */2 * 0", "2026-02", [1, 15]),
        ("0 0 */13 * *", "2026-02", [1, 14, 27]),
        ("0 0 13 * */5", "2026-02", [13]),
        ("0 0 ? * 5", "2026-02", [6, 13, 20, 27]),
        ("0 0 13 * ?", "2026-02", [13]),
        ("0 0 *,13 * 5", "2026-02", [6, 13, 20, 27]),
        ("0 0 13,* * 5", "2026-02", list(range(1, 29))),
        ("0 0 L * *", "2024-02", [29]),
        ("0 0 l * *", "2026-02", [28]),
        ("0 0 L-0 * *", "2026-02", [28]),
        ("0 0 L-2 * *", "2026-02", [26]),
        ("0 0 L-30 * *", "2026-03", [1]),
        ("0 0 L-30 * *", "2026-04", []),
        ("0 0 LW * *", "2026-02", [27]),
        ("0 0 LW * *", "2026-05", [29]),
        ("0 0 lw * *", "2026-07", [31]),
        ("0 0 1W * *", "2026-02", [2]),
        ("0 0 1W * *", "2026-08", [3]),
        ("0 0 28W * *", "2026-02", [27]),
        ("0 0 31W * *", "2026-05", [29]),
        ("0 0 31W * *", "2026-04", []),
        ("0 0 15W * *", "2026-02", [16]),
        ("0 0 14W * *", "2026-02", [13]),
        ("0 0 16W * *", "2026-02", [16]),
        ("0 0 1,15W,L * *", "2026-02", [1, 16, 28]),
        ("0 0 * * 1#1", "2026-02", [2]),
        ("0 0 * * mon#2", "2026-02", [9]),
        ("0 0 * * 1#5", "2026-03", [30]),
        ("0 0 * * 1#5", "2026-02", []),
        ("0 0 * * 7#1", "2026-02", [1]),
        ("0 0 * * 5L", "2026-02", [27]),
        ("0 0 * * friL", "2026-02", [27]),
        ("0 0 * * 1#1,5L,3", "2026-02", [2, 4, 11, 18, 25, 27]),
        ("0 0 1 * 1#1", "2026-02", [1, 2]),
        ("0 0 */7 * 1#3", "2026-02", []),
        ("0 0 */7 * 1#3", "2026-06", [15]),
        ("0 0 L * 5", "2026-02", [6, 13, 20, 27, 28]),
        ("0 0 L * */6", "2026-02", [28]),
        ("0 0 L * */6", "2026-03", []),
    ],
)
def test_day_fields_select_the_expected_days(text: str, month: str, expected: list[int]) -> None:
    assert days(text, month) == expected


@pytest.mark.parametrize(
    ("nickname", "meaning"),
    [
        ("@yearly", "0 0 1 1 *"),
        ("@annually", "0 0 1 1 *"),
        ("@monthly", "0 0 1 * *"),
        ("@weekly", "0 0 * * 0"),
        ("@daily", "0 0 * * *"),
        ("@midnight", "0 0 * * *"),
        ("@hourly", "0 * * * *"),
    ],
)
def test_nicknames_are_case_insensitive(nickname: str, meaning: str) -> None:
    assert pattern(nickname).canonical == pattern(meaning).canonical
    assert pattern(f" {nickname.upper()} ").canonical == pattern(meaning).canonical
    assert pattern(nickname).wildcard == (nickname == "@hourly")


@pytest.mark.parametrize(
    ("text", "period_s"),
    [
        ("@every 90s", 90),
        ("@EVERY 1H30M", 5400),
        ("@every\t2d", 172_800),
        ("@every 1m1m", 120),
        ("@every 060s", 60),
        ("@every 2w", 1_209_600),
        ("@every 1.5h", 5400),
        ("@every 1d24h", 172_800),
    ],
)
def test_every_parses_its_interval(text: str, period_s: int) -> None:
    assert validate_expression(text) == Every(period_s, is_in_days=text.endswith(("d", "w")))


@pytest.mark.parametrize(
    ("text", "is_wildcard"),
    [
        ("*/7 1 * * *", True),
        ("0 */2 * * *", True),
        ("*,5 1 * * *", True),
        ("0 *,5 * * *", True),
        ("5,* 1 * * *", False),
        ("0-59 0-23 * * *", False),
        ("0 0 * * *", False),
        ("H * * * *", True),
        ("H/5 3 * * *", False),
    ],
)
def test_leading_star_in_minute_or_hour_makes_a_wildcard_expression(text: str, is_wildcard: bool) -> None:
    assert pattern(text).wildcard == is_wildcard


INVALID_EXPRESSIONS = [
    # expression, cron field, keyword in the reason, suggestion
    ("0 22-2 * * *", "hour", "reversed", "0 22-23,0-2 * * *"),
    ("0 0 * * fri-mon", "day-of-week", "reversed", "0 0 * * 5-6,0-1"),
    ("0 0 * * 7-1", "day-of-week", "reversed", "0 0 * * 0-1"),
    ("0 0 * * 5-0", "day-of-week", "reversed", "0 0 * * 5-7"),
    ("0 0 * nov-feb *", "month", "reversed", "0 0 * 11-12,1-2 *"),
    ("0 20-2/3 * * *", "hour", "reversed", "0 2,20,23 * * *"),
    ("H(30-10) * * * *", "minute", "reversed", None),
    ("*/60 * * * *", "minute", "step", "0 * * * *"),
    ("*/90 * * * *", "minute", "step", "0 * * * *"),
    ("0 */24 * * *", "hour", "step", "0 0 * * *"),
    ("0 0 */31 * *", "day-of-month", "step", "0 0 1 * *"),
    ("0 0 1 */12 *", "month", "step", "0 0 1 1 *"),
    ("0 0 * * */8", "day-of-week", "step", "0 0 * * 0"),
    ("10-20/11 * * * *", "minute", "step", "10 * * * *"),
    ("59/60 * * * *", "minute", "step", "59 * * * *"),
    ("1 1 */32,1-7 * 2", "day-of-month", "step", "1 1 * * 2#1"),
    ("0 0 */31,20 * 1", "day-of-month", "step", "0 0 */19,1,20 * 1"),
    ("0 0 5 * */8,3", "day-of-week", "step", "0 0 5 * */7,3"),
    ("0 0 */31 * 1", "day-of-month", "step", None),
    ("*/0 * * * *", "minute", "at least 1", None),
    ("H/60 * * * *", "minute", "step", "H * * * *"),
    ("0 0 * * H/7", "day-of-week", "step", "0 0 * * H"),
    ("*/10 * * * * *", None, "seconds", "@every 10s"),
    ("* * * * * *", None, "seconds", "@every 1s"),
    ("0 */5 * * * *", None, "seconds", None),
    ("0 0 12 * * ?", None, "seconds", "0 12 * * ?"),
    ("0 0 12 * * ? *", None, "seconds", "0 12 * * ?"),
    ("0 2 * * * /usr/bin/report --all", None, "fields", "0 2 * * *"),
    ("30 2 * *", None, "got 4", None),
    ("* * * *", None, "got 4", "* * * * *"),
    ("whenever", None, "got 1", None),
    ("", None, "got 0", None),
    ("daily", None, "got 1", "@daily"),
    ("R * * * *", "minute", "random value", "H * * * *"),
    ("R/5 * * * *", "minute", "random value", "H/5 * * * *"),
    ("R(1-9) * * * *", "minute", "random value", "H(1-9) * * * *"),
    ("0~30 * * * *", "minute", "random value", "H(0-30) * * * *"),
    ("@reboot", None, "@reboot", None),
    ("@fortnightly", None, "nickname", "@every 14d"),
    ("@dayly", None, "nickname", "@daily"),
    ("@every", None, "interval", None),
    ("@every 0s", None, "interval", None),
    ("@every 1.5 hours", None, "interval", "@every 1h30m"),
    ("@every 5 minutes", None, "interval", "@every 5m"),
    ("@every 1h 30m", None, "interval", "@every 1h30m"),
    ("@every 99999d", None, "3660 days", None),
    ("0 0 31 2 *", "day-of-month", "never occurs", None),
    ("0 0 30,31 feb *", "day-of-month", "never occurs", None),
    ("0 0 15W * */6", "day-of-month", "never occurs", None),
    ("0 0 */15 * 1#2", "day-of-month", "never occurs", None),
    ("0 0 L-30 2 *", "day-of-month", "never occurs", None),
    ("0 0 H(29-31) 2 *", "day-of-month", "never occurs", None),
    ("0 0 31 H *", "day-of-month", "never occurs", None),
    ("0 0\n* * *", None, "single line", "0 0 * * *"),
    ("0 0 * * *\n", None, "single line", "0 0 * * *"),
    ("30 4\r\n1 * *", None, "single line", "30 4 1 * *"),
    ("\uff15 * * * *", None, "ASCII", "5 * * * *"),
    ("\u0663 * * * *", None, "ASCII", "3 * * * *"),
    ("0\u00a00 * * *", None, "ASCII", "0 0 * * *"),
    ("0 0 * * *\x00", None, "ASCII", "0 0 * * *"),
    ("TZ=Asia/Tokyo 0 5 * * *", None, "tz", "0 5 * * *"),
    ("60 * * * *", "minute", "0-59", None),
    ("0 24 * * *", "hour", "0-23", None),
    ("0 0 0 * *", "day-of-month", "1-31", None),
    ("0 0 1 13 *", "month", "1-12", None),
    ("0 0 * * 8", "day-of-week", "0-7", None),
    ("0-60 * * * *", "minute", "0-59", None),
    ("0 0 * * MONDAY-FRIDAY", "day-of-week", "MONDAY", "0 0 * * mon-fri"),
    ("0 0 * MON *", "month", "MON", None),
    ("jan * * * *", "minute", "not a number", None),
    ("? * * * *", "minute", "day field", "* * * * *"),
    ("0 0 L,? * *", "day-of-month", "day field", None),
    ("0 0 W15 * *", "day-of-month", "W15", "0 0 15W * *"),
    ("0 0 L-3W * *", "day-of-month", "L-3W", None),
    ("0 0 L-31 * *", "day-of-month", "at most 30", None),
    ("0 0 1-L * *", "day-of-month", "L", "0 0 1-31 * *"),
    ("0 0 * * L5", "day-of-week", "L5", "0 0 * * 5L"),
    ("0 0 * * L", "day-of-week", "5L", None),
    ("0 0 * * 1#6", "day-of-week", "1-5", None),
    ("0 0 * * 1#0", "day-of-week", "1-5", None),
    ("0 0 * * 1-3#2", "day-of-week", "1-3#2", "0 0 * * 1#2,2#2,3#2"),
    ("0 0 15 * 5,,6", "day-of-week", "empty", "0 0 15 * 5,6"),
    ("5.0 * * * *", "minute", "5.0", "5 * * * *"),
    ("-5 * * * *", "minute", "-5", None),
    ("1-2-3 * * * *", "minute", "1-2-3", None),
    ("** * * * *", "minute", "**", "* * * * *"),
    ("*-5 * * * *", "minute", "*-5", None),
    ("5*/2 * * * *", "minute", "5*", None),
    # A suggestion must keep the intended time: digits are not merged, and steps and fields are preserved.
    ("0 9\u201317 * * *", None, "ASCII", "0 9-17 * * *"),
    ("0 9\u221217 * * *", None, "ASCII", "0 9-17 * * *"),
    ("0 1\u00b2 * * *", None, "ASCII", "0 1 * * *"),
    ("0 1\u00ad2 * * *", None, "ASCII", "0 12 * * *"),
    ("1;2 * * * *", "minute", "1;2", "1,2 * * * *"),
    ("0,30 8:00 * * *", "hour", "8:00", "0,30 8 * * *"),
    ("09:30 * * * 1-5", "minute", "09:30", "30 9 * * 1-5"),
    ("0 9pm * * *", "hour", "9pm", "0 21 * * *"),
    ("0 12am * * *", "hour", "12am", "0 0 * * *"),
    ("17:05", None, "got 1", "5 17 * * *"),
    ("0 0 1st,15th * *", "day-of-month", "1st", "0 0 1,15 * *"),
    ("0 0 L3 * *", "day-of-month", "L3", "0 0 L-3 * *"),
    ("~/10 * * * *", "minute", "random value", "H/10 * * * *"),
    ("0~29/10 * * * *", "minute", "random value", "H(0-29)/10 * * * *"),
    ("30~10 * * * *", "minute", "random value", None),
    ("0 0 * * fri#6", "day-of-week", "1-5", None),
    ("0 */36 * * *", "hour", "step", "0 0 * * *"),
    ("0 0 */45 * *", "day-of-month", "step", "0 0 1 * *"),
    ("0 */36 * * 1", "hour", "step", "0 0 * * 1"),
    ("0 15 10 ? * 6L", None, "seconds", None),
    ("0 15 10 ? * FRI#3", None, "seconds", "15 10 ? * FRI#3"),
    ("30 9 1 1 * 2027", None, "got 6", None),
    ("0 30 9 1 1 ? 2027", None, "got 7", None),
    ("0 2 * * * # nightly", None, "fields", "0 2 * * *"),
    ("every 5 minutes", None, "got 3", "@every 5m"),
    ("@every day", None, "interval", "@every 1d"),
    ("@every month", None, "interval", "@monthly"),
    ("@every 1mo", None, "interval", None),
    ("@every 1y", None, "interval", None),
    ("@every Monday", None, "interval", "0 0 * * mon"),
    ("@every monthly", None, "interval", None),
    ("@biweekly", None, "nickname", None),
    ("@semiannually", None, "nickname", None),
    ("@4weekly", None, "nickname", None),
    ("@weekly monday", None, "nickname", None),
    ("@daily /usr/bin/report", None, "nickname", "@daily"),
    ("0 8:30 * * *", "hour", "8:30", None),
    ("17:05:30", None, "got 1", None),
    ("0 13am * * *", "hour", "13am", None),
    ("0 0 * * !0", "day-of-week", "!0", None),
    ("0 0 * * 2nd", "day-of-week", "2nd", None),
    ("0 0 * * monthly", "day-of-week", "monthly", None),
    ("5-L * * * *", "minute", "L", None),
    ("0 0 10 * * MONDAY", None, "got 6", None),
]


@pytest.mark.parametrize(
    ("text", "part", "reason", "suggestion"), INVALID_EXPRESSIONS, ids=lambda value: repr(value)[:30]
)
def test_error_has_the_field_reason_and_suggestion(
    text: str, part: str | None, reason: str, suggestion: str | None
) -> None:
    error = rejection(text)
    assert (error.field, error.index) == ("schedule", None)
    assert reason in error.reason
    assert part is None or error.reason.startswith(f"{part}: ")
    assert error.suggestion == suggestion
    if suggestion is not None:
        assert compile_schedule(ScheduleSpec(expressions=(suggestion,), tz="UTC"), "job").next(0) is not None


def test_suggestion_that_is_no_longer_a_wildcard_names_the_settings_that_keep_its_ticks() -> None:
    assert rejection("*/60 2 * * *").message.endswith('"0 2 * * *" with dst_gap skip and dst_fold both')
    assert rejection("TZ=Asia/Tokyo 0 5 * * *").message.endswith('"0 5 * * *" with tz "Asia/Tokyo"')
    assert rejection("*/60 * * * *").message.endswith('"0 * * * *"')


def test_suggestion_for_an_oversized_step_matches_the_same_dates() -> None:
    def values(field: str, first: int, last: int) -> set[int]:
        found: set[int] = set()
        for item in field.split(","):
            span, _, step = item.partition("/")
            low, _, high = span.replace("*", f"{first}-{last}").partition("-")
            found.update(range(int(low), int(high or low) + 1, int(step or 1)))
        return found

    dates = [date(2026, 1, 1) + timedelta(days) for days in range(4 * 365)]
    day_fields = ["*/32", "*/32,1-7", "*/40,2-14", "*/31,17", "*/31,29-31", "*/31,9", "8-14/9", "3,*/50", "*/2", "8-14"]
    suggested = 0
    for day, weekday in product(day_fields, ["*", "2", "1-5", "0,3", "0-6", "*/8", "*/9,4", "1-3/5", "*/2"]):
        try:
            validate_expression(f"0 0 {day} * {weekday}")
            continue
        except InvalidSchedule as error:
            suggestion = error.suggestion
        if suggestion is not None:
            combine = all if day.startswith("*") or weekday.startswith("*") else any
            month_days, weekdays = values(day, 1, 31), {value % 7 for value in values(weekday, 0, 7)}
            expected = [on for on in dates if combine([on.day in month_days, on.isoweekday() % 7 in weekdays])]
            matching = pattern(suggestion).dates
            assert [on for on in dates if matching.has((on - date(1970, 1, 1)).days)] == expected, (day, weekday)
            suggested += 1
    assert suggested > 60


@pytest.mark.parametrize("text", ["*/7", "fri-sun", "0-7/7", "sun/2", "1#1,2L,*", "H(mon-fri)"])
def test_valid_edge_cases_are_accepted(text: str) -> None:
    validate_expression(f"0 0 * * {text}")


def test_expression_length_limit_is_inclusive() -> None:
    text = "0,1" + ",1" * 250
    longest = f"{text} * * * *".ljust(EXPRESSION_CHARACTERS_MAX)
    assert pattern(longest).minute_values == (0, 1)
    assert "512" in rejection(longest + " ").reason


@pytest.mark.parametrize(
    "tz", ["", "Mars/Olympus", "europe/berlin", "../../etc/passwd", "UTC\x00", "local", "A" * 9999]
)
def test_missing_or_unknown_zone_is_rejected(tz: str) -> None:
    error = rejection("0 0 * * *", tz)
    assert error.field == "tz"
    if error.suggestion is not None:
        compile_schedule(ScheduleSpec(expressions=("0 0 * * *",), tz=error.suggestion), "job")


@pytest.mark.parametrize(
    ("tz", "suggestion"),
    [
        ("", "UTC"),
        ("europe/berlin", "Europe/Berlin"),
        ("Berlin", "Europe/Berlin"),
        ("new york", "America/New_York"),
        ("Europe/Berln", "Europe/Berlin"),
        ("Europe/Berlinn", "Europe/Berlin"),
        ("Europe/Barlin", "Europe/Berlin"),
        ("PST", "America/Los_Angeles"),
        ("utc", "UTC"),
        ("Nowhere", None),
        ("Europe-Berlin", "Europe/Berlin"),
        # Etc/GMT-2 is UTC+2: the sign is inverted.
        ("UTC+2", "Etc/GMT-2"),
        ("GMT+2", "Etc/GMT-2"),
        ("GMT-03:00", "Etc/GMT+3"),
        ("+05:30", "Asia/Kolkata"),
        ("utc+5:45", "Asia/Kathmandu"),
        ("\u22125", "Etc/GMT+5"),
        ("UTC+00:00", "UTC"),
        ("UTC+15", None),
        ("etc/gmt+2", "Etc/GMT+2"),
        ("Etc/GMT+15", None),
        ("AEDT", "Australia/Sydney"),
        ("China", "Asia/Shanghai"),
    ],
)
def test_closest_zone_is_suggested(tz: str, suggestion: str | None) -> None:
    assert rejection("0 0 * * *", tz).suggestion == suggestion


def test_error_has_the_index_of_the_invalid_expression() -> None:
    with pytest.raises(InvalidSchedule) as error:
        compile_schedule(ScheduleSpec(expressions=("0 0 * * *", "0 25 * * *"), tz="UTC"), "job")
    assert error.value.index == 1
    assert str(error.value).startswith('schedule[1]: hour: "25" ')


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")
def test_suggestion_for_a_systemd_shorthand_has_the_ticks_of_systemd() -> None:
    words = "minutely hourly daily weekly Weekly monthly quarterly yearly annually anually"
    for word in (*words.split(), "semiannually", "semi-annually", "biannually", "bi-annually"):
        command = ["env", "TZ=UTC", "systemd-analyze", "calendar", "--iterations=9", "--base-time=@1800000000", word]
        times = re.findall(r"(\S+) (\S+) UTC", subprocess.check_output(command, text=True))
        ticks = [1_800_000_000_000, *(unix_ms(f"{day}T{time}.000Z") for day, time in times)]
        schedule = compile_schedule(ScheduleSpec(expressions=(str(rejection(word).suggestion),), tz="UTC"), "job")
        assert [schedule.next(tick) for tick in ticks[:9]] == ticks[1:], word
