"""Linux process calls that Python lacks, at least in builds for old systems such as conda-forge's."""

import contextlib
import ctypes
import errno
import os
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

PROCESSES = Path("/proc")
_LIBC = ctypes.CDLL(None, use_errno=True)
_SYS_PIDFD_SEND_SIGNAL = 424
_SYS_PIDFD_OPEN = 434
"""System call numbers, the same on every architecture that Horae supports."""
_PR_SET_NAME = 15
_PR_SET_CHILD_SUBREAPER = 36
_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_CLEAR_ALL = 47, 4
_MFD_CLOEXEC = 1


def pidfd_open(pid: int) -> int:
    """Return a file descriptor that refers to the process. Raises OSError."""
    return _call(_LIBC.syscall, _SYS_PIDFD_OPEN, pid, 0)


def pidfd_signal(pidfd: int, number: int) -> None:
    """Send a signal to the process that `pidfd` refers to. Raises OSError."""
    _call(_LIBC.syscall, _SYS_PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)


def set_name(name: str) -> None:
    """Set the name that `top` and `pstree` show for this process, up to 15 characters."""
    _call(_LIBC.prctl, _PR_SET_NAME, name.encode(), 0, 0, 0)


def become_subreaper() -> None:
    """Become the parent of every descendant whose own parent exits."""
    _call(_LIBC.prctl, _PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def clear_ambient_capabilities() -> None:
    """Keep the programs that this process executes from inheriting its capabilities."""
    try:
        _call(_LIBC.prctl, _PR_CAP_AMBIENT, _PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0)
    except OSError as error:
        if error.errno != errno.EINVAL:  # a sandbox without ambient capabilities, such as gVisor
            raise


def memory_file(name: str, content: bytes = b"") -> int:
    """Return the descriptor of a new file in memory, positioned at its start. Raises OSError."""
    descriptor = _call(_LIBC.memfd_create, name.encode(), _MFD_CLOEXEC)
    try:
        os.pwrite(descriptor, content, 0)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def other_pids() -> Iterator[int]:
    """Yield the pid of every process except this one."""
    for entry in PROCESSES.iterdir():
        if entry.name.isdigit() and int(entry.name) != os.getpid():
            yield int(entry.name)


def descendants() -> set[int]:
    """Return the pids of this process's descendants. One that forks or loses its parent meanwhile may be missed."""
    children = _children if (PROCESSES / "thread-self/children").exists() else _children_by_scan()
    found: set[int] = set()
    parents = {os.getpid()}
    while parents := {child for parent in parents for child in children(parent)} - found:
        found |= parents
    return found


def _children(pid: int) -> list[int]:
    found: list[int] = []
    with contextlib.suppress(OSError):
        for thread in (PROCESSES / str(pid) / "task").iterdir():
            with contextlib.suppress(OSError):
                found += map(int, (thread / "children").read_bytes().split())
    return found


def _children_by_scan() -> Callable[[int], list[int]]:
    """Return a replacement for `_children` on kernels without CONFIG_PROC_CHILDREN."""
    children = defaultdict(list)
    for pid in other_pids():
        with contextlib.suppress(OSError):
            children[int((PROCESSES / str(pid) / "stat").read_bytes().rpartition(b")")[2].split()[1])].append(pid)
    return children.__getitem__


def _call(function: Callable[..., int], *arguments: int | bytes) -> int:
    result = function(*(ctypes.c_long(value) if isinstance(value, int) else value for value in arguments))
    if result < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))
    return result
