"""Recognize a crash that a damaged database caused.

LMDB trusts its pages, so a damaged one can cause SIGSEGV or a failed assertion, and an unreadable or truncated file
causes SIGBUS. A restart would crash again. Python's signal handlers run only after the faulting instruction has
completed, which it never does, so the handler is installed with sigaction(2).

Without the handler, 15 of 1,500 randomly damaged files killed the Raft process, and 14 did so again after a restart. A
parent could run `lmdb.verify` instead, but the node process also maps the file and has no such parent.
"""

import ctypes
import logging
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import lmdb

from raftlog.storage.corruption import DATA_NAME, is_disk_full

logger = logging.getLogger(__name__)

HANDLER_TIMEOUT_S: Final = 20
"""SIGALRM kills the process after this time, in case the crashed code holds a lock that the handler needs."""
_FRAMES_MAX: Final = 64
_FLAGS: Final = 0x4 | 0x40000000 | 0x80000000  # SA_SIGINFO | SA_NODEFER | SA_RESETHAND


class _Origin(ctypes.Union):
    _fields_ = (("address", ctypes.c_size_t), ("pid", ctypes.c_int))


class _SignalInfo(ctypes.Structure):
    _fields_ = (("number", ctypes.c_int), ("errno", ctypes.c_int), ("code", ctypes.c_int), ("origin", _Origin))


_Handler = ctypes.CFUNCTYPE(None, ctypes.c_int, ctypes.POINTER(_SignalInfo), ctypes.c_void_p)


class _SignalAction(ctypes.Structure):
    _fields_ = (
        ("handler", _Handler),
        ("mask", ctypes.c_char * 128),
        ("flags", ctypes.c_uint),
        ("restorer", ctypes.c_void_p),
    )


_installed: list[_SignalAction] = []
"""References that keep the handlers alive."""


def on_database_crash(data_dir: Path, on_damage: Callable[[str], object]) -> None:
    """Call `on_damage(reason)` if this process crashes inside LMDB. The signal kills the process if the call returns.

    Any other crash, a signal sent by another process, and a crash on a full disk kill the process as usual. Does
    nothing on systems other than Linux.
    """
    if sys.platform != "linux":
        return
    libc = ctypes.CDLL(None)
    _native_stack(libc)  # The first call loads a library, which is unsafe after a crash.

    def handle(number: int, info: Any, context: int) -> None:
        signal.alarm(HANDLER_TIMEOUT_S)
        try:
            if _is_database_fault(number, info.contents, libc) and not is_disk_full(data_dir):
                on_damage(f"LMDB crashed with {signal.Signals(number).name} while accessing {DATA_NAME}")
        except OSError as error:
            logger.critical("cannot handle a crash: %s", error)
        finally:
            logging.shutdown()
            signal.raise_signal(number)

    _installed.append(_SignalAction(handler=_Handler(handle), flags=_FLAGS))
    for number in (signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT, signal.SIGFPE):
        libc.sigaction(number, ctypes.byref(_installed[-1]), None)


def _is_database_fault(number: int, info: _SignalInfo, libc: ctypes.CDLL) -> bool:
    is_fault = info.code > 0
    if not is_fault and info.origin.pid != os.getpid():  # for example, SIGABRT from systemd's watchdog
        return False
    if is_fault and any(path.removesuffix(" (deleted)").endswith(DATA_NAME) for path in _files_at(info.origin.address)):
        return True
    package = str(Path(lmdb.__file__).resolve().parent) + os.sep
    libraries = _files_at(*_native_stack(libc))
    return number != signal.SIGBUS and any(path.startswith(package) or "/liblmdb" in path for path in libraries)


def _native_stack(libc: ctypes.CDLL) -> list[int]:
    """Return the return addresses on this thread's C stack, or none if the C library is not glibc."""
    frames = (ctypes.c_size_t * _FRAMES_MAX)()
    return list(frames[: libc.backtrace(frames, _FRAMES_MAX)]) if hasattr(libc, "backtrace") else []


def _files_at(*addresses: int) -> list[str]:
    """Return the paths of the files that are mapped at any of the addresses."""
    paths = []
    for line in Path("/proc/self/maps").read_text(errors="replace").splitlines():
        span, *_, path = line.split(maxsplit=5)
        start, end = (int(bound, 16) for bound in span.split("-"))
        if any(start <= address < end for address in addresses):
            paths.append(path)
    return paths
