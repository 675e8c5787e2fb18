"""Parsing and formatting of RFC 3339 timestamps, and lookup of time zone names."""

import re
from calendar import monthrange
from datetime import UTC, datetime, timedelta
from functools import lru_cache

from node.cron.syntax.errors import InvalidSchedule, quoted
from node.cron.tzif import DAY_S, zone_names
from node.cron.zones import FIRST_S, LAST_S, Zone, zone

INSTANT_CHARACTERS_MAX = 64
_INSTANT = re.compile(
    r"(\d{4})-(\d\d)-(\d\d)[Tt ](\d\d):(\d\d):(\d\d)(?:\.(\d+))?(?:([Zz])|([+-])(\d\d):(\d\d))?", re.ASCII
)
_LOOSE_TIMESTAMP = re.compile(
    r"\D*(\d{4})(?:\D(\d{1,2})\D(\d{1,2})|(\d\d)(\d\d))(?!\d)"
    r"(?:\D+(\d{1,2}):?(\d\d)(?::?(\d\d))?(?:[.,]\d*)?\s*(?:(Z|UTC|GMT)|([+-])(\d\d):?(\d\d)?)?)?",
    re.ASCII | re.IGNORECASE,
)
_UNIX = re.compile(r"(\d{9,10})(?:\.\d*|\d{3})?", re.ASCII)
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_NAIVE_EPOCH = _EPOCH.replace(tzinfo=None)
_FIRST_TEXT_S = int(datetime.min.replace(tzinfo=UTC).timestamp())
LAST_TEXT_S = int(datetime.max.replace(tzinfo=UTC, microsecond=0).timestamp())
EXAMPLE_INSTANT = "2030-01-31T09:00:00Z"
_ABBREVIATIONS = {
    "est": "America/New_York",
    "edt": "America/New_York",
    "cst": "America/Chicago",
    "cdt": "America/Chicago",
    "mst": "America/Denver",
    "mdt": "America/Denver",
    "pst": "America/Los_Angeles",
    "pdt": "America/Los_Angeles",
    "akst": "America/Anchorage",
    "bst": "Europe/London",
    "uk": "Europe/London",
    "cest": "Europe/Berlin",
    "mez": "Europe/Berlin",
    "mesz": "Europe/Berlin",
    "eest": "Europe/Athens",
    "msk": "Europe/Moscow",
    "sast": "Africa/Johannesburg",
    "china": "Asia/Shanghai",
    "hkt": "Asia/Hong_Kong",
    "kst": "Asia/Seoul",
    "sgt": "Asia/Singapore",
    "india": "Asia/Kolkata",
    "ist": "Asia/Kolkata",
    "jst": "Asia/Tokyo",
    "aest": "Australia/Sydney",
    "aedt": "Australia/Sydney",
    "nzst": "Pacific/Auckland",
    "nzdt": "Pacific/Auckland",
}
_OFFSET = re.compile(r"(?:UTC|GMT)?\s*([+-])\s*(\d{1,2})(?::?(\d\d))?", re.ASCII | re.IGNORECASE)
_FRACTIONAL_OFFSETS = {
    -570: "Pacific/Marquesas",
    210: "Asia/Tehran",
    270: "Asia/Kabul",
    330: "Asia/Kolkata",
    345: "Asia/Kathmandu",
    390: "Asia/Yangon",
    525: "Australia/Eucla",
    570: "Australia/Darwin",
}
"""Zones that have the offset all year."""


