"""Check the options of a task when it is declared. The cluster checks the rest when a worker starts.

That includes the names of time zones, because this machine may know fewer than the cluster does.
"""

import re
from collections.abc import Iterator, Mapping
from datetime import timedelta
from difflib import get_close_matches
from types import NoneType, UnionType
from typing import Any, Literal, get_args, get_origin, get_type_hints, is_typeddict

from horae_sdk.models import Notify, TaskOptions
from horae_sdk.tasks.option_limits import LIMITS
from horae_sdk.tasks.times import seconds_of

QUEUE_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}")
_TYPES = get_type_hints(TaskOptions)
TASK_CONCURRENCY_MAX = 1_000_000
_LIMITS = LIMITS | {"max_concurrent": (1, TASK_CONCURRENCY_MAX)}  # It limits the task, and is not the job field.
_DAY_S = 86_400


def check_options(task: str, options: Mapping[str, Any]) -> None:
    """Raise TypeError for an unknown option, and ValueError for a value that the cluster would reject."""
    if unknown := sorted(options.keys() - _TYPES.keys()):
        similar = get_close_matches(unknown[0], _TYPES, n=1, cutoff=0.7)
        remedy = f"Did you mean {similar[0]}?" if similar else f"Use one of {', '.join(sorted(_TYPES))}."
        raise TypeError(f"{task}: {unknown[0]} is not an option. {remedy}")
    for name, value in options.items():
        if requirement := _unmet_requirement(name, value):
            raise ValueError(f"{task}: {name} must be {requirement}.")


def _unmet_requirement(name: str, value: object) -> str | None:
    kinds = get_args(_TYPES[name]) if isinstance(_TYPES[name], UnionType) else (_TYPES[name],)
    if not any(_is_of(value, kind) for kind in kinds):
        return " or ".join(text for kind in kinds for text in _describe(kind))
    if name == "queue" and isinstance(value, str) and not QUEUE_NAME.fullmatch(value):
        return "1 to 64 characters from A-Z a-z 0-9 _ . -"
    if name == "runbook_url" and isinstance(value, str) and not value.lower().startswith(("http://", "https://")):
        return "an http or https URL"
    if name == "notify" and isinstance(value, Mapping) and not value.keys() <= Notify.__annotations__.keys():
        return f"a dict with keys from {', '.join(Notify.__annotations__)}"
    is_duration = timedelta in kinds
    if name not in _LIMITS or not isinstance(value, (timedelta | str | int | float) if is_duration else (int | float)):
        return None
    unit_s, unit = (_DAY_S, " days") if name.endswith("_days") else (1, " s" * is_duration)
    if (seconds := seconds_of(value, unit_s)) is None:
        return "a duration such as 90s, 1h30m or 3d"
    lowest, highest = _LIMITS[name]
    return None if lowest <= seconds / unit_s <= highest else f"from {lowest:g} to {highest:,.0f}{unit}"


def _is_of(value: object, kind: Any) -> bool:
    if get_origin(kind) is Literal:
        return value in get_args(kind)
    if is_typeddict(kind):
        return isinstance(value, Mapping)
    accepted = {float: (int, float), list: (list, tuple)}.get(base := get_origin(kind) or kind, base)
    return isinstance(value, accepted) and not isinstance(value, bool)


def _describe(kind: Any) -> Iterator[str]:
    if get_origin(kind) is Literal:
        yield from map(repr, get_args(kind))
    elif kind is not NoneType:
        yield "of type " + ("dict" if is_typeddict(kind) else (get_origin(kind) or kind).__name__)


def check_schedule(task: str, schedule: object, tz: object) -> None:
    """Raise ValueError if a schedule has the wrong shape, or lacks its zone."""
    expressions = schedule if isinstance(schedule, list | tuple) else [schedule]
    if not expressions or not all(isinstance(one, str) for one in expressions):
        raise ValueError(f"{task}: the schedule must be a cron expression, or a list of them.")
    for expression in (str(one).strip() for one in expressions):
        if expression.startswith("@"):
            continue
        if len(expression.split()) != 5:
            raise ValueError(f"{task}: {expression!r} must have 5 fields: minute hour day-of-month month day-of-week.")
        if not tz:
            raise ValueError(f'{task}: a cron expression needs a time zone, such as tz="UTC".')
