"""The guard process, which kills a node's commands if the node dies."""

from __future__ import annotations

import os
import subprocess
import sys
import threading

from executor.process import process_marks

PYINSTALLER_PREFIX = "_PYI_"
"""The prefix of PyInstaller's environment variables."""


class Guard:
    """Starts the guard with the first command, and restarts it if it exits.

    Only the node holds the write end of the guard's stdin, so the guard sees end-of-file however the node exits.
    """

    def __init__(self, mark: str) -> None:
        self._mark = mark
        self._process: subprocess.Popen[bytes] | None = None
        self._lock = threading.Lock()

    def ensure_running(self) -> None:
        """Start the guard if it is not running. Blocks during the exec. Raises OSError."""
        with self._lock:
            if self._process is None or self._process.poll() is not None:
                self._stop()
                self._process = self._start()

    def stop(self) -> None:
        """Kill the guard. The caller has already killed the commands."""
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
            start_new_session=True,  # signals sent to the node's process group must not reach it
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
    """Return the guard's command line: a script for Python, or a module for the standalone binary."""
    if getattr(sys, "frozen", False):
        return [sys.executable, "-m", process_marks.__name__]
    return [sys.executable, "-I", "-S", process_marks.__file__]


def _own_variables() -> dict[str, str]:
    """Return the guard's environment: only the variables that the standalone binary needs to find its files."""
    return {name: value for name, value in os.environ.items() if name.startswith(PYINSTALLER_PREFIX)}
