"""Suggested corrections for invalid expressions.

Candidates are generated in order of likelihood. The first one that passes validation is returned, so a suggestion is
always valid.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Callable, Iterator
from difflib import get_close_matches

from node.cron.syntax.errors import ParseError
from node.cron.syntax.fields import HOUR, KINDS, MINUTE, WEEKDAY, WEEKDAYS, FieldKind, parse_field, parse_item
from node.cron.syntax.parser import EVERY_S_MAX, EXPRESSION_CHARACTERS_MAX, NICKNAMES

EXAMPLE = "0 2 * * *"
GUESSES_MAX = 16
Validator = Callable[[str], bool]
_NICKNAME_ALIASES = {
    "@reboot": "@hourly",
    "@secondly": "@every 1s",
    "@minutely": "* * * * *",
    "@every month": "@monthly",
    "@every weekday": "0 0 * * 1-5",
    "@every year": "@yearly",
    "@every_minute": "* * * * *",
    "@every_second": "@every 1s",
    "@fortnightly": "@every 14d",
    "@biweekly": "@every 14d",
    "@quarterly": "0 0 1 */3 *",
    "@weekdays": "0 0 * * 1-5",
    "@weekends": "0 0 * * 0,6",
    "@noon": "0 12 * * *",
}
_ZONE_PREFIX = re.compile(r"^(?:CRON_)?TZ=\S*\s*", re.IGNORECASE)
_COMMENT = re.compile(r"\s#(?!\d).*$")
_CRON_ITEM = r"(?:[-0-9*?/#()~LWHR]+|[A-Za-z]{3}(?:-[A-Za-z]{3})?(?:#\d|L)?)"
_CRON_LIKE = re.compile(rf"{_CRON_ITEM}(?:,{_CRON_ITEM})*")
_YEARS = re.compile(r"(?:19|20)\d\d\S*")
_CLOCK = re.compile(r"(\d{1,2})(?::(\d\d))?(?::\d\d)?([ap]m)?", re.IGNORECASE)
_ENGLISH_INTERVAL = re.compile(r"every (?:\d+ ?)?[a-z]+", re.IGNORECASE)
_AMOUNT = re.compile(r"(\d{1,9}(?:\.\d{1,3})?)\s*([a-z]*)")
_DAY_S = 86_400.0
_AMOUNT_S = {"ms": 0.001, "mo": 30 * _DAY_S, "": 60.0, "s": 1.0, "m": 60.0, "h": 3600.0}
_AMOUNT_S |= {"d": _DAY_S, "w": 7 * _DAY_S, "y": 365 * _DAY_S}
_NUMBER = r"\d{1,9}"
_SPAN = re.compile(rf"(\*|{_NUMBER}|[a-z]{{3}})(?:-({_NUMBER}|[a-z]{{3}}))?(?:/({_NUMBER}))?")
# Each fix is applied to the result of the previous one.
_TYPO_FIXES = [
    (re.compile(r"\.\d*|_"), ""),
    (re.compile(r"^(\d+)(?:st|nd|rd|th)$"), r"\1"),
    (re.compile(r"(?<=[0-9a-z*])[^-0-9a-z*?,/#()~]+(?=[0-9a-z*])"), ","),  # 1;2 means 1,2 and never 12
    (re.compile(r"[^-0-9a-z*?,/#()~]"), ""),
    (re.compile(r"/{2,}"), "/"),
    (re.compile(r"/-"), "/"),
    (re.compile(r"(/\d+)\D.*$"), r"\1"),
    (re.compile(r"/[a-z].*$"), ""),
    (re.compile(r"-{2,}"), "-"),
    (re.compile(r"^([^-]+)-.*-([^-]+)$"), r"\1-\2"),
    (re.compile(r"^-|[-/]$"), ""),
    (re.compile(r"\*{2,}"), "*"),
    (re.compile(r"^[/?]"), "*/"),
]
# Each fix is tried on its own.
_SYNTAX_FIXES = [
    (re.compile(r"^r(?=$|[/(])"), "h"),
    (re.compile(r"^w(\d+)$"), r"\1w"),
    (re.compile(r"^wl$"), "lw"),
    (re.compile(r"^l(\d)$"), r"\1l"),
    (re.compile(r"^l(\d+)$"), r"l-\1"),
    (re.compile(r"^(l(?:-\d+)?)[^-\d].*$"), r"\1"),
    (re.compile(r"^l-\d+$"), "l"),
    (re.compile(r"^(\d+)w.+$"), r"\1w"),
    (re.compile(r"^(\w+)#0*$"), r"\1#1"),
    (re.compile(r"^(\w+)#.*$"), r"\1l"),
    (re.compile(r"^(?:.*-)?l$"), "6l"),
    (re.compile(r"^(.+)-l$"), r"\1-31"),
    (re.compile(r"^h.*$|^.*~.*$"), "h"),
    (re.compile(r"^\?.*$"), "*"),
]


def suggest_expression(text: str, is_valid: Validator) -> str:
    """Return the most likely correction of `text` that `is_valid` accepts, or EXAMPLE."""
    for _, guess in zip(range(GUESSES_MAX), _guesses(text, is_valid), strict=False):
        if is_valid(guess):
            return guess
    return EXAMPLE


def _guesses(text: str, is_valid: Validator) -> Iterator[str]:
    lines = [line for line in map(_plain, re.split(r"[\r\n]+", text[:EXPRESSION_CHARACTERS_MAX])) if line]
    joined = " ".join(lines)
    if len(lines) > 1 and len(joined.split()) == len(KINDS):
        yield from _line_guesses(joined, is_valid)
    for line in lines:
        yield from _line_guesses(line, is_valid)


def _plain(line: str) -> str:
    """Convert a line to ASCII and strip any zone prefix and comment.

    Unknown symbols become a placeholder, so that the following fields keep their positions.
    """
    return _COMMENT.sub("", _ZONE_PREFIX.sub("", "".join(map(_ascii, line)).strip())).strip()


def _ascii(character: str) -> str:
    if " " <= character <= "~":
        return character
    category = unicodedata.category(character)
    if category == "Pd" or character == "\N{MINUS SIGN}":
        return "-"
    digit = unicodedata.decimal(character, None)
    plain = str(digit) if digit is not None else unicodedata.normalize("NFKC", character)
    if len(plain) == 1 and " " <= plain <= "~" and category != "No":  # "No" excludes superscript digits
        return plain
    if category == "Cf":
        return ""
    return "!" if character.isprintable() else " "


def _line_guesses(line: str, is_valid: Validator) -> Iterator[str]:
    yield line
    fields = line.split()
    if line.startswith("@"):
        yield from _nickname_guesses(line.lower())
        return
    if _ENGLISH_INTERVAL.fullmatch(line):
        yield from _nickname_guesses("@" + line.lower())
    if len(fields) == 1:
        yield "@" + line.lower()
        yield from _clock_guesses(line, ["*"] * 3)
    if len(fields) > len(KINDS):
        yield from _many_fields_guesses(fields, is_valid)
    elif len(fields) == len(KINDS):
        yield from _five_fields_guesses(fields)
    elif fields:
        yield " ".join(fields + ["*"] * (len(KINDS) - len(fields)))


def _five_fields_guesses(fields: list[str]) -> Iterator[str]:
    yield from _period_guesses(fields)
    if fields[1] == "*":
        yield from _clock_guesses(fields[0], fields[2:])
    else:
        yield from _clock_guesses(fields[1], fields[2:], minute=fields[0])
    minute, hour, day, month, weekday = (_correct_field(kind, field) for kind, field in zip(KINDS, fields, strict=True))
    for days in (f"{day} {month} {weekday}", f"{day} {month} *", f"L {month} {weekday}", f"* {month} {weekday}"):
        yield f"{minute} {hour} {days}"


def _period_guesses(fields: list[str]) -> Iterator[str]:
    """Suggest `@every` for a step that exceeds its field, such as 90 minutes, 36 hours or 45 days."""
    for index, (most, unit) in enumerate([(60, "m"), (24, "h"), (31, "d")]):
        step = re.fullmatch(r"\*/(\d{2,4})", fields[index])
        alone = all(field.isdigit() for field in fields[:index]) and fields[index + 1 :] == ["*"] * (4 - index)
        if step and alone and int(step[1]) > most:
            yield f"@every {int(step[1])}{unit}"


def _clock_guesses(text: str, days: list[str], minute: str = "*") -> Iterator[str]:
    """Convert a time of day (8:00, 9pm, 17:30) to minute and hour fields."""
    clock = _CLOCK.fullmatch(text)
    if clock is None or not (clock[2] or clock[3]):
        return
    half = (clock[3] or "").lower()
    hour = int(clock[1]) % 12 + 12 * (half == "pm") if half else int(clock[1])
    yield " ".join([str(int(clock[2] or 0)) if minute == "*" else minute, str(hour), *days])


def _many_fields_guesses(fields: list[str], is_valid: Validator) -> Iterator[str]:
    if not _CRON_LIKE.fullmatch(fields[5]):  # a crontab line that includes its command
        yield " ".join(fields[:5])
        return
    if len(fields) > 7:
        return
    stepped = re.fullmatch(r"\*/(\d{1,2})", fields[0])
    if fields[1:] == ["*"] * (len(fields) - 1) and (stepped or fields[0] == "*"):
        yield f"@every {int(stepped[1]) if stepped else 1}s"
    if len(fields) == 7:
        if fields[0] in ("0", "00") and (fields[6] in ("*", "?") or _YEARS.fullmatch(fields[6])):
            yield " ".join(fields[1:6])
    elif _YEARS.fullmatch(fields[5]):  # the sixth field is a year, so there is no seconds field
        yield " ".join(fields[:5])
    else:
        yield from _without_seconds(fields, is_valid)
    yield "@every 10s"


def _without_seconds(fields: list[str], is_valid: Validator) -> Iterator[str]:
    """Suggest a six-field expression without its seconds field, if that is clearly the first or last and is 0."""
    readings = [(fields[0], " ".join(fields[1:])), (fields[5], " ".join(fields[:5]))]
    possible = [reading for reading in readings if _is_valid_field(MINUTE, reading[0]) and is_valid(reading[1])]
    if len(possible) == 1 and possible[0][0] in ("0", "00"):
        yield possible[0][1]


def _nickname_guesses(line: str) -> Iterator[str]:
    if line.startswith("@every"):
        yield _NICKNAME_ALIASES.get(line, "")
        yield _every_guess(line.removeprefix("@every"))
        return
    word = line.split()[0]
    yield _NICKNAME_ALIASES.get(word, word)
    yield from get_close_matches(word, NICKNAMES, n=1)
    yield "@daily"


def _every_guess(amounts: str) -> str:
    word = re.fullmatch(r"\s*([a-z]+)", amounts)
    if word and word[1][:3] in WEEKDAYS:
        return f"0 0 * * {word[1][:3]}"
    if word and word[1][:1] in _AMOUNT_S:
        amounts = f"1{word[1]}"
    seconds = sum(float(amount) * _unit_s(unit) for amount, unit in _AMOUNT.findall(amounts))
    if not seconds:
        return "@every 1h"
    return "@every " + _period_text(max(1, min(round(seconds), EVERY_S_MAX)))


def _unit_s(unit: str) -> float:
    return next((_AMOUNT_S[known] for known in (unit, unit[:2], unit[:1]) if known in _AMOUNT_S), 60.0)


def _period_text(period_s: int) -> str:
    parts = []
    for unit, unit_s in (("d", 86_400), ("h", 3600), ("m", 60), ("s", 1)):
        count, period_s = divmod(period_s, unit_s)
        if count:
            parts.append(f"{count}{unit}")
    return "".join(parts)


# --- corrections within one field


def _correct_field(kind: FieldKind, text: str) -> str:
    """Return the field unchanged if it is valid, otherwise the closest valid field or a default."""
    if _is_valid_field(kind, text):
        return text
    items = dict.fromkeys(_correct_item(kind, item) for item in text.split(","))
    corrected = ",".join(item for item in items if item)
    if corrected and _is_valid_field(kind, corrected):
        return corrected
    return "0" if kind in (MINUTE, HOUR) else "*"


def _correct_item(kind: FieldKind, text: str) -> str:
    """Return a valid replacement for one list item, or "" if there is none."""
    for guess in _item_guesses(kind, text):
        if guess and all(_is_valid_item(kind, item) for item in guess.split(",")):
            return _restore_case(guess)
    return ""


def _item_guesses(kind: FieldKind, text: str) -> Iterator[str]:
    yield text
    plain = text.lower()
    for typo, replacement in _TYPO_FIXES:
        plain = typo.sub(replacement, plain)
    plain = re.sub(r"[a-z]{4,}", lambda word: word[0][:3] if word[0][:3] in kind.names else word[0], plain)
    yield plain
    yield _weekdays_of_month(kind, plain)
    yield from _hashed(kind, plain)
    for spelling, replacement in _SYNTAX_FIXES:
        if spelling.search(plain):
            yield spelling.sub(replacement, plain)
    yield _span(kind, plain)


def _hashed(kind: FieldKind, text: str) -> Iterator[str]:
    """Convert cronie's random `a~b` and `a~b/n` to the stable `H(a-b)` and `H(a-b)/n`."""
    ends = re.fullmatch(r"(\w*)~(\w*)(/\d+)?(?:/.*)?", text)
    if ends is None:
        return
    span = f"({ends[1] or kind.first}-{ends[2] or kind.last})" if ends[1] or ends[2] else ""
    yield f"h{span}{ends[3] or ''}"
    yield f"h{span}"


