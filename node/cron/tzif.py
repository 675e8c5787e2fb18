"""Reader for the zone files of the `tzdata` package: TZif (RFC 8536) with its POSIX TZ footer.

`zoneinfo` reads the same files but does not expose the transitions, which the tick search needs.
"""

import re
import struct
from calendar import isleap
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import date
from functools import cache, lru_cache
from importlib.resources import files

EPOCH_ORDINAL = date(1970, 1, 1).toordinal()
DAY_S = 86_400
_HEADER = struct.Struct(">4sc15x6l")
_TYPE = struct.Struct(">lbb")
_NAME = r"(?:<[^>]+>|[A-Za-z]+)"
_TIME = r"[+-]?\d+(?::\d+){0,2}"
_POSIX = re.compile(rf"{_NAME}({_TIME})(?:{_NAME}({_TIME})?,([^,]+),([^,]+))?", re.ASCII)
_DAY = re.compile(rf"(?:M(\d+)\.(\d)\.(\d)|J(\d+)|(\d+))(?:/({_TIME}))?", re.ASCII)


@dataclass(frozen=True, kw_only=True, slots=True)
class DayRule:
    """The date and local time of a yearly transition in a POSIX TZ string. `time_s` may be negative or exceed 24 h."""

    month: int = 0
    week: int = 0
    weekday: int = 0
    """For the `Mm.w.d` form: Sunday is 0, and week 5 is the last week. If `month` is 0, `day` is used instead."""
    day: int = 0
    """Days after 1 January. If `leap_counts` is False (the `Jn` form), 29 February is not counted."""
    leap_counts: bool = True
    time_s: int = 7200

    def wall_s(self, year: int) -> int:
        """Return the local time of the transition in `year`, in seconds since 1970-01-01T00:00."""
        return self._day_number(year) * DAY_S + self.time_s

    def _day_number(self, year: int) -> int:
        first = date(year, self.month or 1, 1).toordinal() - EPOCH_ORDINAL
        if not self.month:
            skips_leap_day = not self.leap_counts and self.day >= 59 and isleap(year)
            return first + self.day + skips_leap_day
        day = first + (self.weekday - _weekday(first)) % 7 + 7 * (self.week - 1)
        return day if day < _next_month(year, self.month) else day - 7


@dataclass(frozen=True, kw_only=True, slots=True)
class YearlyRule:
    """A recurring pair of yearly transitions. Either offset may be the daylight saving one."""

    standard_s: int
    other_s: int
    to_other: DayRule
    to_standard: DayRule

    def changes(self, year: int) -> tuple[tuple[int, int], ...]:
        """Return the year's transitions in order, as (Unix seconds, new offset in seconds)."""
        starts = self.to_other.wall_s(year) - self.standard_s
        ends = self.to_standard.wall_s(year) - self.other_s
        return tuple(sorted([(starts, self.other_s), (ends, self.standard_s)]))


@dataclass(frozen=True, kw_only=True, slots=True)
class ZoneFile:
    """The parsed contents of a TZif file."""

    first_offset_s: int
    changes: tuple[tuple[int, int], ...]
    """Offset changes in order, as (Unix seconds, new offset). Transitions that keep the offset are omitted."""
    listed_until_s: int | None
    """Time of the file's last transition, even one that keeps the offset. `rule` applies after it."""
    rule: YearlyRule | None


@lru_cache(maxsize=1)
def zone_names() -> frozenset[str]:
    """Return the IANA names of all zones in the `tzdata` package."""
    return frozenset(files("tzdata").joinpath("zones").read_text(encoding="ascii").split())


def read_zone_file(name: str) -> ZoneFile:
    """Read a zone listed in `zone_names()`. Raises OSError, ValueError or struct.error if the package is damaged."""
    return parse_zone_file(zone_bytes(name))


@cache
def zone_bytes(name: str) -> bytes:
    """Return the content of a zone's file, as it was when this process first read it."""
    return files("tzdata").joinpath("zoneinfo", *name.split("/")).read_bytes()


