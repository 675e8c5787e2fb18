"""Split command lines, and write commands that a person is invited to paste into a shell."""

import re
import shlex

from node.base.ulid import resembles_ulid

_PLAIN_NAME = re.compile(r"\w[\w .:/@+-]*", re.ASCII)
_LITERAL = re.compile(r"""\\.|"(?:\\.|[^"\\])*"|'[^']*'""", re.DOTALL)
"""An escaped character or a quoted string."""


class ShellOperator(ValueError):
    """A command line contains an operator that only a shell understands. The message is the operator."""


def split_command(text: str, operators: str = ";&|<>()`\n") -> list[str]:
    """Split a command line into arguments by the shell's quoting rules, without expanding anything.

    Raise ShellOperator if a character of `operators` is neither quoted nor escaped, and ValueError for invalid quoting.
    """
    text = _LITERAL.sub(lambda found: "" if found[0] == "\\\n" else found[0], text)  # shlex keeps line continuations.
    words = shlex.split(text)
    if operator := re.search(f"[{re.escape(operators)}]+", _LITERAL.sub("_", text).strip()):
        raise ShellOperator(operator[0])
    return words


def with_shell(script: str) -> str:
    """Return the command line that `split_command` splits into `sh`, `-c` and `script`."""
    escaped = script.replace("\\", "\\\\").replace('"', '\\"')
    return f'sh -c "{escaped}"'


def job_arguments(*, name: str, job_id: str, team: str) -> str:
    """Return the CLI arguments that select a job.

    The job's team chooses its name, so the ID replaces a name that could be read as shell syntax, an option or an ID.
    """
    is_plain = _PLAIN_NAME.fullmatch(name) and not resembles_ulid(name)
    return f"{shlex.quote(name) if is_plain else job_id} --team {team}"
