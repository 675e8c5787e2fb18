"""Warn about a cron expression that restricts both day fields. Cron runs on either, but Celery needs both."""

import re
from collections.abc import Iterator, Sequence

_WEEKS = {"1-7": 1, "8-14": 2, "15-21": 3, "22-28": 4, "29-31": 5}
_ONE_WEEKDAY = re.compile(r"[0-7]|[a-z]{3}", re.IGNORECASE)


def day_field_warnings(schedule: str | Sequence[str] | None) -> Iterator[str]:
    """Yield a warning for each such expression of a valid schedule."""
    for expression in [schedule] if isinstance(schedule, str) else schedule or ():
        match expression.split():
            case [minute, hour, day, month, weekday] if _restrict(day, weekday):
                warning = f"'{expression}' runs on the days {day} of the month, and also on every weekday {weekday}."
                if day in _WEEKS and _ONE_WEEKDAY.fullmatch(weekday):
                    both = f"{minute} {hour} * {month} {weekday}#{_WEEKS[day]}"
                    yield f"{warning} For the days that match both, use '{both}'."
                else:
                    yield f"{warning} For one weekday of the month, such as the first Tuesday, use tue#1 and the day *."


def _restrict(*fields: str) -> bool:
    return not any(field.startswith(("*", "?")) for field in fields)