def parse_run_at(text: str, tz: str, *, field: str = "run_at") -> int:
    """Parse an RFC 3339 timestamp into Unix milliseconds. Without an offset, it is a local time in `tz`.

    A time in a fold means its first occurrence, and a time in a gap means the first instant after the gap. Fractions of
    a millisecond are dropped. A leap second (23:59:60) means the following second. Raises InvalidSchedule for `field`
    or for "tz".
    """
    local_zone = known_zone(tz)
    found = _INSTANT.fullmatch(text) if len(text) <= INSTANT_CHARACTERS_MAX else None
    if found is None:
        raise _invalid_timestamp(text, field, "is not an RFC 3339 timestamp")
    year, month, day, hour, minute, second, fraction, utc, sign, offset_hours, offset_minutes = found.groups()
    try:
        leap_s = 1 if second == "60" else 0
        wall = datetime(int(year), int(month), int(day), int(hour), int(minute), int(second) - leap_s, 0, UTC)
        offset_s = _below(24, offset_hours) * 3600 + _below(60, offset_minutes) * 60
    except ValueError:
        raise _invalid_timestamp(text, field, "is not a valid date and time") from None
    wall_s = int(wall.timestamp()) + leap_s
    if utc is None and sign is None:
        at_s = instant_of(local_zone, wall_s)
    else:
        at_s = wall_s + offset_s if sign == "-" else wall_s - offset_s
    if not _FIRST_TEXT_S <= at_s <= LAST_TEXT_S:
        raise _invalid_timestamp(text, field, "is outside the years 1 to 9999 in UTC")
    if leap_s and (at_s % DAY_S or (_EPOCH + timedelta(seconds=at_s)).day != 1):
        raise _invalid_timestamp(text, field, "has a leap second outside the last minute of a UTC month")
    return at_s * 1000 + int((fraction or "0").ljust(3, "0")[:3])


