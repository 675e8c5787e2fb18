"""Build the command line, environment and resource limits of a command attempt."""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from executor.base.environment import attempt_environment
from executor.base.interface import Assignment
from executor.process.child_process import ProcessPlan
from executor.process.process_marks import MARK
from executor.process.validation import check_command

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""The default search path. It is the same on every node; a job's own PATH replaces it."""
FOLDER = "/"
LIMITER = "prlimit"
"""The util-linux program that applies resource limits. Setting them after the start would leave the command briefly
unlimited, and setting them between fork and exec would copy the node's memory (30 ms at 500 MB, not 0.2 ms).
"""
MIB = 1024 * 1024


class CannotRun(Exception):
    """The command cannot be started on this node."""


def plan_command(assignment: Assignment, mark: str) -> ProcessPlan:
    """Return the process to start. Raises CannotRun, or ValueError for an invalid target."""
    target = assignment.target
    for path, message in check_command(target):
        raise ValueError(f"{path} {message}")
    environment = {"PATH": PATH, **attempt_environment(assignment, target.get("env") or {}), MARK: mark}
    folder = target.get("cwd") or FOLDER
    if not Path(folder).is_dir():
        raise CannotRun(f"the directory {folder} (target.cwd) does not exist on this node")
    argv = [_find(target["argv"][0], folder, environment["PATH"]), *target["argv"][1:]]
    return ProcessPlan(argv=[*_limiter(target), *argv], environment=environment, folder=folder)


def _find(name: str, folder: str, path: str) -> str:
    """Return the program's path. It is resolved first, so that "not found" is not mistaken for an exit code."""
    found = shutil.which(str(Path(folder) / name)) if "/" in name else shutil.which(name, path=path)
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
