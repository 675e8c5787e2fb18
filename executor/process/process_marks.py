"""Find and kill the processes that commands leave behind.

Every command starts with a mark in its environment, which its descendants inherit even in other process groups.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import select
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

MARK = "HORAE_MARK"
"""The environment variable that marks a node's commands. Its value is `instance/node/supervisor`."""
SCAN_INTERVAL_S = 0.1
SCANS_MAX = 50
CLEAN_SCANS = 4
"""Consecutive empty scans before the search ends. A process is invisible during exec, and may fork during a scan."""
_PROCESSES = Path("/proc")
_LIBC = ctypes.CDLL(None, use_errno=True)
_SYS_PIDFD_SEND_SIGNAL = 424
_SYS_PIDFD_OPEN = 434
"""Linux system call numbers, the same on every architecture that Horae supports."""

Environment = dict[str, str]


def pidfd_open(pid: int) -> int:
    """Return a file descriptor that refers to the process and becomes readable when it exits. Raises OSError."""
    return _syscall(_SYS_PIDFD_OPEN, pid, 0)


def pidfd_kill(pidfd: int) -> None:
    """Send SIGKILL to the process that `pidfd` refers to. Raises OSError."""
    _syscall(_SYS_PIDFD_SEND_SIGNAL, pidfd, signal.SIGKILL, 0, 0)


def _syscall(number: int, *arguments: int) -> int:
    # Python builds for old kernels (conda-forge's, for example) lack os.pidfd_open and signal.pidfd_send_signal.
    result: int = _LIBC.syscall(*map(ctypes.c_long, (number, *arguments)))
    if result < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))
    return result


def kill_marked(matches: Callable[[Environment], bool]) -> int:
    """Kill every marked process whose initial environment matches, and return their number.

    Their process groups are killed too, which catches children that cleared their environment. Only this user's
    processes are visible.
    """
    return sum(_maybe_kill(pid, matches) for pid in _others())


def _others() -> Iterator[int]:
    for entry in _PROCESSES.iterdir():
        if entry.name.isdigit() and int(entry.name) != os.getpid():
            yield int(entry.name)


def _maybe_kill(pid: int, matches: Callable[[Environment], bool]) -> bool:
    """Kill the process through a pidfd opened before the check, because the pid may be reused in between."""
    try:
        handle = pidfd_open(pid)
    except OSError:
        return False
    try:
        environment = _environment_of(pid)
        if MARK not in environment or not matches(environment):
            return False
        group = os.getpgid(pid)
        pidfd_kill(handle)
        if group != os.getpgrp():
            with contextlib.suppress(ProcessLookupError):  # it was the group's last process and is already reaped
                os.killpg(group, signal.SIGKILL)
    except OSError:
        return False  # it exited, or belongs to another user
    finally:
        os.close(handle)
    return True


def _environment_of(pid: int) -> Environment:
    text = (_PROCESSES / str(pid) / "environ").read_bytes().decode(errors="surrogateescape")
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
