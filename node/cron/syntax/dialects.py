"""Readings of the expressions with six or seven fields that other schedulers use.

Removing fields is not enough: Quartz and EventBridge count Sunday as 1, and EventBridge has no seconds. An expression
is read in every dialect that accepts it, and each reading is translated exactly or not at all.
"""

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from node.cron.syntax.errors import ParseError
from node.cron.syntax.fields import DAY, HOUR, MINUTE, MONTH, WEEKDAY, WEEKDAYS, FieldKind
from node.cron.syntax.steps import values_of

_ITEM = re.compile(r"(?:(\*?)|(\d\d?|[a-z]{3})(?:-(\d\d?|[a-z]{3}))?)(?:/([1-9]\d?))?")
_RELATIVE_DAY = re.compile(r"l(?:-\d\d?)?w?|\d\d?w")
_RELATIVE_WEEKDAY = re.compile(r"(\d|[a-z]{3})(l|#[1-5])")
_YEARS = re.compile(r"(?:\*|\d{4})[-\d,/]*")
_WRAPPED = re.compile(r"cron\((.*)\)")
_ANY = ("*", "?")


class Dialect(NamedTuple):
    """The rules of another scheduler. `sunday` is its first day of the week's number."""

    name: str
    has_seconds: bool
    has_year: bool
    sunday: int


QUARTZ = Dialect("Quartz", has_seconds=True, has_year=False, sunday=1)
SPRING = Dialect("Spring", has_seconds=True, has_year=False, sunday=0)
EVENTBRIDGE = Dialect("AWS EventBridge", has_seconds=False, has_year=True, sunday=1)
WITH_YEAR = Dialect("cron with a year field", has_seconds=False, has_year=True, sunday=0)
WITH_BOTH = Dialect("cron with seconds and a year", has_seconds=True, has_year=True, sunday=0)


class Reading(NamedTuple):
    """An expression's meaning in one dialect: an equivalent `expression`, or the `obstacle` to having one."""

    dialect: str
    expression: str | None = None
    obstacle: str = ""


class _NoEquivalent(Exception):
    """The dialect accepts the expression, but no translation is certain to have the same ticks."""


def readings_of(text: str, is_valid: Callable[[str], bool]) -> list[Reading]:
    """Return the readings of an expression in the dialects that accept it. `is_valid` checks a translation."""
    wrapped = _WRAPPED.fullmatch(text.strip())
    fields = (wrapped[1] if wrapped else text).split()
    readings = []
    for dialect in [EVENTBRIDGE] if wrapped and len(fields) == 6 else _candidates(fields):
        try:
            expression = _translate(fields, dialect)
            if not is_valid(expression):
                raise _NoEquivalent("Horae rejects its days")
            readings.append(Reading(dialect.name, expression))
        except _NoEquivalent as obstacle:
            readings.append(Reading(dialect.name, obstacle=str(obstacle)))
        except ValueError:
            continue
    return readings


def agreed_expression(readings: Sequence[Reading]) -> str | None:
    """Return the translation that all readings share, or None."""
    expressions = {reading.expression for reading in readings}
    return expressions.pop() if len(expressions) == 1 else None


def explain_readings(readings: Sequence[Reading]) -> str:
    """Describe the readings for an error message. An agreed expression is left to the error's suggestion."""
    if agreed_expression(readings) is not None:
        return f"this is the syntax of {' or '.join(reading.dialect for reading in readings)}"
    dialects: dict[str, list[str]] = {}
    for dialect, expression, obstacle in readings:
        meaning = f'it means "{expression}"' if expression else f"it has no exact equivalent, because {obstacle}"
        dialects.setdefault(meaning, []).append(dialect)
    meanings = "; ".join(f"in {' or '.join(names)} {meaning}" for meaning, names in dialects.items())
    return f"its meaning depends on where it comes from: {meanings}" if len(dialects) > 1 else meanings


def _candidates(fields: Sequence[str]) -> list[Dialect]:
    """Return the dialects with this layout. Quartz requires a `?`, but libraries that copy its numbering do not."""
    if len(fields) == 7:
        return [QUARTZ._replace(has_year=True), *([] if "?" in fields else [WITH_BOTH])]
    if len(fields) != 6:
        return []
    if "?" in (fields[2], fields[4]):
        return [EVENTBRIDGE]
    is_interval = fields[0].startswith("*") and set(fields[1:]) == {"*"}
    return [QUARTZ, SPRING, *([] if "?" in fields or is_interval else [WITH_YEAR])]


