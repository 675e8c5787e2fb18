"""The variables that a shell command reads, which it may have inherited from the other scheduler's process."""

import re
from collections.abc import Container, Iterator

_NAME = r"[A-Za-z_]\w*"
_PROVIDED = re.compile(
    r"PATH|HOME|LOGNAME|USER|SHELL|LANG|HORAE_\w+"  # by a node
    r"|PWD|OLDPWD|PPID|IFS|LINENO|OPTARG|OPTIND|_"  # by any shell
    r"|BASH\w*|RANDOM|SRANDOM|SECONDS|EPOCH\w+|HOSTNAME|E?UID|OSTYPE|PIPESTATUS|REPLY|SHLVL"  # by bash
)
_TOKEN = re.compile(
    r"""\\.|sh\s+-\w*c\s+'(?P<script>[^']*)'|'[^']*'|(?<!\S)#.*|(?P<expanded>"(?:\\.|[^"\\])*+"|\$\{?#?\w+)"""
)
"""Single quotes hide a variable, as in `awk '{print $NF}'`, unless they hold the script of another shell."""
_REFERENCE = re.compile(rf"\\.|\$\{{?#?({_NAME})", re.ASCII)
_ASSIGNMENT = re.compile(rf"(?<![\w?&/.-])({_NAME})=(?!\S*\$\{{?\1\b)|\b(?:for|read)((?:\s+-?\w+)+)", re.ASCII)


def inherited_variable_notes(command: str, environment: Container[str]) -> Iterator[str]:
    """Yield a note for each variable that a command reads, and that neither it nor its `environment` sets."""
    assigned = {name for found in _ASSIGNMENT.finditer(command) for name in (found[1] or found[2]).split()}
    for name in dict.fromkeys(_references(command)):
        if not (name in environment or name in assigned or _PROVIDED.fullmatch(name)):
            yield f"${name} is used but not set, and the job inherits no variables; set it in the source or the job"


def _references(command: str) -> Iterator[str]:
    for token in _TOKEN.finditer(command):
        if token["script"]:
            yield from _references(token["script"])
        elif token["expanded"]:
            yield from filter(None, _REFERENCE.findall(token["expanded"]))
