"""Crontab parsing and job naming. Follows Vixie cron, cronie and Debian cron; see crontab(5)."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import PurePosixPath

LINE_LENGTH_MAX = 8 * 1024
FIELDS = 5

_ASSIGNMENT = re.compile(r"""\s*(?P<name>"[^"]+"|'[^']+'|[^\s="'#]+)\s*=\s*(?P<value>.*?)\s*\Z""")
_PERCENT = re.compile(r"(?<!\\)%")


@dataclass(frozen=True, kw_only=True, slots=True)
class Entry:
    """A crontab entry. `command` is the shell command; `environment` holds the variables assigned above it."""

    line: int
    text: str
    schedule: str = ""
    user: str | None = None
    command: str = ""
    environment: dict[str, str] = field(default_factory=dict)
    error: str | None = None
    """Reason why the entry cannot be imported. If set, `schedule` and `command` may be empty."""


def read_crontab(text: str, *, is_system: bool) -> Iterator[Entry]:
    """Yield the entries of a crontab in order. With `is_system`, each has a user field, as in /etc/crontab."""
    environment: dict[str, str] = {}
    # splitlines() would also split a command at a form feed or a Unicode line separator.
    for number, line in enumerate(text.split("\n"), 1):
        stripped = line.strip()
        if not stripped or stripped.startswith("#"):
            continue
        if len(line) > LINE_LENGTH_MAX:
            shown = stripped[:40] + "…"
            yield Entry(line=number, text=shown, error=f"line is longer than {LINE_LENGTH_MAX} characters")
            continue
        assignment = _ASSIGNMENT.fullmatch(line)
        if assignment is not None:
            environment = environment | {_unquoted(assignment["name"]): _unquoted(assignment["value"])}
            continue
        yield _entry(number, stripped, is_system, environment)


def _unquoted(text: str) -> str:
    return text[1:-1] if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'" else text


def _entry(number: int, text: str, is_system: bool, environment: dict[str, str]) -> Entry:
    # A leading dash only disables cron's own logging.
    entry = text.removeprefix("-")
    words_before = (1 if entry.startswith("@") else FIELDS) + is_system
    words = entry.split(None, words_before)
    if len(words) <= words_before:
        parts = "a schedule" + (", a user" if is_system else "") + " and a command"
        return Entry(line=number, text=text, error=f"expected {parts}")
    command = words.pop()
    user = words.pop() if is_system else None
    plain, has_input = _split_input(command)
    return Entry(
        line=number,
        text=text,
        schedule=" ".join(words),
        user=user,
        command=plain,
        environment=environment,
        error=_unsupported_reason(words[0], plain, has_input=has_input),
    )


def _split_input(command: str) -> tuple[str, bool]:
    """Return the command up to the first unescaped %, and whether standard input follows it."""
    parts = _PERCENT.split(command, 1)
    return parts[0].replace("\\%", "%").strip(), len(parts) > 1


def _unsupported_reason(first: str, command: str, *, has_input: bool) -> str | None:
    if first.lower() == "@reboot":
        return "@reboot is not supported; keep per-machine startup tasks in cron or systemd"
    if has_input:
        return r"% (standard input) is not supported; use printf '…\n' | command, or \% for a literal percent sign"
    if "run-parts" in command.split():
        return "run-parts reads a directory on one machine; keep it in cron, or import each script as its own entry"
    if command.startswith("-"):
        return "OpenBSD-style options before the command are not supported; remove them"
    if not command:
        return "missing command"
    return None


NAME_LENGTH_MAX = 60
_PREPARATIONS = frozenset({"cd", "test", "[", "[[", "export", "sleep", "true", "set", "umask", ".", "source", "mkdir"})
_WRAPPERS = {
    **dict.fromkeys(("nohup", "exec", "time", "chronic", "cronic", "setsid", "command"), (frozenset[str](), 0)),
    "env": (frozenset({"-u", "-C"}), 0),
    "nice": (frozenset({"-n"}), 0),
    "ionice": (frozenset({"-c", "-n"}), 0),
    "sudo": (frozenset({"-u", "-g", "-h"}), 0),
    "timeout": (frozenset({"-k", "-s"}), 1),
    "flock": (frozenset({"-w", "-E"}), 1),
    "systemd-cat": (frozenset({"-t", "-p"}), 0),
}
"""Programs that run another command, mapped to their options that take a value and their operand count."""
_INTERPRETERS = re.compile(r"(?:ba|da|z|k)?sh|(?:python|perl|ruby|php|node)[\d.]*")
_SEPARATORS = frozenset({"&&", "||", ";", "|", "&", "(", ")", "{", "}"})
_EXTENSIONS = frozenset({".sh", ".py", ".pl", ".rb", ".php", ".js"})


def job_name(command: str) -> str:
    """Derive a job name from a command: 'cd /srv && nice -n 5 python3 /opt/report.py --full' gives 'report'."""
    try:
        lexer = shlex.shlex(command, posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        words = list(lexer)
    except ValueError:
        words = command.split()
    found = [program for part in _parts(words) if (program := _program(part))]
    main = next((program for program in found if program not in _PREPARATIONS), found[0] if found else "job")
    path = PurePosixPath(main)
    base = path.stem if path.suffix in _EXTENSIONS else path.name
    return re.sub(r"[^A-Za-z0-9_.-]+", "-", base).strip("-.")[:NAME_LENGTH_MAX] or "job"


def _parts(words: Sequence[str]) -> Iterator[list[str]]:
    part: list[str] = []
    for word in words:
        if word in _SEPARATORS:
            yield part
            part = []
        else:
            part.append(word)
    yield part


def _program(words: list[str]) -> str | None:
    words = _after_assignments(words)
    while words and (wrapper := _WRAPPERS.get(PurePosixPath(words[0]).name)) is not None:
        valued, operands = wrapper
        rest = _after_assignments(_after_options(words[1:], valued)[operands:])
        if not rest:
            break
        words = rest
    if not words:
        return None
    program = PurePosixPath(words[0]).name
    if not _INTERPRETERS.fullmatch(program):
        return words[0]
    if "-m" in words[1:-1]:
        return words[words.index("-m") + 1]
    script = next(iter(_after_options(words[1:], frozenset())), None)
    return words[0] if script is None or "-c" in words[1:3] else script


def _after_options(words: list[str], valued: frozenset[str]) -> list[str]:
    while words and words[0].startswith("-"):
        words = words[2:] if words[0] in valued else words[1:]
    return words


def _after_assignments(words: list[str]) -> list[str]:
    while words and re.match(r"[A-Za-z_]\w*=", words[0]):
        words = words[1:]
    return words


def unique_names(names: Sequence[str]) -> list[str]:
    """Make names unique by appending -2, -3 and so on to duplicates, preserving order."""
    seen: dict[str, int] = {}
    taken: set[str] = set(names)
    unique = []
    for name in names:
        seen[name] = seen.get(name, 0) + 1
        if seen[name] > 1:
            candidate = f"{name}-{seen[name]}"
            while candidate in taken:
                seen[name] += 1
                candidate = f"{name}-{seen[name]}"
            taken.add(candidate)
            name = candidate
        unique.append(name)
    return unique
