"""Entry point of the standalone binary `dist/horae`, built with PyInstaller.

The binary unpacks itself into a temporary directory and runs as two processes: the bootloader, which waits, and this
one. Killing the bootloader must kill both, because an orphaned node would keep its claims. The bundle has no separate
interpreter for a node's subprocesses, so the binary also accepts `-m MODULE` and `-c CODE`.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import runpy
import shutil
import signal
import sys
from collections.abc import MutableMapping, Sequence
from pathlib import Path

from executor.base.helper_process import die_with_parent

SUPERVISOR = "executor.supervisor.main"
"""Module of the process that runs commands and containers. It must not die with its parent."""
MARKER = "horae.unpacked"
"""File created in an unpacked directory once it is locked. `remove_leftovers` deletes only directories with it."""
REPLACED = " (deleted)"
"""Suffix that the kernel appends to /proc/PID/exe when the running binary has been replaced."""


def main(arguments: Sequence[str]) -> None:
    """Run the `horae` command, or act as a Python interpreter for `-m` and `-c`."""
    if arguments[:1] == ["-m"]:
        sys.argv = list(arguments[1:])
        if sys.argv[0] != SUPERVISOR:
            _bind_to_parent()
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    elif arguments[:1] == ["-c"]:
        sys.argv = ["-c", *arguments[2:]]
        exec(compile(arguments[1], "<string>", "exec"), {"__name__": "__main__"})
    else:
        _init_bundle()
        from horae.cli.main import main as command

        command()


def _init_bundle() -> None:
    """Arrange to die with the bootloader, take over the systemd watchdog and lock the unpacked directory."""
    unpacked = getattr(sys, "_MEIPASS", None)
    if unpacked is None:  # running under a regular interpreter
        return
    _bind_to_parent()
    take_over_watchdog(os.environ, bootloader=os.getppid(), pid=os.getpid())
    lock_directory(Path(unpacked))
    remove_leftovers(Path(unpacked))


def _bind_to_parent() -> None:
    """Arrange to die with the parent process, or die now if the parent is already gone."""
    die_with_parent(os.getppid())
    if getattr(sys, "_MEIPASS", None) is not None and not is_child_of_same_binary():
        os.kill(os.getpid(), signal.SIGKILL)


def is_child_of_same_binary() -> bool:
    """Return True if the parent runs the same binary. If the parent's path is unreadable, compare process names."""
    parent, own = os.getppid(), os.getpid()
    program = _program_of(parent)
    return _name_of(parent) == _name_of(own) if program is None else program == _program_of(own)


def take_over_watchdog(environment: MutableMapping[str, str], *, bootloader: int, pid: int) -> None:
    """Point WATCHDOG_PID at this process. The bootloader sends no pings, so the supervisor would kill the node."""
    if environment.get("WATCHDOG_PID") == str(bootloader):
        environment["WATCHDOG_PID"] = str(pid)


def lock_directory(unpacked: Path) -> None:
    """Lock the unpacked directory for the life of this process.

    The lock protects it from `remove_leftovers` in other processes and from systemd-tmpfiles, which would otherwise
    empty it after ten days.
    """
    directory = os.open(unpacked, os.O_RDONLY | os.O_DIRECTORY)  # never closed: the lock must last until exit
    fcntl.flock(directory, fcntl.LOCK_SH)
    (unpacked / MARKER).touch()


def remove_leftovers(unpacked: Path) -> None:
    """Delete sibling directories left behind by killed instances of this binary."""
    for directory in unpacked.parent.glob("_MEI*"):
        if directory != unpacked:
            with contextlib.suppress(OSError):
                _maybe_remove(directory)


def _maybe_remove(directory: Path) -> None:
    handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        is_ours = os.fstat(handle).st_uid == os.geteuid() and (directory / MARKER).is_file()
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)  # raises BlockingIOError if in use
        if is_ours:
            shutil.rmtree(directory, ignore_errors=True)
    finally:
        os.close(handle)


def _program_of(pid: int) -> str | None:
    with contextlib.suppress(OSError):
        return str(Path(f"/proc/{pid}/exe").readlink()).removesuffix(REPLACED)
    return None


def _name_of(pid: int) -> str | None:
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/comm").read_text()
    return None


if __name__ == "__main__":
    main(sys.argv[1:])