def is_in_gap(local_text: str, tz: str) -> bool:
    """Return whether a clock change skips this valid timestamp, which has no UTC offset."""
    at_ms = parse_run_at(local_text, tz)
    return at_ms + 1000 * known_zone(tz).segment_at(at_ms // 1000).offset_s != parse_run_at(local_text, "UTC")


def instant_of(local_zone: Zone, wall_s: int) -> int:
    """Convert local seconds to Unix seconds, using the first occurrence in a fold and the end of a gap."""
    at_s = max(wall_s - 2 * DAY_S, FIRST_S)
    while True:
        segment = local_zone.segment_at(at_s)
        if wall_s < segment.end_s + segment.offset_s or segment.end_s > LAST_S:
            return max(wall_s - segment.offset_s, segment.start_s)
        at_s = segment.end_s


def instant_text(at_ms: int) -> str:
    """Format Unix milliseconds as an RFC 3339 timestamp in UTC, omitting a zero fraction."""
    at_s, milliseconds = divmod(at_ms, 1000)
    text = (_NAIVE_EPOCH + timedelta(seconds=at_s)).isoformat()
    return f"{text}.{milliseconds:03}Z" if milliseconds else f"{text}Z"


def known_zone(name: str) -> Zone:
    """Return the zone with this IANA name. Raises InvalidSchedule for "tz" if the name is empty or unknown."""
    found = zone(name)
    if found is not None:
        return found
    reason = f"{quoted(name)} is not an IANA time zone, such as Europe/Berlin" if name else "a time zone is required"
    is_ambiguous = name.lower() in ("bst", "cst", "ist")  # Each is used in several countries.
    raise InvalidSchedule(field="tz", reason=reason, suggestion=_suggest_zone(name), is_example=is_ambiguous)


def _suggest_zone(name: str) -> str | None:
    """Suggest a zone for a UTC offset, an abbreviation, a city or a misspelled name, or UTC if there is no name."""
    offset = _OFFSET.fullmatch(name[:INSTANT_CHARACTERS_MAX].strip().replace("\N{MINUS SIGN}", "-"))
    if offset is not None:
        return _with_offset(int(f"{offset[1]}1") * (60 * int(offset[2]) + int(offset[3] or 0)))
    normalized = _normalize(name[:INSTANT_CHARACTERS_MAX])
    if normalized in _ABBREVIATIONS:
        return _ABBREVIATIONS[normalized]
    spellings = _spellings()
    for form in _typo_variants(normalized):
        if form in spellings:
            return spellings[form]
    return None if name else "UTC"


def _with_offset(minutes: int) -> str | None:
    """Return a zone with this UTC offset. `Etc/` names have an inverted sign: Etc/GMT-2 is UTC+2."""
    hours, rest = divmod(minutes, 60)
    if rest == 0 and hours and -12 <= hours <= 14:
        return f"Etc/GMT{-hours:+}"
    return _FRACTIONAL_OFFSETS.get(minutes) if minutes else "UTC"


@lru_cache(maxsize=1)
def _spellings() -> dict[str, str]:
    """Map normalized spellings to zone names. Full names take priority over cities, and exact matches over typos."""
    names = sorted(zone_names(), key=lambda name: (name.count("/") != 1, name))
    full_names = [(_normalize(name), name) for name in names]
    cities = [(_normalize(name.rpartition("/")[2]), name) for name in names]
    found: dict[str, str] = {}
    for text, name in full_names + cities:
        found.setdefault(text, name)
    for text, name in full_names + cities:
        for form in _typo_variants(text):
            found.setdefault(form, name)
    return found


def _normalize(text: str) -> str:
    retained = "".join(c for c in text.lower() if c.isalnum() or c in "+-")
    return re.sub("(?<=[a-z])[+-](?=[a-z])", "", retained)


def _typo_variants(text: str) -> list[str]:
    """Return the text and, if it is longer than four characters, each variant with one letter removed.

    Digits and signs are never removed, because that would name a different zone.
    """
    without = [text[:i] + text[i + 1 :] for i, c in enumerate(text) if c.isalpha()] if len(text) > 4 else []
    return [text, *without]


def _below(limit: int, text: str | None) -> int:
    number = int(text or 0)
    if number >= limit:
        raise ValueError(text)
    return number


def _invalid_timestamp(text: str, field: str, reason: str) -> InvalidSchedule:
    suggestion, is_exact = _suggest_timestamp(text)
    reason = f"{quoted(text)} {reason}"
    return InvalidSchedule(field=field, reason=reason, suggestion=suggestion, is_example=not is_exact)


def _suggest_timestamp(text: str) -> tuple[str, bool]:
    """Return a valid timestamp, and whether it is the instant that `text` means rather than one near it."""
    unix = _UNIX.fullmatch(text.strip())
    if unix is not None:
        return instant_text(int(unix[1]) * 1000), True
    found = _LOOSE_TIMESTAMP.match(text[:INSTANT_CHARACTERS_MAX].replace("\N{MINUS SIGN}", "-"))
    if found is None:
        return EXAMPLE_INSTANT, False
    date = found.group(1, 4, 5) if found[2] is None else found.group(1, 2, 3)
    given = year, month, day, hour, minute, second = tuple(int(part or 0) for part in date + found.group(6, 7, 8))
    year, month = min(max(year, 1970), 9000), min(max(month, 1), 12)
    day = min(max(day, 1), monthrange(year, month)[1])
    wall = datetime(year, month, day, min(hour, 23), min(minute, 59), min(second, 59), tzinfo=UTC)
    offset = _suggest_offset(*found.group(9, 10, 11, 12))
    # The rest of the text may be "PM" or the name of a zone.
    is_exact = wall.timetuple()[:6] == given and not text[found.end() :].strip() and bool(offset or not found[10])
    if hour == 24:  # 24:00 is midnight of the next day
        wall = wall.replace(hour=0) + timedelta(days=1)
    return wall.strftime("%Y-%m-%dT%H:%M:%S") + offset, is_exact


def _suggest_offset(utc: str | None, sign: str | None, hours: str | None, minutes: str | None) -> str:
    if utc is not None:
        return "Z"
    known = sign is not None and int(hours or 0) < 24 and int(minutes or 0) < 60
    return f"{sign}{hours}:{minutes or '00'}" if known else ""
