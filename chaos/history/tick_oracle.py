"""Reference implementation of schedules, independent of Horae's.

It tests every minute in a range against the wall clock, and supports only the expressions that the workload uses.
"""

import math
import re
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from zoneinfo import ZoneInfo

from chaos.history.events import Definition
from statemachine.model.records import Job

MINUTE_MS = 60_000
CHANGE_MINUTES_MAX = 24 * 60
"""Upper bound on a time zone's clock change."""
_EVERY = re.compile(r"@every (\d+)([shdw])")
_UNITS_MS = {"s": 1000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
_WEEKDAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_NICKNAMES = {"@hourly": "0 * * * *", "@daily": "0 0 * * *", "@monthly": "0 0 1 * *", "@yearly": "0 0 1 1 *"}


def ticks_of(
    expressions: Sequence[str],
    tz: str,
    from_ms: int,
    until_ms: int,
    *,
    gap: str = "after",
    fold: str = "default",
    mode: str | None = None,
    starts_at_ms: int | None = None,
) -> set[int]:
    """Return the ticks in [`from_ms`, `until_ms`], in Unix milliseconds.

    `gap`, `fold` and `mode` are the job's `dst_gap`, `dst_fold` and `interval_mode`.
    """
    zone, from_ms = ZoneInfo(tz), max(from_ms, starts_at_ms or from_ms)
    anchor_ms = math.ceil(starts_at_ms / 1000) * 1000 if mode == "anchored" and starts_at_ms is not None else None
    ticks: set[int] = set()
    for expression in expressions:
        period_ms = period_ms_of([expression])
        if period_ms is None:
            ticks.update(_cron_ticks(expression, zone, from_ms, until_ms, gap, fold))
        elif mode == "anchored" and expression[-1] in "dw":
            found = _day_ticks(timedelta(milliseconds=period_ms), anchor_ms, zone, from_ms, until_ms, gap, fold)
            ticks.update(tick for tick in found if from_ms <= tick <= until_ms)
        else:
            ticks.update(range(from_ms + ((anchor_ms or 0) - from_ms) % period_ms, until_ms + 1, period_ms))
    return ticks


def job_ticks(job: Job | Definition, from_ms: int, until_ms: int) -> set[int]:
    """Return the ticks of a recurring job in [`from_ms`, `until_ms`]."""
    return with_moves(partial(_plain_ticks, job), job.tz, job.move_ticks, job.work_week, from_ms, until_ms)


def with_moves(
    plain: Callable[[int, int], set[int]],
    tz: str,
    direction: str | None,
    work_week: Sequence[str],
    from_ms: int,
    until_ms: int,
) -> set[int]:
    """Return the `plain` ticks of a range, and those that `move_ticks` brings into it from other days of the week.

    The workload moves ticks only in UTC, without calendars, and does not edit such a job.
    """
    ticks = plain(from_ms, until_ms)
    if direction is None:
        return ticks
    assert tz == "UTC"
    step_ms = _UNITS_MS["d"] if direction == "next" else -_UNITS_MS["d"]

    def is_working(at_ms: int) -> bool:
        return _WEEKDAYS[_wall(at_ms, ZoneInfo(tz)).weekday()] in (work_week or _WEEKDAYS[:5])

    for days in range(1, len(_WEEKDAYS)):
        for tick_ms in plain(from_ms - days * step_ms, until_ms - days * step_ms):
            *passed, last = (is_working(tick_ms + day * step_ms) for day in range(days + 1))
            if last and not any(passed):
                ticks.add(tick_ms + days * step_ms)
    return ticks


def _plain_ticks(job: Job | Definition, from_ms: int, until_ms: int) -> set[int]:
    until_ms = until_ms if job.ends_at_ms is None else min(until_ms, job.ends_at_ms)
    return ticks_of(
        job.expressions,
        job.tz,
        from_ms,
        until_ms,
        gap=job.dst_gap,
        fold=job.dst_fold,
        mode=job.interval_mode,
        starts_at_ms=job.starts_at_ms,
    )


def period_ms_of(expressions: Sequence[str]) -> int | None:
    """Return the interval of a schedule that is a single `@every` expression, otherwise None."""
    found = _EVERY.fullmatch(expressions[0]) if len(expressions) == 1 else None
    return None if found is None else int(found[1]) * _UNITS_MS[found[2]]


def _day_ticks(
    period: timedelta, anchor_ms: int | None, zone: ZoneInfo, from_ms: int, until_ms: int, gap: str, fold: str
) -> Iterator[int]:
    """Step through the local calendar from the anchor, and yield the ticks in and near the range."""
    wall = _naive(0, ZoneInfo("UTC")) if anchor_ms is None else _naive(anchor_ms, zone)
    first, last = _naive(from_ms, zone) - timedelta(days=2), _naive(until_ms, zone) + timedelta(days=2)
    while wall < first:
        wall += period
    while wall < last:
        passes = _instants(wall, zone)
        if not passes and gap == "after":
            later = (wall.replace(second=0) + timedelta(minutes=n) for n in range(1, CHANGE_MINUTES_MAX + 1))
            passes = next(filter(None, (_instants(one, zone) for one in later)))
        passes = [at_ms for at_ms in passes if anchor_ms is None or at_ms >= anchor_ms]
        yield from {"both": passes, "last": passes[-1:]}.get(fold, passes[:1])
        wall += period


def _instants(wall: datetime, zone: ZoneInfo) -> list[int]:
    """Return the instants at which the clock shows a local time."""
    guesses = {round(wall.replace(tzinfo=zone, fold=fold).timestamp() * 1000) for fold in (0, 1)}
    return sorted(at_ms for at_ms in guesses if _naive(at_ms, zone) == wall)


def _cron_ticks(expression: str, zone: ZoneInfo, from_ms: int, until_ms: int, gap: str, fold: str) -> Iterator[int]:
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
