"""The guard of a node's commands: a small process of its own that ends them if the node dies without doing so."""

from __future__ import annotations

import os
import subprocess
import sys
import threading

from executor.process import process_marks

ONE_FILE_PREFIX = "_PYI_"
"""PyInstaller's."""


class Guard:
    """Started with the first command, and again if somebody ended it. It reads from a pipe whose other end is this
    process's alone, so it learns of this process's end however it came."""

    def __init__(self, mark: str) -> None:
        self._mark = mark
        self._process: subprocess.Popen[bytes] | None = None
        self._lock = threading.Lock()

    def ensure_running(self) -> None:
        """Blocks for the time of an exec. Raises OSError."""
        with self._lock:
            if self._process is None or self._process.poll() is not None:
                self._stop()
                self._process = self._start()

    def stop(self) -> None:
        """End it: whoever stops it has ended what it guards."""
        with self._lock:
            self._stop()

    def _start(self) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [*_program(), self._mark],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env=_own_variables(),
            cwd="/",
            start_new_session=True,  # what is sent to the node's group must not reach it
        )

    def _stop(self) -> None:
        if self._process is None:
            return
        self._process.kill()
        self._process.wait()
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._process = None


def _program() -> list[str]:
    """The guard is a file of its own for an interpreter, and a module for the one-file program
    (horae/standalone.py)."""
    if getattr(sys, "frozen", False):
        return [sys.executable, "-m", process_marks.__name__]
    return [sys.executable, "-I", "-S", process_marks.__file__]


def _own_variables() -> dict[str, str]:
    """None, and so no mark; but the one-file program is told where it is unpacked."""
    return {name: value for name, value in os.environ.items() if name.startswith(ONE_FILE_PREFIX)}
