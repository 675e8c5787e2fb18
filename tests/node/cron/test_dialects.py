"""Advice for the expressions of other schedulers keeps their meaning.

The generator chooses what a schedule means, and then writes it in a dialect by that scheduler's documentation. It
shares no code with the parser.
"""

import random
import re
from calendar import monthrange
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from itertools import islice

import pytest

from node.cron.schedule import InvalidSchedule, ScheduleSpec, compile_schedule
from node.cron.validate import validate_expression
from tests.support.marks import slow_cases

NAMES = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"]
START = datetime(2027, 1, 1, tzinfo=UTC)
DATES = [START.date() + timedelta(days) for days in range(3 * 365)]
TICKS = 40
DayRule = Callable[[date], bool]


def rejection(text: str) -> InvalidSchedule:
    with pytest.raises(InvalidSchedule) as error:
        validate_expression(text)
    return error.value


def advice(error: InvalidSchedule, dialect: str) -> str | None:
    """Return the expression that the error gives to a user of the dialect."""
    found = re.search(rf'in (?:[\w ]+ or )?{dialect}(?: or [\w ]+?)? it means "([^"]+)"', error.reason)
    return error.suggestion or (found and found[1])


def numbers(rng: random.Random, first: int, last: int, *, wraps: bool) -> tuple[str, set[int]]:
    every = list(range(first, last + 1))
    (low, high), step = sorted(rng.sample(every, 2)), rng.randint(2, last - first)
    forms = [
        ("*", every),
        (f"{low}", [low]),
        (f"{low},{high}", [low, high]),
        (f"{low}-{high}", range(low, high + 1)),
        (f"*/{step}", every[::step]),
        (f"{low}/{step}", range(low, last + 1, step)),
        (f"{low}-{high}/{step}", range(low, high + 1, step)),
        *[(f"{high}-{low}", [*range(high, last + 1), *range(first, low + 1)])] * wraps,
    ]
    text, values = rng.choice(forms)
    return text, set(values)


def length(day: date) -> int:
    return monthrange(day.year, day.month)[1]


def nearest_weekday(day: date, wanted: int) -> int:
    weekdays = [number for number in range(1, length(day) + 1) if day.replace(day=number).weekday() < 5]
    return min(weekdays, key=lambda number: abs(number - wanted))


def days_of_month(rng: random.Random, wraps: bool) -> tuple[str, DayRule]:
    text, values = numbers(rng, 1, 31, wraps=wraps)
    number = rng.randint(1, 27)
    forms: list[tuple[str, DayRule]] = [
        *[(text, lambda day: day.day in values)] * 3,
        ("L", lambda day: day.day == length(day)),
        (f"L-{number}", lambda day: day.day == length(day) - number),
        (f"{number}W", lambda day: abs(day.day - number) < 3 and day.day == nearest_weekday(day, number)),
        ("LW", lambda day: day.day > 25 and day.day == nearest_weekday(day, length(day))),
    ]
    return rng.choice(forms)


