"""The times and durations that callers give."""

import re
from datetime import UTC, datetime, timedelta
from typing import Any

When = datetime | timedelta | str
"""A time with a time zone, or a delay such as `timedelta(days=3)` or "3d"."""

_UNITS_S = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}
_NUMBER = r"(?:[0-9]{1,18}(?:\.[0-9]{0,18})?|\.[0-9]{1,18})"
_TERM = re.compile(rf"({_NUMBER})({'|'.join(_UNITS_S)})")


def seconds_of(duration: timedelta | str | float, unit_s: float = 1) -> float | None:
    """Return a duration in seconds, or None if it is not one. A plain number counts in `unit_s`."""
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if not isinstance(duration, str) or re.fullmatch(_NUMBER, duration):
        return float(duration) * unit_s
    if not duration or _TERM.sub("", duration):
        return None
    return sum(float(amount) * _UNITS_S[unit] for amount, unit in _TERM.findall(duration))


def time_fields(when: When) -> dict[str, Any]:
    """Return the job field for a time. Raises TypeError or ValueError. The cluster reports a malformed delay."""
    if isinstance(when, datetime):
        if when.utcoffset() is None:
            raise ValueError("The time has no time zone. Pass a datetime with tzinfo, or a delay.")
        return {"run_at": when.astimezone(UTC).isoformat(timespec="milliseconds")}
    if isinstance(when, timedelta):
        return {"run_in": max(when.total_seconds(), 0)}
    if isinstance(when, str):
        return {"run_in": when}
    raise TypeError(f'The time must be a datetime, a timedelta or a delay such as "3d", not {type(when).__name__}.')