def _weekdays_of_month(kind: FieldKind, text: str) -> str:
    """Expand `1-3#2` to `1#2,2#2,3#2`."""
    found = re.fullmatch(r"(.*-.*)#(\d)", text)
    if kind is not WEEKDAY or found is None:
        return ""
    days = _numbers(kind, _span(kind, found[1]))
    return ",".join(f"{day}#{found[2]}" for day in days)


def _numbers(kind: FieldKind, text: str) -> list[int]:
    span = re.fullmatch(r"(\d)-(\d)", text)
    return list(range(int(span[1]), int(span[2]) + 1)) if span else []


def _span(kind: FieldKind, text: str) -> str:
    """Correct out-of-range numbers in a value, range or step."""
    found = _SPAN.fullmatch(text)
    if found is None or not all(_known(kind, end) for end in found.groups()[:2]):
        return ""
    if found[1] == "*":
        return _stepped(kind, kind.first, kind.last, found[3], bare="*")
    first = _number(kind, found[1], alone=found[2] is None)
    last = _number(kind, found[2] or found[1], alone=found[2] is None)
    if found[2] is None and found[3] is not None:
        last = kind.last
    if kind is WEEKDAY and last == 0 and first > 0:
        last = 7
    if last < first:
        return _wrapped(kind, first, last, int(found[3] or 1) or 1)
    return _stepped(kind, first, last, found[3], bare=str(first) if first == last else f"{first}-{last}")


