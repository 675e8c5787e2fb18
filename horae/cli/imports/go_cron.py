"""Conversion of the schedules of robfig/cron, the Go library that Kubernetes and Dkron use.

It differs from Horae in four ways: `*/2` does not count as a wildcard in a day field, the week ends at 6, any step is
allowed, and every schedule follows the wall clock through a daylight saving change.
"""

import re
from contextlib import suppress
from decimal import Decimal
from typing import Any

from node.base.durations import UNITS_S, Units, parse_duration, terms_of
from node.cron.hashing import hash_resolver
from node.cron.pattern import canonical, pattern_of
from node.cron.syntax.errors import ParseError
from node.cron.syntax.fields import DAY, KINDS, WEEKDAY, FieldKind
from node.cron.syntax.parser import NICKNAMES, Cron, parse
from node.cron.syntax.steps import values_of

NEVER = "2999-01-01T00:00:00Z"
"""The `run_at` of a job that runs only when it is triggered."""
_ZONE = re.compile(r"(?:CRON_)?TZ=(\S*)\s+")
_ITEM = re.compile(r"(?:[*?]|(\w+)(?:-(\w+))?)(?:/(\d{1,9}))?", re.ASCII)
_GO_UNITS_S: Units = {
    **{name: UNITS_S[name] for name in ("ms", "s", "m", "h")},
    **{name: Decimal(10) ** -digits for name, digits in (("ns", 9), ("us", 6), ("µs", 6))},
}


def split_zone(schedule: str) -> tuple[str | None, str]:
    """Return the zone of a `CRON_TZ=` or `TZ=` prefix, if any, and the rest of the schedule."""
    found = _ZONE.match(schedule := schedule.strip())
    return (found[1], schedule[found.end() :]) if found else (None, schedule)


def convert_schedule(schedule: str, tz: str, notes: list[str]) -> dict[str, Any]:
    """Return the job fields for five fields or a descriptor, and add to `notes`. Raises ValueError."""
    if schedule.startswith("@every "):
        period_s = max(1, int(duration_s(schedule.removeprefix("@every ").strip())))
        notes.append("@every counts from starts_at, or else from 1970, and not from the previous run")
        return {"schedule": schedule if re.fullmatch(r"@every (\d+[hms])+", schedule) else f"@every {period_s}s"}
    texts = NICKNAMES.get(schedule, schedule).split()
    if len(texts) != len(KINDS):
        raise ValueError(f"{schedule!r} is not a schedule such as '30 2 * * *' or '@daily'")
    is_either_day = not _is_star(texts[2]) and not _is_star(texts[4])
    texts = [_plain_field(kind, text, is_either_day) for kind, text in zip(KINDS, texts, strict=True)]
    cron = parse(" ".join(texts))
    assert isinstance(cron, Cron)
    if not pattern_of(canonical(cron, hash_resolver(""))).dates.can_occur():
        return manual_only(notes)
    fields = {"schedule": schedule if schedule in NICKNAMES else " ".join(texts), "tz": tz}
    if not cron.wildcard and tz not in ("UTC", "Etc/UTC"):
        fields |= {"dst_gap": "skip", "dst_fold": "both"}
        notes.append("as before, a time that a clock change skips or repeats runs never or twice (dst_gap, dst_fold)")
    return fields


def manual_only(notes: list[str]) -> dict[str, Any]:
    """Return the job fields for a schedule that never fires."""
    notes.append(f"the schedule never fires, so run_at is {NEVER}; start the job with `horae job run`")
    return {"run_at": NEVER}


def duration_s(text: str) -> float:
    """Parse a Go duration such as `1h30m` or `1.5s`. Raises ValueError."""
    if text != "0" and not terms_of(text, _GO_UNITS_S):
        raise ValueError(f"{text!r} is not a duration such as 90s or 1h30m")
    return float(parse_duration(text, units=_GO_UNITS_S))


def field_values(kind: FieldKind, text: str) -> list[int]:
    """Return the values that a field matches, in order. Raises ValueError."""
    return sorted({value for item in text.split(",") if item for value in _item_values(kind, item)})


def _item_values(kind: FieldKind, item: str) -> range:
    end = _last(kind)
    if found := _ITEM.fullmatch(item):
        low, high, step = found.groups()
        first = kind.first if low is None else _number(kind, low)
        last = _number(kind, high) if high else end if low is None or step else first
        if kind.first <= first <= last <= end and int(step or 1):
            return range(first, last + 1, int(step or 1))
    raise ValueError(f"{kind.name}: {item!r} is not a value, range or step within {kind.first}-{end}")


def _last(kind: FieldKind) -> int:
    return 6 if kind is WEEKDAY else kind.last


def _number(kind: FieldKind, text: str) -> int:
    return int(text) if text.isdigit() and len(text) < 10 else kind.names.get(text.lower(), -1)


def _is_star(text: str) -> bool:
    return not {"*", "?", "*/1", "?/1"}.isdisjoint(text.split(","))


def _plain_field(kind: FieldKind, text: str, is_either_day: bool) -> str:
    """Return a field that Horae reads as Go reads `text`, keeping the spelling where both agree."""
    if not (values := field_values(kind, text)):
        raise ValueError(f"{kind.name}: {text!r} has no value")
    if _is_star(text):
        return text if text == "*/1" else "*"
    if is_either_day and kind in (DAY, WEEKDAY) and text.startswith("*"):  # A leading * would turn OR into AND.
        text = f"{kind.first}-{_last(kind)}{text[1:]}"
    with suppress(ParseError):
        if values_of(kind, text) == set(values):
            return text
    return ",".join(map(str, values))
