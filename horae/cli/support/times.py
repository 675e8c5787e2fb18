"""Parse and format durations and times."""

from __future__ import annotations

import math
import re
from datetime import UTC, datetime, time, timedelta
from fractions import Fraction
from typing import Any

from node.base.clock import SystemClock

UNITS_S: dict[str, Fraction | int] = {"ms": Fraction(1, 1000), "s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}
_TERM = re.compile(r"(\d{1,15}(?:\.\d{1,15})?)(ms|[smhdw])", re.ASCII)
_TIME_OF_DAY = re.compile(r"\d\d?:\d\d(:\d\d)?", re.ASCII)
_ZONE_NAME = re.compile(r"(.+\d) ([A-Za-z]{2,5})", re.ASCII)


def parse_duration(text: str, unit: str = "s") -> int | float:
    """Convert a duration such as 5m or 1h30m, or a plain number of `unit`, to `unit`. Raises ValueError.

    A whole number is returned as an int.
    """
    if _has_units(text):
        number = float(sum(Fraction(count) * UNITS_S[name] for count, name in _TERM.findall(text)) / UNITS_S[unit])
    else:
        number = float(text)
    if not math.isfinite(number):
        raise ValueError(f"{text!r} is not finite")
    return int(number) if number.is_integer() and abs(number) < 2**53 else number


def format_duration(seconds: float) -> str:
    """Format seconds, as in 1h30m or 366d. `parse_duration` reads it back."""
    rest_s, text = Fraction(str(seconds)), ""
    for name in "dhm":
        count, rest_s = divmod(rest_s, UNITS_S[name])
        text += f"{count}{name}" if count else ""
    return text + f"{float(rest_s):.9f}".rstrip("0").rstrip(".") + "s" if rest_s or not text else text


def format_relative(time: str) -> str:
    """Format an RFC 3339 time by its approximate distance from now, as in "5m ago" or "in 2d"."""
    ahead_s = datetime.fromisoformat(time).timestamp() - SystemClock().wall_ms() / 1000
    name = next((name for name in "dhm" if abs(ahead_s) >= 2 * UNITS_S[name]), "s")
    distance = f"{abs(ahead_s) // UNITS_S[name]:.0f}{name}"
    return f"in {distance}" if ahead_s > 0 else f"{distance} ago"


def _has_units(text: str) -> bool:
    return bool(text) and not _TERM.sub("", text)


def unit_of(field: str) -> str | None:
    """Return the unit of a job field that holds a duration, or None for any other field."""
    return "s" if field.endswith("_s") else "d" if field.endswith("_days") else None


def with_durations(job: dict[str, Any]) -> dict[str, Any]:
    """Return a job definition in which durations such as `timeout_s: 5m` are replaced by numbers."""

    def convert(part: dict[str, Any]) -> dict[str, Any]:
        return part | {
            name: parse_duration(value, unit)
            for name, value in part.items()
            if (unit := unit_of(name)) and isinstance(value, str) and _has_units(value)
        }

    return convert(job) | {name: convert(job[name]) for name in ("target", "notify") if isinstance(job.get(name), dict)}


def parse_time(text: str) -> str:
    """Convert a time to RFC 3339 with an offset. Raises ValueError.

    Accepts RFC 3339, a local date with an optional time and zone abbreviation, a local time of today or `yesterday`,
    `now`, or a duration before now.
    """
    now = datetime.fromtimestamp(SystemClock().wall_ms() // 1000, UTC)
    ago = text.removesuffix(" ago")
    try:
        if text == "now":
            moment = now
        elif _has_units(ago):
            moment = now - timedelta(seconds=parse_duration(ago))
        elif text == "yesterday" or _TIME_OF_DAY.fullmatch(clock := text.removeprefix("yesterday ")):
            day = now.astimezone().date() - timedelta(days=text.startswith("yesterday"))
            moment = datetime.combine(day, time() if text == "yesterday" else time(*map(int, clock.split(":"))))  # type: ignore[arg-type]
        elif found := _ZONE_NAME.fullmatch(text):
            moment = _in_named_zone(found[1], found[2])
        else:
            moment = datetime.fromisoformat(text.upper())
        return (moment if moment.tzinfo else moment.astimezone()).isoformat().replace("+00:00", "Z")
    except (OverflowError, OSError):
        raise ValueError(f"{text!r} is out of range") from None


def _in_named_zone(text: str, name: str) -> datetime:
    """Parse a time in UTC, or in the local zone if that has the abbreviation `name` at that time. Raises ValueError."""
    wall = datetime.fromisoformat(parse_time(text) if _TIME_OF_DAY.fullmatch(text) else text).replace(tzinfo=None)
    for moment in (wall.replace(tzinfo=UTC), wall.astimezone(), wall.replace(fold=1).astimezone()):
        if moment.tzname() == name:
            return moment
    raise ValueError(f"{name} is not the local time zone")
