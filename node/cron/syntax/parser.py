"""Schedule expression parser. It rejects any syntax on which cron implementations disagree."""

import re
from collections.abc import Mapping
from typing import NamedTuple

from node.base.durations import parse_duration, terms_of
from node.cron.syntax.errors import ParseError, quoted
from node.cron.syntax.fields import KINDS, Field, parse_field

EXPRESSION_CHARACTERS_MAX = 512
EVERY_S_MAX = 3660 * 86_400
NICKNAMES: Mapping[str, str] = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_EVERY = re.compile(r"@every[ \t]+(\S+)")
ZONE_PREFIX = re.compile(r"(?:CRON_)?TZ=(\S*)\s*", re.ASCII | re.IGNORECASE)


class Cron(NamedTuple):
    """A five-field expression."""

    minute: Field
    hour: Field
    day: Field
    month: Field
    weekday: Field

    @property
    def wildcard(self) -> bool:
        """True if the expression follows elapsed time across clock changes, False if it runs at fixed local times."""
        return self.minute.star or self.hour.star

    @property
    def both_days(self) -> bool:
        """True if a date must match both day fields, False if either is enough."""
        return self.day.star or self.weekday.star


class Every(NamedTuple):
    """An `@every` expression."""

    period_s: int
    is_in_days: bool = False
    """True if it is written in whole days or weeks, which can follow local time."""


def parse(text: str) -> Cron | Every:
    """Parse one expression, without checking that its dates exist. Raises ParseError."""
    check_characters(text)
    text = text.strip(" \t")
    if text.startswith("@"):
        nickname = text.lower()
        if nickname not in NICKNAMES:
            return _parse_every(text)
        text = NICKNAMES[nickname]
    if ZONE_PREFIX.match(text):
        raise ParseError("the time zone belongs in the tz field, not in the expression")
    fields = text.split()
    if len(fields) != len(KINDS):
        raise ParseError(_field_count_reason(len(fields)))
    return Cron(*(parse_field(kind, field_text) for kind, field_text in zip(KINDS, fields, strict=True)))


def check_characters(text: str) -> None:
    """Check the length and character set of an expression. Raises ParseError."""
    if len(text) > EXPRESSION_CHARACTERS_MAX:
        raise ParseError(f"must be at most {EXPRESSION_CHARACTERS_MAX} characters, got {len(text)}")
    if "\n" in text or "\r" in text:
        raise ParseError("must be a single line")
    for character in text:
        if not (" " <= character <= "~" or character == "\t"):
            raise ParseError(f"the character {quoted(character)} is not printable ASCII")


def _parse_every(text: str) -> Every:
    if not text.lower().startswith("@every"):
        raise ParseError(_invalid_nickname_reason(text))
    found = _EVERY.fullmatch(text.lower())
    if found is None or not (terms := terms_of(found[1])):
        raise ParseError(f"{quoted(text)} needs an interval with the units s, m, h, d or w, such as 90s or 1h30m")
    period_s = parse_duration(found[1])
    if not 1 <= period_s <= EVERY_S_MAX:
        raise ParseError(f"the interval must be between 1 second and {EVERY_S_MAX // 86_400} days, got {period_s}s")
    if not isinstance(period_s, int):
        raise ParseError(f"the interval must be a whole number of seconds, got {period_s}s")
    return Every(period_s, period_s % 86_400 == 0 and all(unit in ("d", "w") for _, unit in terms))


def _field_count_reason(fields: int) -> str:
    reason = f"expected 5 fields (minute hour day-of-month month day-of-week), got {fields}"
    if fields in (6, 7):
        return f"{reason}; there is no field for seconds or years"
    return f"{reason}; for example, 30 2 * * * means daily at 02:30"


def _invalid_nickname_reason(text: str) -> str:
    if text.lower() == "@reboot":
        return '"@reboot" is not supported because a cluster has no boot event; use a systemd unit'
    return f"{quoted(text)} is not a known nickname (expected one of {' '.join(NICKNAMES)} @every)"
