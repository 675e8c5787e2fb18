"""Reading and writing history files.

Each event is one JSON line, `{"kind": ..., "value": ...}`. The last line holds the remaining fields of the History.
Infinite times are written as `Infinity`, as Python's json module does.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import fields, replace
from pathlib import Path
from typing import Any, get_args, get_type_hints

import msgspec

from chaos.history import events as h

EVENTS: Mapping[str, tuple[type, ...]] = {
    "operations": (h.Operation,),
    "truth": get_args(h.Truth),
    "calls": (h.TargetCall,),
    "call_ends": (h.TargetCallEnd,),
    "faults": (h.Fault,),
    "states": (h.FinalState,),
    "outages": (h.Outage,),
    "clock_errors": (h.ClockError,),
    "leaders": (h.LeaderObserved,),
    "samples": (h.Sample,),
    "notifications": (h.Notification,),
    "health_reports": (h.HealthReport,),
    "votes": (h.VoteSent,),
}
"""The History fields that hold events, with their event types, in file order."""
TRAILER = "History"
_KINDS = {kind.__name__: (field, kind) for field, kinds in EVENTS.items() for kind in kinds}


class InvalidHistory(Exception):
    """The file is not a complete history in this version's format."""


def write_history(path: Path, history: h.History) -> None:
    with path.open("w", encoding="utf-8") as file:
        for kind, value in _lines(history):
            file.write(json.dumps({"kind": kind, "value": msgspec.to_builtins(value)}) + "\n")


def read_history(path: Path) -> h.History:
    """Read a history file. Raises OSError or InvalidHistory."""
    try:
        return _read(path)
    except (ValueError, KeyError, msgspec.ValidationError) as error:
        raise InvalidHistory(f"{path} is not a valid history file: {type(error).__name__}: {error}") from error


def _read(path: Path) -> h.History:
    lists: dict[str, list[Any]] = {field: [] for field in EVENTS}
    with path.open(encoding="utf-8") as file:
        for text in file:
            line = json.loads(text)
            if line["kind"] == TRAILER:
                return h.History(**{**lists, **_trailer(line["value"])})
            field, kind = _KINDS[line["kind"]]
            lists[field].append(msgspec.convert(line["value"], kind))
    raise InvalidHistory(f"{path} is truncated: it has no line of kind {TRAILER}")


def _trailer(values: Mapping[str, Any]) -> dict[str, Any]:
    hints = get_type_hints(h.History)
    return {name: msgspec.convert(value, hints[name]) for name, value in values.items() if name not in EVENTS}


def _lines(history: h.History) -> Iterator[tuple[str, object]]:
    for field in EVENTS:
        for value in getattr(history, field):
            yield type(value).__name__, value
    empty: dict[str, Sequence[object]] = {field.name: () for field in fields(history) if field.name in EVENTS}
    yield TRAILER, replace(history, **empty)  # type: ignore[arg-type]  # each takes a sequence
