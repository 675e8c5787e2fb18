"""Parse and format times."""

import re
from datetime import UTC, datetime, time, timedelta

from node.base.clock import SystemClock
from node.base.durations import UNITS_S, parse_duration, terms_of

_TIME_OF_DAY = re.compile(r"\d\d?:\d\d(:\d\d)?", re.ASCII)
_ZONE_NAME = re.compile(r"(.+\d) ([A-Za-z]{2,5})", re.ASCII)


def format_relative(time: str) -> str:
    """Format an RFC 3339 time by its approximate distance from now, as in "5m ago" or "in 2d"."""
    ahead_s = datetime.fromisoformat(time).timestamp() - SystemClock().wall_ms() / 1000
    name = next((name for name in "dhm" if abs(ahead_s) >= 2 * UNITS_S[name]), "s")
    distance = f"{abs(ahead_s) // float(UNITS_S[name]):.0f}{name}"
    return f"in {distance}" if ahead_s > 0 else f"{distance} ago"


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
        elif terms_of(ago):
            moment = now - timedelta(seconds=parse_duration(ago))
        elif text == "yesterday" or _TIME_OF_DAY.fullmatch(clock := text.removeprefix("yesterday ")):
            day = now.astimezone().date() - timedelta(days=text.startswith("yesterday"))
            moment = datetime.combine(day, time() if text == "yesterday" else time(*map(int, clock.split(":"))))  # type: ignore[arg-type]
        elif found := _ZONE_NAME.fullmatch(text):
            moment = _in_named_zone(found[1], found[2])
        else:
            moment = datetime.fromisoformat(text.upper())
        return (moment if moment.tzinfo else moment.astimezone()).isoformat().replace("+00:00", "Z")
    except OverflowError, OSError:
        raise ValueError(f"{text!r} is out of range") from None


def parse_end(text: str) -> str:
    """Return a duration unchanged, or else like `parse_time`, with a time of day at its next occurrence."""
    if terms_of(text):
        return text
    if _TIME_OF_DAY.fullmatch(clock := text.removeprefix("tomorrow ")):
        now = datetime.fromtimestamp(SystemClock().wall_ms() // 1000, UTC).astimezone()
        at = time(*map(int, clock.split(":")))  # type: ignore[arg-type]
        text = f"{now.date() + timedelta(days=clock != text or at <= now.time())} {at}"
    return parse_time(text)


def _in_named_zone(text: str, name: str) -> datetime:
    """Parse a time in UTC, or in the local zone if that has the abbreviation `name` at that time. Raises ValueError."""
    wall = datetime.fromisoformat(parse_time(text) if _TIME_OF_DAY.fullmatch(text) else text).replace(tzinfo=None)
    for moment in (wall.replace(tzinfo=UTC), wall.astimezone(), wall.replace(fold=1).astimezone()):
        if moment.tzname() == name:
            return moment
    raise ValueError(f"{name} is not the local time zone")


def format_elapsed(seconds: float) -> str:
    """Format a measured time, such as 12ms, 4.2s, 3m05s or 26h10m."""
    if seconds < 60:
        return f"{seconds * 1000:.0f}ms" if seconds < 1 else f"{seconds:.1f}s"
    minutes, rest = divmod(int(seconds), 60)
    return f"{minutes}m{rest:02}s" if minutes < 60 else f"{minutes // 60}h{minutes % 60:02}m"
