"""Suggested corrections for invalid expressions.

A suggestion is valid and means the same as the input: it corrects the spelling or uses other syntax for the same times.
If that is not possible, as for a value out of range, there is no suggestion.
"""

import re
import unicodedata
from collections.abc import Callable, Iterator
from decimal import Decimal
from difflib import get_close_matches
from itertools import islice

from node.cron.syntax.fields import DAY, KINDS, WEEKDAY, WEEKDAYS, FieldKind
from node.cron.syntax.parser import EXPRESSION_CHARACTERS_MAX, NICKNAMES, ZONE_PREFIX
from node.cron.syntax.steps import is_valid_item, replace_oversized_step, replace_oversized_steps

GUESSES_MAX = 16
Validator = Callable[[str], bool]
_NICKNAME_ALIASES = {
    "@secondly": "@every 1s",
    "@minutely": "* * * * *",
    "@every month": "@monthly",
    "@every weekday": "0 0 * * 1-5",
    "@every year": "@yearly",
    "@every_minute": "* * * * *",
    "@every_second": "@every 1s",
    "@fortnightly": "@every 14d",
    "@quarterly": "0 0 1 */3 *",
    "@weekdays": "0 0 * * 1-5",
    "@weekends": "0 0 * * 0,6",
    "@noon": "0 12 * * *",
}
_SYSTEMD_SHORTHANDS = {
    "minutely": "* * * * *",
    "weekly": "0 0 * * mon",
    "quarterly": "0 0 1 */3 *",
    **dict.fromkeys(("semiannually", "semi-annually", "biannually", "bi-annually"), "0 0 1 1,7 *"),
    "anually": "@yearly",
}
"""The words of systemd's OnCalendar that do not mean the same with an @ in front. @weekly is Sunday."""
_COMMENT = re.compile(r"\s#(?!\d).*$")
_PROGRAM = re.compile(r"[.~]?/[A-Za-z._]")
_CLOCK = re.compile(r"(\d{1,2})(?::(\d\d))?(?::00)?([ap]m)?", re.IGNORECASE)
_FULL_NAMES = (
    "sundays mondays tuesdays wednesdays thursdays fridays saturdays "
    "january february march april june july august september october november december"
)
_ENGLISH_INTERVAL = re.compile(r"every (?:\d+ ?)?[a-z]+", re.IGNORECASE)
_AMOUNT = re.compile(r"(\d{1,9}(?:\.\d{1,3})?)\s*([a-z]*)")
_UNIT_S = {
    spelling: unit_s
    for spellings, unit_s in {
        "s sec secs second seconds": 1,
        "m min mins minute minutes": 60,
        "h hr hrs hour hours": 3600,
        "d day days": 86_400,
        "w week weeks": 7 * 86_400,
    }.items()
    for spelling in spellings.split()
}
_NUMBER = r"\d{1,9}"
_SPAN = re.compile(rf"({_NUMBER}|[a-z]{{3}})-({_NUMBER}|[a-z]{{3}})(?:/({_NUMBER}))?")
# Each fix is applied to the result of the previous one.
_TYPO_FIXES = [
    (re.compile(r"\.0*$"), ""),
    (re.compile(r"(?<=[0-9a-z*])[;&+|]+(?=[0-9a-z*])"), ","),  # 1;2 means 1,2 and never 12
    (re.compile(r"^[\"'+]+|[\"'!]+$"), ""),  # !5 is a negation
    (re.compile(r"/{2,}"), "/"),
    (re.compile(r"-{2,}"), "-"),
    (re.compile(r"\*{2,}"), "*"),
    (re.compile(r"^/"), "*/"),
]
# Each fix is tried on its own.
_SYNTAX_FIXES = [
    (re.compile(r"^r(?=$|[/(])"), "h"),
    (re.compile(r"^w(\d+)$"), r"\1w"),
    (re.compile(r"^wl$"), "lw"),
    (re.compile(r"^l(\d)$"), r"\1l"),
]
_DAY_FIXES = [
    (re.compile(r"^(\d+)(?:st|nd|rd|th)$"), r"\1"),
    (re.compile(r"^l(\d+)$"), r"l-\1"),
    (re.compile(r"^(.+)-l$"), r"\1-31"),
]