def parse_zone_file(content: bytes) -> ZoneFile:
    """Parse the 64-bit block and the footer of a TZif file."""
    start = _block_bytes(content, 0, instant_bytes=4)
    _, _, _, _, leaps, changes, types, _ = _HEADER.unpack_from(content, start)
    if leaps:
        raise ValueError("zone files with leap seconds are not supported")
    at = start + _HEADER.size
    instants = struct.unpack_from(f">{changes}q", content, at)
    kinds = content[at + 8 * changes : at + 9 * changes]
    at += 9 * changes
    offsets = [_TYPE.unpack_from(content, at + _TYPE.size * kind)[0] for kind in range(types)]
    footer = content[start + _block_bytes(content, start, instant_bytes=8) :].decode("ascii").strip()
    offset_changes = _without_renames(offsets[0], zip(instants, (offsets[kind] for kind in kinds), strict=True))
    return ZoneFile(
        first_offset_s=offsets[0],
        changes=offset_changes,
        listed_until_s=instants[-1] if instants else None,
        rule=parse_posix_rule(footer),
    )


def parse_posix_rule(text: str) -> YearlyRule | None:
    """Parse a POSIX TZ string such as `EST5EDT,M3.2.0,M11.1.0`. Return None if the offset is constant."""
    if not text:
        return None
    found = _POSIX.fullmatch(text)
    if found is None:
        raise ValueError(f"invalid POSIX TZ string: {text!r}")
    standard, other, to_other, to_standard = found.groups()
    if to_other is None:
        return None
    standard_s = -_seconds(standard)
    rule = YearlyRule(
        standard_s=standard_s,
        other_s=standard_s + 3600 if other is None else -_seconds(other),
        to_other=_day_rule(to_other),
        to_standard=_day_rule(to_standard),
    )
    # Permanent DST is written as "EST5EDT,0/0,J365/25": each year's end coincides with the next year's start.
    return rule if rule.changes(2001)[-1][0] < rule.changes(2002)[0][0] else None


def _block_bytes(content: bytes, at: int, *, instant_bytes: int) -> int:
    """Return the size in bytes of one header and its data block."""
    magic, _, utc_flags, wall_flags, leaps, changes, types, letters = _HEADER.unpack_from(content, at)
    if magic != b"TZif":
        raise ValueError("not a TZif file")
    data = changes * (instant_bytes + 1) + types * _TYPE.size + letters + leaps * (instant_bytes + 4)
    return int(_HEADER.size + data + utc_flags + wall_flags)


def _without_renames(offset_s: int, changes: Iterable[tuple[int, int]]) -> tuple[tuple[int, int], ...]:
    offset_changes: list[tuple[int, int]] = []
    for instant_s, after_s in changes:
        if after_s != offset_s:
            offset_changes.append((instant_s, after_s))
        offset_s = after_s
    return tuple(offset_changes)


def _day_rule(text: str) -> DayRule:
    found = _DAY.fullmatch(text)
    if found is None:
        raise ValueError(f"invalid date in POSIX TZ string: {text!r}")
    month, week, weekday, julian, ordinal, time = found.groups()
    time_s = 7200 if time is None else _seconds(time)
    if month is not None:
        return DayRule(month=int(month), week=int(week), weekday=int(weekday), time_s=time_s)
    if julian is not None:
        return DayRule(day=int(julian) - 1, leap_counts=False, time_s=time_s)
    return DayRule(day=int(ordinal), time_s=time_s)


def _seconds(text: str) -> int:
    sign = -1 if text.startswith("-") else 1
    parts = [int(part) for part in text.lstrip("+-").split(":")]
    return sign * sum(part * unit for part, unit in zip(parts, (3600, 60, 1), strict=False))


def _weekday(day_number: int) -> int:
    return (day_number + 4) % 7  # 1970-01-01 was a Thursday; Sunday = 0


def _next_month(year: int, month: int) -> int:
    return date(year + month // 12, month % 12 + 1, 1).toordinal() - EPOCH_ORDINAL
