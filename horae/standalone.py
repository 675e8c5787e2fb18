"""`dist/horae`, the program as one file (PyInstaller), begins here. Nothing else imports this.

The file unpacks itself into a folder of its own and runs as two processes: one that waits, and this one. Whoever kills
the one that he started must have killed both, since a node that goes on unseen would keep its claims. And in it there
is no Python for the processes that a node starts, so the file is that, too: as `-m MODULE` and `-c CODE`.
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

from raftlog.parent_death import die_with_parent

GUARD = "executor.process.process_marks"
"""It outlives its node: that is what it is for."""
MARKER = "horae.unpacked"
"""In an unpacked folder of ours that was locked: without it nobody knows whose it is, or whether it is used yet."""
REPLACED = " (deleted)"
"""What the kernel adds to the name of a program whose file was replaced while it runs."""


def main(arguments: Sequence[str]) -> None:
    """Be `horae`, or the interpreter that a process of ours asks for."""
    if arguments[:1] == ["-m"]:
        sys.argv = list(arguments[1:])
        if sys.argv[0] != GUARD:
            _be_bound_to_parent()
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    elif arguments[:1] == ["-c"]:
        sys.argv = ["-c", *arguments[2:]]
        exec(compile(arguments[1], "<string>", "exec"), {"__name__": "__main__"})
    else:
        _take_over()
        from horae.cli.main import main as command

        command()


def _take_over() -> None:
    """From the process that unpacked the file and waits for this one."""
    unpacked = getattr(sys, "_MEIPASS", None)
    if unpacked is None:  # this is an interpreter, and nothing was unpacked
        return
    _be_bound_to_parent()
    be_the_watched_one(os.environ, waits=os.getppid(), pid=os.getpid())
    keep(Path(unpacked))
    remove_leftovers(Path(unpacked))


def _be_bound_to_parent() -> None:
    """To the process of this file that started or awaits us; which may have been killed before we could be."""
    die_with_parent(os.getppid())
    if getattr(sys, "_MEIPASS", None) is not None and not is_child_of_same_file():
        os.kill(os.getpid(), signal.SIGKILL)


def is_child_of_same_file() -> bool:
    """Whether the parent runs the same program. Of whom the system hides that (the first process, often), the name
    tells it."""
    parent, own = os.getppid(), os.getpid()
    program = _program_of(parent)
    return _name_of(parent) == _name_of(own) if program is None else program == _program_of(own)


def be_the_watched_one(environment: MutableMapping[str, str], *, waits: int, pid: int) -> None:
    """A supervisor's watchdog means the process that it started, which only waits: take its place, or nobody answers
    the watchdog and the node is killed for that."""
    if environment.get("WATCHDOG_PID") == str(waits):
        environment["WATCHDOG_PID"] = str(pid)


def keep(unpacked: Path) -> None:
    """Lock our folder while this process lives: against `remove_leftovers` of others, and against systemd-tmpfiles,
    which leaves locked folders alone and would else empty this one after ten days."""
    folder = os.open(unpacked, os.O_RDONLY | os.O_DIRECTORY)  # never closed: the lock ends with the process
    fcntl.flock(folder, fcntl.LOCK_SH)
    (unpacked / MARKER).touch()


def remove_leftovers(unpacked: Path) -> None:
    """Remove what killed processes of this file left beside our folder. Others' folders are none of our business."""
    for folder in unpacked.parent.glob("_MEI*"):
        if folder != unpacked:
            with contextlib.suppress(OSError):
                _maybe_remove(folder)


def _maybe_remove(folder: Path) -> None:
    handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        is_ours = os.fstat(handle).st_uid == os.geteuid() and (folder / MARKER).is_file()
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)  # BlockingIOError: it is in use
        if is_ours:
            shutil.rmtree(folder, ignore_errors=True)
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
