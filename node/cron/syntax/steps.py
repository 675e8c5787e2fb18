"""Exact replacements for steps that exceed their range, such as `*/60`. Debian's cron matches only the first value."""

import re
from collections.abc import Iterator, Sequence

from node.cron.syntax.errors import ParseError
from node.cron.syntax.fields import DAY, KINDS, WEEKDAY, FieldKind, Span, parse_field, parse_item

_STEPPED = re.compile(r"([^/]+)/0*[1-9]\d*", re.ASCII)
_WEEKS = {nth: set(range(7 * nth - 6, min(7 * nth, DAY.last) + 1)) for nth in range(1, 6)}
"""The days of the month on which the first to fifth occurrence of a weekday can fall."""


def replace_oversized_steps(fields: Sequence[str]) -> str | None:
    """Return an expression that matches the same local times as five `fields`, or None if the grammar has none.

    Errors other than oversized steps are not corrected. See `is_wildcard` for the behaviour at clock changes.
    """
    minute, hour, day, month, weekday = (
        ",".join(replace_oversized_step(kind, item) for item in field.split(","))
        for kind, field in zip(KINDS, fields, strict=True)
    )
    if _needs_both_days(fields[2], fields[4]) and not _needs_both_days(day, weekday):
        try:
            day, weekday = next(_intersections(day, weekday))
        except ParseError, StopIteration:
            return None
    return f"{minute} {hour} {day} {month} {weekday}"


def replace_oversized_step(kind: FieldKind, item: str) -> str:
    """Return the only value that a list item with an oversized step matches. Other items are returned unchanged."""
    stepped = _STEPPED.fullmatch(item)
    if stepped is None or is_valid_item(kind, item) or not is_valid_item(kind, stepped[1]):
        return item
    whole = parse_item(kind, stepped[1])
    return str(whole.first) if isinstance(whole, Span) else stepped[1]


def is_wildcard(expression: str) -> bool:
    """Return `Cron.wildcard` for five fields that may be invalid.

    A replacement that is no longer a wildcard keeps its behaviour with `dst_gap: skip` and `dst_fold: both`.
    """
    return any(field.startswith("*") for field in expression.split()[:2])


def is_valid_item(kind: FieldKind, item: str) -> bool:
    try:
        parse_item(kind, item)
    except ParseError:
        return False
    return True


def _needs_both_days(day: str, weekday: str) -> bool:
    return day.startswith(("*", "?")) or weekday.startswith(("*", "?"))


def _intersections(day: str, weekday: str) -> Iterator[tuple[str, str]]:
    """Yield day fields for the dates that match both `day` and `weekday`. One of them has to start with `*`."""
    days, weekdays = values_of(DAY, day), {value % 7 for value in values_of(WEEKDAY, weekday)}
    if len(weekdays) == 7:
        yield day, "*"
    weeks = [nth for nth, week in _WEEKS.items() if week <= days]
    if days == set().union(*(_WEEKS[nth] for nth in weeks)):
        yield "*", ",".join(f"{value}#{nth}" for value in sorted(weekdays) for nth in weeks)
    if 0 in weekdays:
        yield day, ",".join(["*/7", *map(str, sorted(weekdays - {0}))])
    for step in range(DAY.last - 1, 0, -1):
        if days >= set(range(DAY.first, DAY.last + 1, step)):
            yield f"*/{step},{day}", weekday


def values_of(kind: FieldKind, text: str) -> set[int]:
    """Return the values that a field matches. Raises ParseError, also for `H`, `L`, `W` and `#`."""
    values: set[int] = set()
    for item in parse_field(kind, text).items:
        if not isinstance(item, Span):
            raise ParseError("depends on the month or the job", kind.name)
        values.update(range(item.first, item.last + 1, item.step))
    return values