def _stepped(kind: FieldKind, first: int, last: int, step: str | None, *, bare: str) -> str:
    if step is None or int(step) == 0:
        return bare
    # Implementations that accept an oversized step match only the first value.
    return f"{bare}/{int(step)}" if int(step) <= last - first else str(first)


def _wrapped(kind: FieldKind, first: int, last: int, step: int) -> str:
    """Rewrite a range that wraps around the end of its field as two ranges or a list of values."""
    end = 6 if kind is WEEKDAY else kind.last
    if step == 1:
        return f"{_range(first, end)},{_range(kind.first, last)}" if first <= end else _range(kind.first, last)
    size = end - kind.first + 1
    values = {(value - kind.first) % size + kind.first for value in range(first, last + size + 1, step)}
    return ",".join(map(str, sorted(values)))


def _range(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"


def _known(kind: FieldKind, text: str | None) -> bool:
    return text is None or text == "*" or text.isdigit() or text in kind.names


def _number(kind: FieldKind, text: str, *, alone: bool) -> int:
    if text in kind.names:
        return kind.names[text]
    number = int(text)
    if alone and number == kind.last + 1 and kind in (MINUTE, HOUR):
        return 0  # hour 24 or minute 60
    return min(max(number, kind.first), kind.last)


def _restore_case(text: str) -> str:
    """Restore the conventional upper case of H, L and W: 15W, L, 5L, friL, H/15."""
    text = re.sub(r"^([a-z]{3})l$", r"\1L", text)
    return re.sub(r"(?<![a-z])[hlw]+(?![a-z])", lambda letters: letters[0].upper(), text)


def _is_valid_item(kind: FieldKind, item: str) -> bool:
    try:
        parse_item(kind, item)
    except ParseError:
        return False
    return True


def _is_valid_field(kind: FieldKind, text: str) -> bool:
    try:
        parse_field(kind, text)
    except ParseError:
        return False
    return True
