"""A name for a shell command: what it runs, without what it is wrapped in."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import PurePosixPath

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