def _translate(fields: Sequence[str], dialect: Dialect) -> str:
    """Return Horae's form of an expression. Raises ValueError if the dialect rejects it, or _NoEquivalent."""
    minute, hour, day, month, weekday = fields[dialect.has_seconds :][:5]
    year = fields[-1] if dialect.has_year else "*"
    seconds = _values(MINUTE, fields[0], dialect) if dialect.has_seconds else [0]
    has_both_days = day not in _ANY and weekday not in _ANY
    if not _YEARS.fullmatch(year) or (has_both_days and dialect.sunday):
        raise ValueError(year)
    is_relative = _RELATIVE_DAY.fullmatch(day.lower())
    translated = [
        _plain(MINUTE, minute, dialect),
        _plain(HOUR, hour, dialect),
        day.upper() if is_relative or day in _ANY else _plain(DAY, day, dialect),
        _plain(MONTH, month, dialect),
        weekday if weekday in _ANY else _weekdays(weekday, dialect),
    ]
    if year != "*":
        raise _NoEquivalent("it is limited to certain years; use starts_at and ends_at, or run_at")
    if day.upper() in ("29W", "30W", "31W"):
        raise _NoEquivalent("schedulers disagree on W in a month that lacks the day")
    if has_both_days:
        raise _NoEquivalent("schedulers disagree on whether one day field must match or both")
    if seconds == [0]:
        return " ".join(translated)
    step = 60 // len(seconds)
    if seconds == list(range(0, 60, step)) and 60 % step == 0 and set(translated) <= set(_ANY):
        return f"@every {step}s"
    raise _NoEquivalent("it runs at other seconds than 0")


def _plain(kind: FieldKind, text: str, dialect: Dialect) -> str:
    """Return a field with the values that `text` has in the dialect, keeping its spelling where Horae agrees."""
    values = _values(kind, text, dialect)
    with suppress(ParseError):
        if values_of(kind, text) == set(values):
            return text
    return _ranges(values, [str(value) for value in range(kind.last + 1)])


def _weekdays(text: str, dialect: Dialect) -> str:
    """Return a day-of-week field with names, which mean the same everywhere."""
    if relative := _RELATIVE_WEEKDAY.fullmatch(text.lower()):
        if not relative[1].isdigit() and relative[1] in WEEKDAYS:
            return text
        [day] = _values(WEEKDAY, relative[1], dialect)
        return WEEKDAYS[day] + relative[2].upper()
    if text.lower() == "l":
        if dialect.sunday:
            return "sat"
        raise _NoEquivalent("schedulers disagree on the last day of the week")
    days = _values(WEEKDAY, text, dialect)
    if not dialect.sunday and re.search(r"(?:^|,)\w*\*?/", text):
        raise _NoEquivalent("schedulers disagree on where a step through the week starts and ends")
    return _ranges(days, WEEKDAYS)


def _values(kind: FieldKind, text: str, dialect: Dialect) -> list[int]:
    """Return a field's values in Horae's numbering, in order. Raises ValueError or _NoEquivalent."""
    shift = dialect.sunday if kind is WEEKDAY else 0
    first, last = kind.first + shift, kind.last
    values: set[int] = set()
    for item in text.lower().split(","):
        found = _ITEM.fullmatch(item)
        if found is None or not item:
            raise ValueError(item)
        low, high = (_number(kind, end, shift) for end in found.group(2, 3))
        step = int(found[4] or 1)
        start = first if low is None else low
        end = high if high is not None else last if low is None or found[4] else start
        if kind is WEEKDAY and not shift and found[3] == "sun" and start:
            end = 7
        if not (first <= start <= last and first <= end <= last):
            raise ValueError(item)
        if found[4] and not (found[2] or "0").isdigit():
            raise _NoEquivalent("schedulers disagree on a step after a name")
        if end < start and not dialect.sunday:
            raise _NoEquivalent("schedulers disagree on a range that is reversed")
        size = last - first + 1
        wrapped = range(start, (end + size if end < start else end) + 1, step)
        values.update((value - first) % size + first - shift for value in wrapped)
    return sorted({value % 7 for value in values} if kind is WEEKDAY else values)


def _number(kind: FieldKind, text: str | None, shift: int) -> int | None:
    if text is None:
        return None
    return kind.names[text] + shift if text in kind.names else int(text)


def _ranges(values: Sequence[int], names: Sequence[str]) -> str:
    """Format ascending values as a list, in which consecutive ones form a range."""
    starts = [value for value in values if value - 1 not in values]
    ends = [value for value in values if value + 1 not in values]
    spans = zip(starts, ends, strict=True)
    return ",".join(names[start] if start == end else f"{names[start]}-{names[end]}" for start, end in spans)
