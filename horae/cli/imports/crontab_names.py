"""Job names for shell commands: 'cd /srv/shop && php artisan schedule:run' is named 'shop-artisan-schedule-run'."""

import re
import shlex
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import takewhile
from pathlib import PurePosixPath

NAME_LENGTH_MAX = 60
EXTRA_WORDS_MAX = 3
"""Maximum words added to tell two commands with the same name apart."""
_PREPARATIONS = frozenset(
    {"cd", "test", "[", "[[", "command", "export", "sleep", "true", "set", "umask", ".", "source", "mkdir"}
)
_WRAPPERS = {
    **dict.fromkeys(("nohup", "exec", "time", "chronic", "cronic", "setsid"), (frozenset[str](), 0)),
    **dict.fromkeys(("if", "then", "!", "bundle"), (frozenset[str](), 0)),
    "env": (frozenset({"-u", "-C"}), 0),
    "nice": (frozenset({"-n"}), 0),
    "ionice": (frozenset({"-c", "-n"}), 0),
    "sudo": (frozenset({"-u", "-g", "-h"}), 0),
    "timeout": (frozenset({"-k", "-s"}), 1),
    "flock": (frozenset({"-w", "-E"}), 1),
    "systemd-cat": (frozenset({"-t", "-p"}), 0),
}
"""Programs that run another command, mapped to their options that take a value and their operand count."""
_SHELLS = re.compile(r"(?:ba|da|z|k)?sh")
_INTERPRETERS = re.compile(rf"{_SHELLS.pattern}|(?:python|perl|ruby|php|node)[\d.]*")
_SEPARATORS = frozenset({"&&", "||", ";", "|", "&", "(", ")", "{", "}"})
_EXTENSIONS = re.compile(r"\.(?:sh|bash|py|pl|rb|php|js)\Z")
_COMMON_FOLDERS = re.compile(
    r"[/~]|\.\.?|\$.*|\.?(?:s?bin|usr|local|opt|srv|var|etc|lib|libexec|share|home|root|www|html|src|app|current|venv"
    r"|scripts?|jobs|cron)"
)
"""Folder names that say nothing about a job."""
_SUBCOMMAND = re.compile(r"[a-z][a-z_:-]*")
_URL = re.compile(r"https?://(?:[^/]*@)?([^/:?#]+)")


@dataclass(frozen=True, kw_only=True, slots=True)
class Program:
    """The main program of a shell command, the directory that the command changes to, and the program's arguments."""

    path: str
    directory: str = ""
    arguments: Sequence[str] = ()

    @property
    def subject(self) -> str:
        """Return the directory of run-parts or the host in a URL argument, which say more than the program's name."""
        if PurePosixPath(self.path).name == "run-parts":
            return next((word for word in self.arguments if "/" in word), "")
        return next((url[1] for word in self.arguments if (url := _URL.match(word))), "")

    @property
    def stem(self) -> str:
        return _slug([_EXTENSIONS.sub("", PurePosixPath(self.path).name)])

    @property
    def name(self) -> str:
        folders = (*PurePosixPath(self.directory).parts, *PurePosixPath(self.path).parent.parts)
        # The folder below /home is a user's name.
        named = [one for above, one in zip(("", *folders), folders, strict=False) if above != "home"]
        folder = next((one for one in reversed(named) if not _COMMON_FOLDERS.fullmatch(one)), "")
        subcommand = [word for word in self.arguments[:1] if _SUBCOMMAND.fullmatch(word)]
        subject = PurePosixPath(self.subject).name
        return _slug([folder if folder not in self.stem else "", self.stem, *([subject] if subject else subcommand)])


def is_shell_word(word: str) -> bool:
    """Return whether a word is a shell builtin, a wrapper or an interpreter that crontabs often start with."""
    return word in _PREPARATIONS or word in _WRAPPERS or _INTERPRETERS.fullmatch(word) is not None


def job_names(commands: Sequence[str]) -> list[str]:
    """Name the commands. Those with the same name also get the arguments in which they differ."""
    programs = [main_program(command) for command in commands]
    groups: dict[str, list[set[str]]] = defaultdict(list)
    for program in programs:
        groups[program.name].append(set(_details(program)))
    counts = {name: Counter(word for words in group for word in words) for name, group in groups.items()}
    names = []
    for program in programs:
        name = program.name
        own = [word for word in _details(program) if counts[name][word] < len(groups[name])]
        names.append(_slug([name, *own[:EXTRA_WORDS_MAX]]))
    return names


def _details(program: Program) -> list[str]:
    """Return the words that may distinguish a command. Values of options and URL queries can be secrets."""
    arguments = program.arguments
    words = [
        word.partition("=")[0].partition("?")[0]
        for before, word in zip(("", *arguments), arguments, strict=False)
        if "@" not in word and (word.startswith("--") or not (word.startswith("-") or before.startswith("-")))
    ]
    return list(dict.fromkeys(part for word in (program.directory, program.path, *words) for part in word.split("/")))


def _slug(words: Sequence[str]) -> str:
    return re.sub(r"[^A-Za-z0-9_.]+", "-", " ".join(words)).lstrip("-.")[:NAME_LENGTH_MAX].rstrip("-.") or "job"


def main_program(command: str) -> Program:
    """Return the first program of a command that is not a preparation, such as `cd`, or a wrapper, such as `nice`."""
    directory, first = "", None
    for words in _simple_commands(command):
        path, *arguments = words
        program = Program(path=path, directory=directory, arguments=arguments)
        if PurePosixPath(path).name not in _PREPARATIONS:
            return program
        first = first or program
        if path == "cd" and arguments:
            directory = arguments[-1]
    return first or Program(path="job")


def _simple_commands(command: str) -> Iterator[list[str]]:
    """Yield the words of each simple command, from its program or script up to its first redirection."""
    try:
        lexer = shlex.shlex(command, posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        tokens = list(lexer)
    except ValueError:
        tokens = command.split()
    part: list[str] = []
    for token in (*tokens, ";"):
        if token not in _SEPARATORS:
            part.append(token)
            continue
        words, part = _unwrapped(list(takewhile(lambda word: not re.fullmatch(r"&?[<>]+&?", word), part))), []
        if not words:
            continue
        program, script = PurePosixPath(words[0]).name, _after_options(words[1:], frozenset({"-d"}))
        if script and _SHELLS.fullmatch(program) and words[-len(script) - 1] in ("-c", "-lc"):
            yield from _simple_commands(script[0])
        else:
            is_script = (
                script and _INTERPRETERS.fullmatch(program) and words[-len(script) - 1] not in ("-c", "-e", "-r")
            )
            yield script if is_script else words


def _unwrapped(words: list[str]) -> list[str]:
    words = _after_assignments(words)
    while words and (wrapper := _WRAPPERS.get(PurePosixPath(words[0]).name)) is not None:
        valued, operands = wrapper
        rest = _after_assignments(_after_options(words[1:], valued)[operands:])
        if not rest:
            break
        words = rest
    return words


def _after_options(words: list[str], valued: frozenset[str]) -> list[str]:
    while words and words[0].startswith("-"):
        words = words[2:] if words[0] in valued else words[1:]
    return words


def _after_assignments(words: list[str]) -> list[str]:
    while words and re.match(r"[A-Za-z_]\w*=", words[0]):
        words = words[1:]
    return words
