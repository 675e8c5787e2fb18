"""Detection of a user column that is read as a command, and of a command that is read as a user.

A crontab does not say which kind it is, and may come from another machine. The evidence is therefore the shape of the
words, well-known names, and this machine's accounts and programs.
"""

import posixpath
import re
import shutil

from horae.cli.imports.crontab_names import is_shell_word

_SEARCH_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_USUAL_USERS = frozenset({"root", "www-data", "nobody", "daemon", "apache", "nginx", "postgres", "ubuntu"})
_USUAL_PROGRAMS = frozenset(
    {"certbot", "curl", "docker", "echo", "find", "java", "logrotate", "mysqldump", "pg_dump", "rsync", "wget"}
)
_USER = re.compile(r"(?!\d+\Z)\w[\w.@\\-]*\$?")
_SCRIPT = re.compile(r".*\.(?:sh|bash|py|pl|rb|php|js)")
_EXECUTABLE = re.compile(r"(?:~|\.|\$\w+)?(?:/[^/]+)*/[^/.]+|\w+=.*|[({].*")
"""A path without an extension, an assignment or a group. Each can start a command."""


def may_be_user(command: str) -> bool:
    """Return whether a command has arguments, and starts with a name that is not known as a program."""
    first, *rest = command.split()
    is_name = _USER.fullmatch(first) and (first in _USUAL_USERS or not _is_program(first))
    return bool(is_name and rest and not rest[0].startswith(("-", ">", "<", "|", "&", ";", "2>")))


def starts_with_user(command: str) -> bool:
    """Return whether a command is more likely a user followed by a command."""
    if not may_be_user(command):
        return False
    first, second, *_ = command.split()
    return _is_user(first) or _is_program(second) or _EXECUTABLE.fullmatch(second) is not None


def is_not_a_user(word: str) -> bool:
    """Return whether the word in a user column is more likely the start of the command."""
    return not _USER.fullmatch(word) or (_is_program(word) and not _is_user(word))


def _is_program(word: str) -> bool:
    is_known = word in _USUAL_PROGRAMS or is_shell_word(word) or _SCRIPT.fullmatch(word) is not None
    return is_known or ("\0" not in word and shutil.which(word, path=_SEARCH_PATH) is not None)


def _is_user(word: str) -> bool:
    return word in _USUAL_USERS or posixpath.expanduser(f"~{word}") != f"~{word}"  # Windows has no pwd module.
