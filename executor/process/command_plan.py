"""Set up the user, environment, directory and limits of a command, in the process that then executes it."""

import os
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from executor.base.environment import attempt_variables
from executor.base.interface import Assignment
from executor.process.driver import CannotRun
from executor.process.linux import clear_ambient_capabilities, memory_file
from executor.process.process_marks import MARK
from executor.process.users import User

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""The default search path. It is the same on every node; a job's own PATH replaces it."""
SHELL = "/bin/sh"
LANG = "C.UTF-8"
"""The default locale. Without one, many programs cannot read or print text that is not ASCII."""
UMASK = 0o022
"""The umask of a command with a `user`, as under cron. Other commands inherit the node's."""
LIMITER = "prlimit"
"""The util-linux program that applies resource limits. Python itself could not continue within a low memory limit."""
MIB = 1024 * 1024


def execute(assignment: Assignment, mark: str) -> None:
    """Replace this process with the command. Raises CannotRun, LookupError for an unknown user, or OSError.

    The user is switched first, so that the directory and the program are looked up with that user's permissions.
    """
    target, user = assignment.target, User.own()
    clear_ambient_capabilities()
    if (name := target.get("user")) is not None:
        os.umask(UMASK)
        if name != user.name:
            user = User.named(name)
            user.become()
    defaults = {"PATH": PATH, "HOME": user.home, "LOGNAME": user.name, "USER": user.name, "SHELL": SHELL, "LANG": LANG}
    environment = defaults | (target.get("env") or {}) | attempt_variables(assignment)
    if not target.get("allow_daemons"):  # a marked daemon would be killed as an orphan
        environment[MARK] = mark
    _change_directory(target.get("cwd"), environment["HOME"])
    stdin = target.get("stdin")
    os.dup2(memory_file("stdin", stdin.encode()) if stdin else os.open(os.devnull, os.O_RDONLY), 0)
    argv = [*_limiter(target), _find(target["argv"][0], environment["PATH"]), *target["argv"][1:]]
    os.execve(argv[0], argv, environment)


def _change_directory(cwd: str | None, home: str) -> None:
    """Enter the job's directory or else the home directory, which many system users do not have."""
    os.chdir("/")
    try:
        os.chdir(cwd or home)
    except OSError as error:
        if cwd:
            raise CannotRun(f"the directory {cwd} (target.cwd) cannot be used on this node: {error.strerror}") from None


def _find(name: str, path: str) -> str:
    """Return the program's path. It is resolved first, so that "not found" is not mistaken for an exit code."""
    found = shutil.which(str(Path(name).absolute())) if "/" in name else shutil.which(name, path=path)
    if found is not None:
        return found
    hint = "; commands run without a shell, so put each argument in its own target.argv entry" if " " in name else ""
    raise CannotRun(f"the program {name} is missing or not executable on this node{hint}")


def _limiter(target: Mapping[str, Any]) -> list[str]:
    limits = list(_limits(target))
    if not limits:
        return []
    found = shutil.which(LIMITER, path=PATH)
    if found is None:
        raise CannotRun(f"memory_mb, cpu_s and open_files need {LIMITER}; install util-linux on this node")
    return [found, *limits, "--"]


def _limits(target: Mapping[str, Any]) -> Iterator[str]:
    if (memory_mb := target.get("memory_mb")) is not None:
        yield f"--as={memory_mb * MIB}"
    if (cpu_s := target.get("cpu_s")) is not None:
        yield f"--cpu={cpu_s}:{cpu_s + 1}"  # SIGXCPU, then SIGKILL one second later
    if (open_files := target.get("open_files")) is not None:
        yield f"--nofile={open_files}"
