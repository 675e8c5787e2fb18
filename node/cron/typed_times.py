"""Times as people type them into a form. A time that is not exactly one instant is refused, never guessed."""

import re
from datetime import UTC, datetime, timedelta, timezone

from node.cron.rfc3339 import known_zone
from node.cron.syntax.errors import InvalidSchedule, quoted
from node.cron.tzif import DAY_S
from node.cron.zones import Zone

_TYPED = re.compile(r"\d{4}-\d\d-\d\d([T ]\d\d:\d\d(:\d\d(\.\d{1,9})?)?( ?(Z|[+-]\d\d:\d\d))?)?", re.ASCII)
_SHOWN = re.compile(r"(\d\d) ([A-Z]{3})T? (\d{4}),( .+)", re.ASCII)
"""The form in which the dashboard shows times, which people copy. Browsers shorten September to Sept."""
_MONTHS = ("JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC")
_YEARS = range(1970, 9990)
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def parse_typed_time(text: str, tz: str) -> int:
    """Return a time in Unix milliseconds. Without an offset it is in `tz`, and a date alone means its midnight.

    Raise InvalidSchedule for "text" or for "tz".
    """
    local_zone = known_zone(tz)
    moment = _read(" ".join(text.upper().split()))
    if moment.tzinfo is None:
        moment = _only_instant(moment, local_zone, tz)
    return (moment - _EPOCH) // timedelta(milliseconds=1)


def _read(text: str) -> datetime:
    if (shown := _SHOWN.fullmatch(text)) and shown[2] in _MONTHS:
        day, month, year, time = shown.groups()
        text = f"{year}-{_MONTHS.index(month) + 1:02}-{day}{time}"
    if not _TYPED.fullmatch(text):
        raise _refused("must be a time such as 2030-01-31 18:00")
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise _refused(f"{quoted(text)} is not a valid date and time") from None
    if moment.year not in _YEARS:
        raise _refused(f"must be in the years {_YEARS[0]} to {_YEARS[-1]}")
    return moment


def _only_instant(wall: datetime, local_zone: Zone, tz: str) -> datetime:
    """Return a local time with its offset. Raise InvalidSchedule if a clock change skips or repeats it."""
    wall_s = (wall.replace(tzinfo=UTC) - _EPOCH) // timedelta(seconds=1)
    nearby_s = {local_zone.segment_at(wall_s + shift_s).offset_s for shift_s in (-DAY_S, 0, DAY_S)}
    offsets_s = [offset_s for offset_s in nearby_s if local_zone.segment_at(wall_s - offset_s).offset_s == offset_s]
    instants = sorted(wall.replace(tzinfo=timezone(timedelta(seconds=offset_s))) for offset_s in offsets_s)
    if not instants:
        raise _refused(f"{wall} does not exist in {tz}, because the clocks skip it; enter an earlier or later time")
    if len(instants) > 1:
        raise _refused(f"{wall} occurs twice in {tz}; enter {instants[0]} for the first time, or {instants[1]}")
    return instants[0]


def _refused(reason: str) -> InvalidSchedule:
    return InvalidSchedule(field="text", reason=reason)
