"""Crontab parsing. Follows Debian's cron, and also accepts what only cronie accepts; see crontab(5)."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from node.base.text import SPACE_LOOK_ALIKES

LINE_LENGTH_MAX = 8 * 1024
FIELDS = 5
BLANKS = " \t"
SEPARATORS = BLANKS + SPACE_LOOK_ALIKES
"""Lines from web pages have look-alikes of a space. Between fields, they can only mean a space."""

_ASSIGNMENT = re.compile(rf"""(?P<name>"[^"=]+"|'[^'=]+'|[^\s="']+)[{SEPARATORS}]*=(?P<value>.*)""", re.DOTALL)
_COMMAND = re.compile(r"((?:\\.?|[^\\%])*)(?:%(.*))?", re.DOTALL)
_QUOTED_OR_COMMENT = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*"|[ \t]#.*""")
_INPUT_ESCAPES = re.compile(r"\\%|%")


@dataclass(frozen=True, kw_only=True, slots=True)
class Entry:
    """A crontab entry. `command` is the shell command; `environment` holds the variables assigned above it."""

    line: int
    text: str
    schedule: str = ""
    user: str | None = None
    command: str = ""
    stdin: str = ""
    environment: dict[str, str] = field(default_factory=dict)
    trimmed: frozenset[str] = frozenset()
    """Variables whose values cronie would read differently; see `_trim`."""
    error: str | None = None
    """Reason why the line cannot be read."""


def read_crontab(text: str, *, is_system: bool) -> Iterator[Entry]:
    """Yield the entries of a crontab in order. With `is_system`, each has a user field, as in /etc/crontab."""
    environment: dict[str, str] = {}
    trimmed: frozenset[str] = frozenset()
    # splitlines() would also split a command at a form feed or a Unicode line separator.
    line_break = "\n" if "\n" in text else "\r"
    for number, raw in enumerate(text.split(line_break), 1):
        line = raw.removesuffix("\r").lstrip(SEPARATORS + "\ufeff")
        if not line.strip() or line.startswith("#"):
            continue
        if len(line) > LINE_LENGTH_MAX:
            yield Entry(line=number, text=line[:40] + "…", error=f"line is longer than {LINE_LENGTH_MAX} characters")
        elif (assignment := _ASSIGNMENT.fullmatch(line)) is None:
            yield replace(_entry(number, line, is_system), environment=environment, trimmed=trimmed)
        elif (value := _value(assignment["value"].strip(SEPARATORS))) is None:
            error = "a quoted value must end at its closing quote; comments need their own line"
            yield Entry(line=number, text=assignment["name"] + "=…", error=error)
        else:
            name = assignment["name"].strip("\"'")
            environment = environment | {name: _trim(value)}
            trimmed = trimmed - {name} if environment[name] == value else trimmed | {name}


def _value(text: str) -> str | None:
    """Return the value of an assignment, or None if its quotes are invalid. Cron expands nothing in it."""
    if not text.startswith(("'", '"')):
        return text
    value, closed, rest = text[1:].partition(text[0])
    return value if closed and not rest else None


def _trim(value: str) -> str:
    """Remove trailing blanks and a second pair of quotes, as Debian's cron does despite crontab(5)."""
    value = value.rstrip(BLANKS)
    return value[1:-1] if len(value) > 1 and value[0] == value[-1] and value[0] in "'\"" else value


def _entry(number: int, text: str, is_system: bool) -> Entry:
    # A leading dash only disables cron's own logging.
    entry = text.removeprefix("-")
    words_before = (1 if entry.startswith("@") else FIELDS) + is_system
    words = re.split(f"[{SEPARATORS}]+", entry, maxsplit=words_before)
    command, stdin = _split_input(words.pop())
    if len(words) < words_before or not command.strip():
        parts = "a schedule" + (", a user" if is_system else "") + " and a command"
        return Entry(line=number, text=text, error=f"expected {parts}")
    if set(SPACE_LOOK_ALIKES) & set(_QUOTED_OR_COMMENT.sub("", command)):
        error = (
            "the command has a no-break or full-width space, at which the shell does not split words; "
            "replace it with a plain space, or quote it"
        )
        return Entry(line=number, text=text, error=error)
    user = words.pop() if is_system else None
    schedule = " ".join(words)
    return Entry(line=number, text=text, schedule=schedule, user=user, command=command, stdin=stdin)


def _split_input(text: str) -> tuple[str, str]:
    r"""Return the command and its standard input, which follows the first unescaped %.

    In the command, `\%` is % and `\\` is one backslash. In the input, `\%` is % and every other % is a line break.
    """
    found = _COMMAND.fullmatch(text)
    assert found is not None
    stdin = _INPUT_ESCAPES.sub(lambda escape: "\n" if escape[0] == "%" else "%", found[2] or "")
    return re.sub(r"\\([\\%])", r"\1", found[1]), stdin if stdin.endswith("\n") or not stdin else stdin + "\n"
