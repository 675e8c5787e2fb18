"""What the lines of a crontab say, by the rules of Vixie cron and its heirs (cronie, Debian's). See crontab(5)."""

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
    """A line that runs something. `command` is what the shell is given; `environment` what stands above it."""

    line: int
    text: str
    schedule: str = ""
    user: str | None = None
    command: str = ""
    environment: dict[str, str] = field(default_factory=dict)
    fault: str | None = None
    """Why it is no job; schedule and command may be empty then."""


def read_crontab(text: str, *, is_system: bool) -> Iterator[Entry]:
    """The lines that run something, in order. `is_system`: a user stands before the command, as in /etc/crontab."""
    environment: dict[str, str] = {}
    # Not splitlines(): a form feed, or a line separator of Unicode, within a command would cut it in two.
    for number, line in enumerate(text.split("\n"), 1):
        stripped = line.strip()
        if not stripped or stripped.startswith("#"):
            continue
        if len(line) > LINE_LENGTH_MAX:
            shown = stripped[:40] + "…"
            yield Entry(line=number, text=shown, fault=f"is longer than {LINE_LENGTH_MAX} characters")
            continue
        assignment = _ASSIGNMENT.fullmatch(line)
        if assignment is not None:
            environment = environment | {_unquoted(assignment["name"]): _unquoted(assignment["value"])}
            continue
        yield _entry(number, stripped, is_system, environment)


def _unquoted(text: str) -> str:
    return text[1:-1] if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'" else text


def _entry(number: int, text: str, is_system: bool, environment: dict[str, str]) -> Entry:
    # A dash keeps the line out of cron's own log, nothing else.
    entry = text.removeprefix("-")
    words_before = (1 if entry.startswith("@") else FIELDS) + is_system
    words = entry.split(None, words_before)
    if len(words) <= words_before:
        parts = "a schedule" + (", a user" if is_system else "") + " and a command"
        return Entry(line=number, text=text, fault=f"is not {parts}")
    command = words.pop()
    user = words.pop() if is_system else None
    plain, percent, _ = _at_percent(command)
    return Entry(
        line=number,
        text=text,
        schedule=" ".join(words),
        user=user,
        command=plain,
        environment=environment,
        fault=_refusal(words[0], plain, has_input=bool(percent)),
    )


def _at_percent(command: str) -> tuple[str, str, str]:
    """What is run, and whether a % begins what it reads."""
    parts = _PERCENT.split(command, 1)
    return parts[0].replace("\\%", "%").strip(), "%" if len(parts) > 1 else "", parts[-1]


def _refusal(first: str, command: str, *, has_input: bool) -> str | None:
    if first.lower() == "@reboot":
        return "a cluster has no boot; what must run on each machine stays in its own cron or systemd"
    if has_input:
        return r"a % begins what the command reads; write printf '…\n' | command, and \% for a percent sign"
    if "run-parts" in command.split():
        return (
            "run-parts runs what is in a folder of one machine; leave it in that machine's cron, "
            "or import the scripts as lines of their own"
        )
    if command.startswith("-"):
        return "options before a command are OpenBSD's; write the command alone"
    if not command:
        return "has no command"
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
"""Programs that run what follows them: options with a value, and how many operands come first."""
_INTERPRETERS = re.compile(r"(?:ba|da|z|k)?sh|(?:python|perl|ruby|php|node)[\d.]*")
_SEPARATORS = frozenset({"&&", "||", ";", "|", "&", "(", ")", "{", "}"})
_EXTENSIONS = frozenset({".sh", ".py", ".pl", ".rb", ".php", ".js"})


def name_of(command: str) -> str:
    """'cd /srv && nice -n 5 /usr/bin/python3 /opt/jobs/report.py --full' → 'report'."""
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
    """The same names in order; the second of a kind becomes name-2."""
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
