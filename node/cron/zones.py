"""Time zones as segments of constant UTC offset, read from the `tzdata` package and never from the system.

Gaps and folds are identified by the sign of the offset change, not by `dst()`, because some zones define winter as
their daylight saving time. Segments are cached per zone and year.
"""

import re
import zoneinfo
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone
from functools import lru_cache
from importlib.resources import files
from io import BytesIO
from typing import NamedTuple

import tzdata  # type: ignore[import-untyped]  # only IANA_VERSION is used

from node.cron.tzif import DAY_S, YearlyRule, ZoneFile, read_zone_file, zone_bytes, zone_names

FIRST_S = int(datetime(1, 1, 3, tzinfo=UTC).timestamp())
LAST_S = int(datetime(9990, 1, 1, tzinfo=UTC).timestamp())
"""FIRST_S and LAST_S are the earliest and latest possible ticks. Their local times fit `datetime` in every zone."""
RULE_YEAR_CACHE_SIZE = 1024
Change = tuple[int, int]
"""An offset change: (Unix seconds, new offset in seconds)."""
_WEEKDAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Segment(NamedTuple):
    """An interval [start_s, end_s) of Unix seconds during which a zone's UTC offset is constant."""

    start_s: int
    end_s: int
    offset_s: int
    before_s: int
    """The previous segment's offset. If it is less than `offset_s`, the change is a gap; if greater, a fold."""
    after_s: int
    """The next segment's offset."""


class Zone:
    """The segments of one time zone between FIRST_S and LAST_S."""

    def __init__(self, name: str, file: ZoneFile) -> None:
        self.name = name
        self._rule = file.rule
        following = None if file.rule is None else _first_rule_change(file.rule, file)
        self._listed = _segments(file.first_offset_s, FIRST_S, file.changes, following)
        self._starts = [segment.start_s for segment in self._listed]
        self._rule_from_s = self._listed[-1].end_s
        self.regular_from_s = self._listed[-1].start_s if file.rule is None else self._rule_from_s
        """The instant from which the zone follows a single yearly rule or has a constant offset."""
        self._rule_years: dict[int, tuple[Segment, ...]] = {}
        self._latest = self._listed[-1]

    def segment_at(self, at_s: int) -> Segment:
        """Return the segment that contains the instant. Instants before FIRST_S belong to the first segment."""
        latest = self._latest
        if not latest.start_s <= at_s < latest.end_s:
            self._latest = latest = self._find(at_s)
        return latest

    def segments(self, from_s: int, until_s: int) -> Iterator[Segment]:
        """Yield the segments that contain an instant t with from_s <= t <= until_s, in order."""
        while from_s <= until_s:
            segment = self.segment_at(from_s)
            yield segment
            from_s = segment.end_s

    def local(self, at_s: int) -> datetime:
        """Return the instant as a naive local time."""
        return _EPOCH.replace(tzinfo=None) + timedelta(seconds=at_s + self.segment_at(at_s).offset_s)

    def local_text(self, at_s: int) -> str:
        """Format the instant as a local time: "Sun 2026-03-29 03:00:00 +02:00"."""
        wall = self.local(at_s).replace(tzinfo=timezone(timedelta(seconds=self.segment_at(at_s).offset_s)))
        return f"{_WEEKDAYS[wall.weekday()]} {wall.isoformat(sep=' ')[:19]} {wall.isoformat()[19:]}"

    def _find(self, at_s: int) -> Segment:
        if at_s < self._rule_from_s or self._rule is None:
            return self._listed[max(bisect_right(self._starts, at_s) - 1, 0)]
        year = min(year_at(at_s), year_at(LAST_S))
        # Rules use local years, so the latest transition may belong to an adjacent UTC year.
        for candidate in (year + 1, year, year - 1):
            for segment in reversed(self._rule_year(candidate, self._rule)):
                if segment.start_s <= at_s:
                    return segment
        raise AssertionError(f"{self.name} has no offset at {at_s}")

    def _rule_year(self, year: int, rule: YearlyRule) -> tuple[Segment, ...]:
        found = self._rule_years.get(year)
        if found is None:
            if len(self._rule_years) >= RULE_YEAR_CACHE_SIZE:
                self._rule_years.clear()
            before_s = rule.changes(year - 1)[-1][1]
            segments = _segments(before_s, None, rule.changes(year), rule.changes(year + 1)[0])
            found = tuple(segment for segment in segments if segment.start_s >= self._rule_from_s)
            self._rule_years[year] = found
        return found


def zone(name: str) -> Zone | None:
    """Return the cached zone with this exact IANA name, or None."""
    return _read_zone(name) if name in zone_names() else None


def pin_tzdata() -> str:
    """Make `zoneinfo` use the `tzdata` package, as this module does, and return its version ("2026f").

    System databases can differ between the machines of a cluster.
    """
    zoneinfo.reset_tzpath([])
    zoneinfo.ZoneInfo.clear_cache()
    return tzdata_version()


def load_all_zones() -> None:
    """Read every zone file now, so that an update of the package cannot give this process a mix of rules."""
    for name in zone_names():
        zone_bytes(name)


def updated_tzdata_version() -> str | None:
    """Return the version that a restart would use, if the package was replaced since this process loaded it."""
    with suppress(OSError):
        if found := re.search(r"IANA_VERSION = \W(\w+)", files("tzdata").joinpath("__init__.py").read_text()):
            return None if found[1] == tzdata_version() else found[1]
    return None


@lru_cache(maxsize=1024)
def zone_info(name: str) -> zoneinfo.ZoneInfo:
    """Return a zone in `zone_names()` as a `tzinfo`, with the same rules as `zone`."""
    return zoneinfo.ZoneInfo.from_file(BytesIO(zone_bytes(name)), key=name)


def tzdata_version() -> str:
    """Return the IANA version of the tz database that schedules use."""
    return str(tzdata.IANA_VERSION)


def year_at(at_s: int) -> int:
    """Return the UTC year of an instant."""
    return (_EPOCH + timedelta(seconds=at_s)).year


@lru_cache(maxsize=1024)
def _read_zone(name: str) -> Zone:
    return Zone(name, read_zone_file(name))


def _first_rule_change(rule: YearlyRule, file: ZoneFile) -> Change:
    """Return the rule's first offset change after the file's listed transitions."""
    listed_until_s = FIRST_S if file.listed_until_s is None else file.listed_until_s
    offset_s = file.changes[-1][1] if file.changes else file.first_offset_s
    year = year_at(listed_until_s)
    changes = [change for y in range(year - 1, year + 3) for change in rule.changes(max(y, 1))]
    return next(change for change in changes if change[0] > listed_until_s and change[1] != offset_s)


def _segments(
    before_s: int, first_s: int | None, changes: tuple[Change, ...], following: Change | None
) -> list[Segment]:
    """Build a segment for each change, and one from `first_s` if given. `following` ends the last segment."""
    begins = list(changes) if first_s is None else [(first_s, before_s), *changes]
    ends = [*begins[1:], following or (LAST_S + 2 * DAY_S, begins[-1][1])]
    segments = []
    for (start_s, offset_s), (end_s, after_s) in zip(begins, ends, strict=True):
        segments.append(Segment(start_s, end_s, offset_s, before_s, after_s))
        before_s = offset_s
    return segments
