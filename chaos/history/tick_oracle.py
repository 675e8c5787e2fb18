"""Reference implementation of schedules, independent of Horae's.

It tests every minute in a range against the wall clock, and supports only the expressions that the workload uses.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

MINUTE_MS = 60_000
CHANGE_MINUTES_MAX = 24 * 60
"""Upper bound on a time zone's clock change."""
_EVERY = re.compile(r"@every (\d+)s")
_NICKNAMES = {"@hourly": "0 * * * *", "@daily": "0 0 * * *", "@monthly": "0 0 1 * *", "@yearly": "0 0 1 1 *"}


def ticks_of(
    expressions: Sequence[str], tz: str, from_ms: int, until_ms: int, *, gap: str = "after", fold: str = "default"
) -> set[int]:
    """Return the ticks in [`from_ms`, `until_ms`], in Unix milliseconds, for a job's `dst_gap` and `dst_fold`."""
    return {tick for one in expressions for tick in _ticks(one, ZoneInfo(tz), from_ms, until_ms, gap, fold)}


def period_ms_of(expressions: Sequence[str]) -> int | None:
    """Return the interval of a schedule that is a single `@every` expression, otherwise None."""
    found = _EVERY.fullmatch(expressions[0]) if len(expressions) == 1 else None
    return None if found is None else int(found[1]) * 1000


def _ticks(expression: str, zone: ZoneInfo, from_ms: int, until_ms: int, gap: str, fold: str) -> Iterator[int]:
    period_ms = period_ms_of([expression])
    if period_ms is not None:
        yield from range(-(-from_ms // period_ms) * period_ms, until_ms + 1, period_ms)
        return
    fields = _NICKNAMES.get(expression, expression).split()
    wildcard = fields[0].startswith("*") or fields[1].startswith("*")
    if fold == "default":
        fold = "both" if wildcard else "first"
    for at_ms in range(-(-from_ms // MINUTE_MS) * MINUTE_MS, until_ms + 1, MINUTE_MS):
        wall = _wall(at_ms, zone)
        is_moved = not wildcard and gap == "after" and _follows_a_gap(fields, at_ms, zone)
        if is_moved or (_matches(fields, wall) and _is_chosen(wall, fold)):
            yield at_ms


def _wall(at_ms: int, zone: ZoneInfo) -> datetime:
    return datetime.fromtimestamp(at_ms / 1000, UTC).astimezone(zone)


def _naive(at_ms: int, zone: ZoneInfo) -> datetime:
    return _wall(at_ms, zone).replace(tzinfo=None, fold=0)


def _is_chosen(wall: datetime, fold: str) -> bool:
    """Return False for the unwanted occurrence of a local time that occurs twice, because the clocks go back."""
    occurs_twice = wall.replace(fold=0).utcoffset() != wall.replace(fold=1).utcoffset()
    return not occurs_twice or fold in ("both", "last" if wall.fold else "first")


def _follows_a_gap(fields: Sequence[str], at_ms: int, zone: ZoneInfo) -> bool:
    """Return whether the clocks have just jumped forward over a matching minute."""
    minute, shown = timedelta(minutes=1), _naive(at_ms, zone)
    missing = _naive(at_ms - MINUTE_MS, zone) + minute
    for _ in range(CHANGE_MINUTES_MAX):
        if missing >= shown:
            return False
        if _matches(fields, missing):
            return True
        missing += minute
    return False


def _matches(fields: Sequence[str], wall: datetime) -> bool:
    """Return whether all fields match. The workload never restricts both day of month and day of week."""
    values = (wall.minute, wall.hour, wall.day, wall.month, wall.isoweekday() % 7)
    return all(_has(field, value) for field, value in zip(fields, values, strict=True))


def _has(field: str, value: int) -> bool:
    if field.startswith("*/"):
        return value % int(field[2:]) == 0
    return field == "*" or str(value) in field.split(",")
