"""Crontab parsing. Follows Debian's cron, and also accepts what only cronie accepts; see crontab(5)."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

LINE_LENGTH_MAX = 8 * 1024
FIELDS = 5
BLANKS = " \t"

_ASSIGNMENT = re.compile(r"""(?P<name>"[^"=]+"|'[^'=]+'|[^\s="']+)[ \t]*=(?P<value>.*)""", re.DOTALL)
_COMMAND = re.compile(r"((?:\\.?|[^\\%])*)(?:%(.*))?", re.DOTALL)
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
    for number, raw in enumerate(text.split("\n"), 1):
        line = raw.removesuffix("\r").lstrip(BLANKS)
        if not line.strip() or line.startswith("#"):
            continue
        if len(line) > LINE_LENGTH_MAX:
            yield Entry(line=number, text=line[:40] + "…", error=f"line is longer than {LINE_LENGTH_MAX} characters")
        elif (assignment := _ASSIGNMENT.fullmatch(line)) is None:
            yield replace(_entry(number, line, is_system), environment=environment, trimmed=trimmed)
        elif (value := _value(assignment["value"].strip(BLANKS))) is None:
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
    words = re.split(r"[ \t]+", entry, maxsplit=words_before)
    command, stdin = _split_input(words.pop())
    if len(words) < words_before or not command.strip():
        parts = "a schedule" + (", a user" if is_system else "") + " and a command"
        return Entry(line=number, text=text, error=f"expected {parts}")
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