def suggest_expression(text: str, is_valid: Validator) -> str | None:
    """Return the most likely correction of `text` that `is_valid` accepts, or None."""
    return next(filter(is_valid, islice(_guesses(text), GUESSES_MAX)), None)


def _guesses(text: str) -> Iterator[str]:
    lines = [line for line in map(plain_line, re.split(r"[\r\n]+", text[:EXPRESSION_CHARACTERS_MAX])) if line]
    joined = " ".join(lines)
    if len(lines) == 1 or len(joined.split()) == len(KINDS):
        yield from _line_guesses(joined)


def plain_line(line: str) -> str:
    """Convert a line to ASCII and strip any zone prefix and comment.

    Unknown symbols become a placeholder, so that the following fields keep their positions.
    """
    line = "".join(map(_ascii, line)).strip()
    prefix = ZONE_PREFIX.match(line)
    return _COMMENT.sub("", line[prefix.end() :] if prefix else line).strip()


def _ascii(character: str) -> str:
    if " " <= character <= "~":
        return character
    category = unicodedata.category(character)
    if category == "Pd" or character == "\N{MINUS SIGN}":
        return "-"
    if category in ("Pi", "Pf"):
        return '"'
    digit = unicodedata.decimal(character, None)
    plain = str(digit) if digit is not None else unicodedata.normalize("NFKC", character)
    if len(plain) == 1 and " " <= plain <= "~" and category != "No":  # "No" excludes superscript digits
        return plain
    if category == "Cf":
        return ""
    return "!" if character.isprintable() else " "


def _line_guesses(line: str) -> Iterator[str]:
    yield line
    fields = line.split()
    if line.startswith("@"):
        yield from _nickname_guesses(line.lower())
        return
    if _ENGLISH_INTERVAL.fullmatch(line):
        yield from _nickname_guesses("@" + line.lower())
    if len(fields) == 1:
        yield _SYSTEMD_SHORTHANDS.get(line.lower(), "@" + line.lower())
        yield from _clock_guesses(line, ["*"] * 3)
    if len(fields) > len(KINDS):
        if _PROGRAM.match(fields[5]):  # a crontab line that includes its command
            yield from _five_fields_guesses(fields[:5])
    elif len(fields) == len(KINDS):
        yield from _five_fields_guesses(fields)
    elif set(fields) == {"*"}:  # Otherwise the meaning depends on which fields are missing.
        yield "* * * * *"


def _five_fields_guesses(fields: list[str]) -> Iterator[str]:
    if fields[1] == "*":
        yield from _clock_guesses(fields[0], fields[2:])
    else:
        yield from _clock_guesses(fields[1], fields[2:], minute=fields[0])
    corrected = [_correct_field(kind, field) for kind, field in zip(KINDS, fields, strict=True)]
    if all(corrected):
        yield replace_oversized_steps(corrected) or ""


def _clock_guesses(text: str, days: list[str], minute: str | None = None) -> Iterator[str]:
    """Convert a time of day (8:00, 9pm, 17:30) to minute and hour fields. `minute` is a field that precedes it."""
    clock = _CLOCK.fullmatch(text)
    if clock is None or not (clock[2] or clock[3]) or (clock[3] and not 1 <= int(clock[1]) <= 12):
        return
    half, own_minute = (clock[3] or "").lower(), str(int(clock[2] or 0))
    hour = int(clock[1]) % 12 + 12 * (half == "pm") if half else int(clock[1])
    if minute is None or (minute == "*" and clock[2]):
        yield " ".join([own_minute, str(hour), *days])
    elif own_minute in ("0", minute):
        yield " ".join([minute, str(hour), *days])


def _nickname_guesses(line: str) -> Iterator[str]:
    if line.startswith("@every"):
        yield _NICKNAME_ALIASES.get(line, "")
        yield _every_guess(line.removeprefix("@every"))
        return
    word, *rest = line.split()
    if rest and not _PROGRAM.match(rest[0]):  # `@weekly monday` is not @weekly
        return
    yield _NICKNAME_ALIASES.get(word, word)
    # A typo changes about one letter. A prefix, as in @biweekly or @4weekly, changes the meaning.
    similar = [name for name in NICKNAMES if abs(len(name) - len(word)) <= 1 and word[1:].isalpha()]
    yield from get_close_matches(word, similar, n=1, cutoff=0.8)


