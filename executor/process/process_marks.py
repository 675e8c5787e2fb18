"""Find and kill commands without their supervisor, and what is left of them if their reaper was killed.

Every command starts with a mark in its environment, which its descendants inherit even in other process groups. Its
reaper has the same mark in the name of its standard input, because a fork cannot change its initial environment.
"""

import contextlib
import os
import select
import signal
from collections.abc import Callable

from executor.base.interface import Assignment
from executor.process.linux import PROCESSES, memory_file, other_pids, pidfd_open, pidfd_signal

MARK = "HORAE_MARK"
"""The environment variable that marks a node's commands. Its value is `instance/node/supervisor`."""
SCAN_INTERVAL_S = 0.1
SCANS_MAX = 50
CLEAN_SCANS = 4
"""Consecutive empty scans before the search ends. A process is invisible during exec, and may fork during a scan."""
KILL_SIGNAL = signal.SIGUSR1
"""Makes a reaper kill all of its descendants."""
_REAPER_FILE = "horae-reaper"

Environment = dict[str, str]


def mark_reaper(mark: str, assignment: Assignment) -> None:
    """Mark this process as the reaper of an attempt. Raises OSError."""
    file = memory_file(f"{_REAPER_FILE} {mark} {assignment.run_id} {assignment.fence_token}")
    os.dup2(file, 0)
    os.close(file)


def kill_marked(matches: Callable[[Environment], bool]) -> int:
    """Kill every marked process whose initial environment matches, and return their number.

    Their process groups are killed too, and a matching reaper kills its descendants. Unless this process is root, only
    its own user's processes are visible.
    """
    return sum(_maybe_kill(pid, matches) for pid in other_pids())


def _maybe_kill(pid: int, matches: Callable[[Environment], bool]) -> bool:
    """Kill the process through a pidfd opened before the check, because the pid may be reused in between."""
    try:
        handle = pidfd_open(pid)
    except OSError:
        return False
    try:
        if (environment := _reaper_mark(pid)) and matches(environment):
            pidfd_signal(handle, signal.SIGCONT)
            pidfd_signal(handle, KILL_SIGNAL)
            return True
        environment = _environment_of(pid)
        if MARK not in environment or not matches(environment):
            return False
        group = os.getpgid(pid)
        pidfd_signal(handle, signal.SIGKILL)
        if group != os.getpgrp():
            with contextlib.suppress(ProcessLookupError):  # it was the group's last process and is already reaped
                os.killpg(group, signal.SIGKILL)
    except OSError:
        return False  # it exited, or belongs to another user
    finally:
        os.close(handle)
    return True


def _reaper_mark(pid: int) -> Environment:
    """Return a reaper's mark in the form of its command's environment, or nothing for another process."""
    with contextlib.suppress(OSError, ValueError):
        name, mark, run_id, token, _ = str((PROCESSES / str(pid) / "fd/0").readlink()).split(" ")
        if name == f"/memfd:{_REAPER_FILE}":
            return {MARK: mark, "HORAE_RUN_ID": run_id, "HORAE_FENCE_TOKEN": token}
    return {}


def _environment_of(pid: int) -> Environment:
    text = (PROCESSES / str(pid) / "environ").read_bytes().decode(errors="surrogateescape")
    pairs = (entry.partition("=") for entry in text.split("\0") if "=" in entry)
    return {name: value for name, _, value in pairs}


def kill_marked_and_wait(matches: Callable[[Environment], bool]) -> None:
    """Repeat `kill_marked` until CLEAN_SCANS scans in a row find nothing, at most SCANS_MAX times. Blocks."""
    clean = 0
    for _ in range(SCANS_MAX):
        clean = 0 if kill_marked(matches) else clean + 1
        if clean == CLEAN_SCANS:
            return
        select.select((), (), (), SCAN_INTERVAL_S)
