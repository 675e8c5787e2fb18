"""A wrapper that delays the disk syncs of a command and its children, without root or a compiler.

    SYNC_DELAY_FILE=FILE python -m chaos.live.slow_syncs COMMAND...

Each sync waits for the number of seconds in FILE, which may change at any time. A missing file means no delay. The
wrapper installs a seccomp filter and becomes the command. The kernel then holds each sync until a helper process lets
it continue; see seccomp_unotify(2). An LMDB commit waits twice: in fdatasync, and in its meta page's O_DSYNC write.
"""

import ctypes
import fcntl
import os
import platform
import select
import socket
import struct
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from executor.base.helper_process import module_command

WRAPPER = module_command(__name__)
"""The prefix for a command line."""
DELAY_FILE_VARIABLE = "SYNC_DELAY_FILE"
POLL_MS = 10
LMDB_META_BYTES = 120


class Syscalls(NamedTuple):
    seccomp: int
    fsync: int
    fdatasync: int
    pwrite: int


SYSCALLS = {"x86_64": Syscalls(317, 74, 75, 18), "aarch64": Syscalls(277, 82, 83, 68)}
KERNEL_MIN = (5, 8)

# From linux/seccomp.h, linux/bpf_common.h and linux/prctl.h.
_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_NUMBER_OFFSET, _THIRD_ARGUMENT_OFFSET = 0, 32
_ALLOW, _NOTIFY = 0x7FFF0000, 0x7FC00000
_SET_NO_NEW_PRIVS, _SET_MODE_FILTER, _NEW_LISTENER, _CONTINUE = 38, 1, 8, 1
_RECEIVE, _SEND, _NOTIFICATION_BYTES = 0xC0502100, 0xC0182101, 80


def is_supported() -> bool:
    """Return True if this machine's kernel and processor can delay syncs."""
    kernel = tuple(int(part) for part in platform.release().replace("-", ".").split(".")[:2])
    return platform.machine() in SYSCALLS and kernel >= KERNEL_MIN


def set_delay(path: Path, seconds: float) -> None:
    """Set the delay of each sync, including those that are already waiting."""
    fresh = path.with_suffix(".fresh")
    fresh.write_text(str(seconds))
    fresh.replace(path)


def _install_filter() -> int:
    """Send this process's syncs to a listener, and return its descriptor. Raises OSError."""
    calls = SYSCALLS[platform.machine()]
    program = [
        (_LOAD, 0, 0, _NUMBER_OFFSET),
        (_JUMP_IF_EQUAL, 4, 0, calls.fsync),
        (_JUMP_IF_EQUAL, 3, 0, calls.fdatasync),
        (_JUMP_IF_EQUAL, 0, 3, calls.pwrite),
        (_LOAD, 0, 0, _THIRD_ARGUMENT_OFFSET),
        (_JUMP_IF_EQUAL, 0, 1, LMDB_META_BYTES),
        (_RETURN, 0, 0, _NOTIFY),
        (_RETURN, 0, 0, _ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in program))
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    header = struct.pack("HP", len(program), ctypes.addressof(code))
    listener: int = libc.syscall(*map(ctypes.c_long, (calls.seccomp, _SET_MODE_FILTER, _NEW_LISTENER)), header)
    if listener < 0:
        raise OSError(ctypes.get_errno(), "cannot install a seccomp filter")
    return listener


def _release_syncs(listener: int, delay_file: Path) -> None:
    """Let each sync continue after the delay, until the last process with the filter has exited."""
    poller = select.poll()
    poller.register(listener, select.POLLIN)
    waiting: dict[int, float] = {}
    while True:
        for _, events in poller.poll(POLL_MS if waiting else None):
            if events & select.POLLHUP:
                return
            notification = bytearray(_NOTIFICATION_BYTES)
            with suppress(FileNotFoundError):  # The caller was killed or interrupted.
                fcntl.ioctl(listener, _RECEIVE, notification)
                waiting[struct.unpack_from("Q", notification)[0]] = time.monotonic()
        due_s = time.monotonic()
        with suppress(FileNotFoundError):
            due_s -= float(delay_file.read_text())
        for call in [call for call, since_s in waiting.items() if since_s <= due_s]:
            del waiting[call]
            with suppress(FileNotFoundError):
                fcntl.ioctl(listener, _SEND, struct.pack("QqiI", call, 0, 0, _CONTINUE))


def main(command: list[str]) -> None:
    delay_file = Path(os.environ[DELAY_FILE_VARIABLE])
    ours, theirs = socket.socketpair()
    if (child := os.fork()) == 0:
        # The helper is neither a child of the command nor in its process group, so faults do not hit it.
        os.setsid()
        ours.close()
        if os.fork() == 0:
            for listener in socket.recv_fds(theirs, 1, 1)[1]:
                _release_syncs(listener, delay_file)
        return
    os.waitpid(child, 0)
    socket.send_fds(ours, [b"."], [_install_filter()])
    os.execvp(command[0], command)


if __name__ == "__main__":
    main(sys.argv[1:])