def _every_guess(amounts: str) -> str:
    word = re.fullmatch(r"\s*([a-z]+)", amounts)
    if word and _abbreviated(word[1]) in WEEKDAYS:
        return f"0 0 * * {word[1][:3]}"
    if word and word[1] in _UNIT_S:
        amounts = f"1{word[1]}"
    found = _AMOUNT.findall(amounts)
    if not found or _AMOUNT.sub("", amounts).strip() or not all(unit in _UNIT_S for _, unit in found):
        return ""
    seconds = sum(Decimal(amount) * _UNIT_S[unit] for amount, unit in found)
    return f"@every {_period_text(int(seconds))}" if seconds == int(seconds) else ""


def _abbreviated(word: str) -> str:
    """Return the first three letters of the name of a day or a month, or else the word itself."""
    return word[:3] if any(name.startswith(word) for name in _FULL_NAMES.split()) else word


def _period_text(period_s: int) -> str:
    parts = []
    for unit, unit_s in (("d", 86_400), ("h", 3600), ("m", 60), ("s", 1)):
        count, period_s = divmod(period_s, unit_s)
        if count:
            parts.append(f"{count}{unit}")
    return "".join(parts)


# --- corrections within one field


def _correct_field(kind: FieldKind, text: str) -> str:
    """Return the field with each item corrected, or "" if one cannot be. Oversized steps remain."""
    if text == "?":
        return "*"
    items = dict.fromkeys(_correct_item(kind, item) for item in text.split(",") if item)
    return ",".join(items) if all(items) else ""


def _correct_item(kind: FieldKind, text: str) -> str:
    for guess in _item_guesses(kind, text):
        if all(is_valid_item(kind, replace_oversized_step(kind, item)) for item in guess.split(",")):
            return _restore_case(guess)
    return ""


def _item_guesses(kind: FieldKind, text: str) -> Iterator[str]:
    yield text
    plain = text.lower()
    for typo, replacement in _TYPO_FIXES:
        plain = typo.sub(replacement, plain)
    plain = re.sub(r"[a-z]{4,}", lambda word: _abbreviated(word[0]), plain)
    yield plain
    yield _weekdays_of_month(kind, plain)
    yield from _hashed(kind, plain)
    for spelling, replacement in _SYNTAX_FIXES + _DAY_FIXES * (kind is DAY):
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


def _weekdays_of_month(kind: FieldKind, text: str) -> str:
    """Expand `1-3#2` to `1#2,2#2,3#2`."""
    found = re.fullmatch(r"(.*-.*)#(\d)", text)
    if kind is not WEEKDAY or found is None:
        return ""
    days = re.fullmatch(r"(\d)-(\d)", _span(kind, found[1]))
    return ",".join(f"{day}#{found[2]}" for day in range(int(days[1]), int(days[2]) + 1)) if days else ""


def _span(kind: FieldKind, text: str) -> str:
    """Correct a range that wraps around, and convert its names to numbers."""
    found = _SPAN.fullmatch(text)
    ends = (
        [] if found is None else [int(end) if end.isdigit() else kind.names.get(end, -1) for end in found.group(1, 2)]
    )
    if found is None or not all(kind.first <= end <= kind.last for end in ends):
        return ""
    first, last, step = ends[0], ends[1], int(found[3] or 1)
    if kind is WEEKDAY and last == 0 and first > 0:
        last = 7
    if last < first and step:
        return _wrapped(kind, first, last, step)
    return f"{first}-{last}" + (f"/{step}" if found[3] else "")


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


def _restore_case(text: str) -> str:
    """Restore the conventional upper case of H, L and W: 15W, L, 5L, friL, H/15."""
    text = re.sub(r"^([a-z]{3})l$", r"\1L", text)
    return re.sub(r"(?<![a-z])[hlw]+(?![a-z])", lambda letters: letters[0].upper(), text)