def days_of_week(rng: random.Random, sunday: int) -> tuple[str, DayRule]:
    """With `sunday` 1, the week runs from 1 to 7. With 0, it runs from Monday as 1 to Sunday as 7."""

    def number(day: date) -> int:
        return day.isoweekday() % 7 + 1 if sunday else day.isoweekday()

    text, values = numbers(rng, 1, 7, wraps=bool(sunday))
    one, nth = rng.randint(1, 7), rng.randint(1, 5)
    named = text if "/" in text else re.sub(r"\d", lambda digit: NAMES[(int(digit[0]) - sunday) % 7], text)
    forms: list[tuple[str, DayRule]] = [
        *[(spelling, lambda day: number(day) in values) for spelling in (text, text, named)],
        (f"{one}#{nth}", lambda day: number(day) == one and (day.day + 6) // 7 == nth),
        (f"{one}L", lambda day: number(day) == one and day.day + 7 > length(day)),
        ("L", lambda day: number(day) == 7),
    ]
    return rng.choice(forms)


def sample(rng: random.Random, dialect: str) -> tuple[str, list[int]]:
    """Return an expression of the dialect, and its first ticks in Unix milliseconds."""
    is_spring = dialect == "Spring"
    second, seconds = ("0", {0}) if dialect == "AWS EventBridge" or rng.random() < 0.9 else ("30", {30})
    (minute, minutes), (hour, hours), (month, months) = (
        numbers(rng, *ends, wraps=not is_spring) for ends in ((0, 59), (0, 23), (1, 12))
    )
    if rng.random() < 0.7:  # With one tick a day, the comparison covers many dates.
        minute, minutes, hour, hours = "5", {5}, "9", {9}
    unset = rng.choice("*?") if is_spring else "?"
    if rng.random() < 0.4:
        (day, rule), weekday = days_of_month(rng, not is_spring), unset
    else:
        day, (weekday, rule) = unset, days_of_week(rng, 0 if is_spring else 1)
    year = "" if is_spring else rng.choice(["*", "*", "*", "2028", *["", ""] * (dialect == "Quartz")])
    text = f"{second * (dialect != 'AWS EventBridge')} {minute} {hour} {day} {month} {weekday} {year}".strip()
    ticks = (
        int(datetime(on.year, on.month, on.day, h, m, s, tzinfo=UTC).timestamp()) * 1000
        for on in DATES
        if on.month in months and year in ("", "*", str(on.year)) and rule(on)
        for h in sorted(hours)
        for m in sorted(minutes)
        for s in seconds
    )
    return text, list(islice(ticks, TICKS))


@pytest.mark.parametrize("dialect", ["Quartz", *slow_cases("Spring", "AWS EventBridge")])
def test_advice_has_the_ticks_of_the_dialect(dialect: str) -> None:
    rng, advised = random.Random(1), 0
    for _ in range(150):
        text, expected = sample(rng, dialect)
        if (expression := advice(rejection(text), dialect)) is not None:
            schedule = compile_schedule(ScheduleSpec(expressions=(expression,), tz="UTC"), "job")
            start_ms = int(START.timestamp()) * 1000
            ticks = schedule.between(start_ms - 1, start_ms + len(DATES) * 86_400_000 - 1, TICKS)
            assert list(ticks) == expected, (text, expression)
            advised += 1
    assert advised > 80


@pytest.mark.parametrize(
    ("text", "suggestion", "phrase"),
    [
        ("0 0 10 ? * 2-6", None, 'in Quartz it means "0 10 ? * mon-fri"; in Spring it means "0 10 ? * tue-sat"'),
        ("0 0 10 ? * MON-FRI", "0 10 ? * mon-fri", "Quartz or Spring"),
        ("0 0 10 ? * 2-6 *", "0 10 ? * mon-fri", "Quartz"),
        ("0 10 ? * 2-6 *", "0 10 ? * mon-fri", "EventBridge"),
        ("cron(0/15 * * * ? *)", "0/15 * * * ?", "EventBridge"),
        ("0 0 10 ? * */2", None, 'in Quartz it means "0 10 ? * sun,tue,thu,sat"'),
        ("0 0 10 13 * FRI", None, "one day field must match or both"),
        ("30 0 10 * * ?", None, "other seconds"),
        ("0/20 * * * * ?", "@every 20s", "Quartz"),
        ("*/7 * * * * *", None, "other seconds"),
        ("0 0 10 * * ? 2030", None, "years"),
        ("0 0 10 L-3W * ?", None, "no exact equivalent"),
        ("0 0 10 31W * ?", None, "no exact equivalent"),
        ("0 */5 * * * *", None, "depends on where it comes from"),
    ],
)
def test_error_names_the_dialects(text: str, suggestion: str | None, phrase: str) -> None:
    error = rejection(text)
    assert (error.suggestion, phrase in error.reason) == (suggestion, True), error.message
