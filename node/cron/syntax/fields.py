"""Definitions and parsing of the five cron fields. The caller has already checked length and character set."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal, NamedTuple

from node.cron.syntax.errors import ParseError, quoted

MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
WEEKDAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
_VALUE = r"\d+|[a-z]+"
_SPAN = re.compile(rf"(\*|{_VALUE})(?:-({_VALUE}))?(?:/(\d+))?", re.ASCII | re.IGNORECASE)
_HASHED = re.compile(rf"H(?:\(({_VALUE})-({_VALUE})\))?(?:/(\d+))?", re.ASCII | re.IGNORECASE)
_LAST = re.compile(r"L(?:-(\d+)|(W))?", re.ASCII | re.IGNORECASE)
_NEAREST = re.compile(r"(\d+)W", re.ASCII | re.IGNORECASE)
_NTH = re.compile(rf"({_VALUE})#(\d+)", re.ASCII | re.IGNORECASE)
_LAST_WEEKDAY = re.compile(r"(\d+|[a-z]{3})L", re.ASCII | re.IGNORECASE)
_RANDOM = re.compile(r"R(?:\(.*\))?(?:/.*)?", re.IGNORECASE)
_RANDOM_REASON = "is a random value, which would differ on each node; use H, which is derived from the job ID"


@dataclass(frozen=True, kw_only=True, slots=True)
class FieldKind:
    """The name and allowed values of a cron field."""

    name: str
    first: int
    last: int
    names: Mapping[str, int] = frozendict()
    hashed_last: int
    """Largest value that `H` without a range can pick. For day of month it is 28, which exists in every month."""


MINUTE = FieldKind(name="minute", first=0, last=59, hashed_last=59)
HOUR = FieldKind(name="hour", first=0, last=23, hashed_last=23)
DAY = FieldKind(name="day-of-month", first=1, last=31, hashed_last=28)
MONTH = FieldKind(name="month", first=1, last=12, hashed_last=12, names={n: i + 1 for i, n in enumerate(MONTHS)})
WEEKDAY = FieldKind(name="day-of-week", first=0, last=7, hashed_last=6, names={n: i for i, n in enumerate(WEEKDAYS)})
KINDS = (MINUTE, HOUR, DAY, MONTH, WEEKDAY)


class Span(NamedTuple):
    """The values from `first` to `last` inclusive, in increments of `step`."""

    first: int
    last: int
    step: int = 1


class Hashed(NamedTuple):
    """An `H` item: like a Span, but the job ID determines its first value, between `first` and `start_last`."""

    first: int
    start_last: int
    last: int
    step: int | None


class RelativeDay(NamedTuple):
    """A day that depends on the month: `L`, `LW`, `15W`, `1#2` or `5L`. dates.py resolves it."""

    kind: Literal["last", "last_weekday", "nearest", "nth", "last_of"]
    day: int = 0
    nth: int = 0


Item = Span | Hashed | RelativeDay


class Field(NamedTuple):
    """A parsed cron field."""

    star: bool
    """True if the field starts with `*` or is `?`. See `Cron.wildcard` and `Cron.both_days` for the effects."""
    items: tuple[Item, ...]


def parse_field(kind: FieldKind, text: str) -> Field:
    """Parse one cron field. Raises ParseError."""
    if text == "?" and kind in (DAY, WEEKDAY):
        return Field(True, (Span(kind.first, kind.last),))
    return Field(text.startswith("*"), tuple(parse_item(kind, item) for item in text.split(",")))


def parse_item(kind: FieldKind, text: str) -> Item:
    """Parse one item of a comma-separated field. Raises ParseError."""
    if kind is DAY and (relative := _parse_relative_day(text)) is not None:
        return relative
    if kind is WEEKDAY and (relative := _parse_relative_weekday(text)) is not None:
        return relative
    hashed = _HASHED.fullmatch(text)
    if hashed is not None:
        return _parse_hashed(kind, text, *hashed.groups())
    span = _SPAN.fullmatch(text)
    if span is None or (span[1] == "*" and span[2] is not None):
        raise ParseError(_invalid_item_reason(text), kind.name)
    return _parse_span(kind, text, *span.groups())


def _parse_value(kind: FieldKind, text: str) -> int:
    """Parse a number or a three-letter name."""
    if not text.isdigit():
        if text.lower() not in kind.names:
            raise ParseError(_invalid_name_reason(kind, text), kind.name)
        return kind.names[text.lower()]
    significant = text.lstrip("0") or "0"
    if len(significant) > 2 or not kind.first <= int(significant) <= kind.last:
        raise ParseError(f"{quoted(text)} is out of range {kind.first}-{kind.last}", kind.name)
    return int(significant)


def _parse_step(kind: FieldKind, text: str | None, span: int) -> int:
    """Parse a step, which must not exceed `span`, the distance between the ends of its range."""
    if text is None:
        return 1
    significant = text.lstrip("0")
    if not significant:
        raise ParseError("the step must be at least 1", kind.name)
    if len(significant) > 2 or int(significant) > span:
        reason = f"the step {quoted(text)} exceeds {span}, so only the first value would match"
        raise ParseError(f"{reason} (for a longer interval, use @every)", kind.name)
    return int(significant)


def _parse_span(kind: FieldKind, text: str, first_text: str, last_text: str | None, step_text: str | None) -> Span:
    if first_text == "*":
        return Span(kind.first, kind.last, _parse_step(kind, step_text, kind.last - kind.first))
    first = _parse_value(kind, first_text)
    if last_text is None:
        last = first if step_text is None else kind.last
    else:
        last = _range_end(kind, text, first, last_text)
    # Implementations agree that a range of one value, as in 59/15 and 10-10/3, matches that value.
    return Span(first, last, _parse_step(kind, step_text, last - first or kind.last - kind.first))


def _range_end(kind: FieldKind, text: str, first: int, last_text: str) -> int:
    last = _parse_value(kind, last_text)
    if kind is WEEKDAY and last_text.lower() == "sun" and first > 0:
        return 7  # Sunday ends the week, as in fri-sun
    if last < first:
        raise ParseError(f"the range {quoted(text)} is reversed", kind.name)
    return last


def _parse_hashed(
    kind: FieldKind, text: str, first_text: str | None, last_text: str | None, step_text: str | None
) -> Hashed:
    if first_text is not None and last_text is not None:
        first = _parse_value(kind, first_text)
        start_last = last = _range_end(kind, text, first, last_text)
    else:
        first, start_last, last = kind.first, kind.hashed_last, kind.last if kind is DAY else kind.hashed_last
    if step_text is None:
        return Hashed(first, start_last, start_last, None)
    width = _parse_step(kind, step_text, last - first)
    return Hashed(first, min(first + width - 1, start_last), last, width)


def _parse_relative_day(text: str) -> RelativeDay | None:
    last = _LAST.fullmatch(text)
    if last is not None:
        if last[2]:
            return RelativeDay("last_weekday")
        back = last[1] or "0"
        if len(back.lstrip("0")) > 2 or int(back) > DAY.last - 1:
            raise ParseError(f"the offset in {quoted(text)} must be at most {DAY.last - 1}", DAY.name)
        return RelativeDay("last", int(back))
    nearest = _NEAREST.fullmatch(text)
    return None if nearest is None else RelativeDay("nearest", _parse_value(DAY, nearest[1]))


def _parse_relative_weekday(text: str) -> RelativeDay | None:
    nth = _NTH.fullmatch(text)
    if nth is not None:
        if nth[2].lstrip("0") not in ("1", "2", "3", "4", "5"):
            raise ParseError(f"the number after # in {quoted(text)} must be 1-5", WEEKDAY.name)
        return RelativeDay("nth", _parse_value(WEEKDAY, nth[1]) % 7, int(nth[2]))
    last = _LAST_WEEKDAY.fullmatch(text)
    return None if last is None else RelativeDay("last_of", _parse_value(WEEKDAY, last[1]) % 7)


def _invalid_name_reason(kind: FieldKind, text: str) -> str:
    if _RANDOM.fullmatch(text):
        return f"{quoted(text)} {_RANDOM_REASON}"
    if not kind.names:
        return f"{quoted(text)} is not a number"
    if text.upper() == "L":
        return '"L" needs a day, such as 5L for the last Friday of the month; alone, it means sat in Quartz'
    return f"{quoted(text)} is not one of {' '.join(kind.names)} or {kind.first}-{kind.last}"


def _invalid_item_reason(text: str) -> str:
    if not text:
        return "the list has an empty item"
    if _RANDOM.fullmatch(text) or "~" in text:
        return f"{quoted(text)} {_RANDOM_REASON}"
    if text == "?":
        return '"?" is allowed only by itself in a day field'
    return f"{quoted(text)} is not a valid value, range (a-b) or step (/n)"
