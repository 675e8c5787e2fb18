"""Third-party servers that tests run as child processes."""

import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from node.launcher.process import death_signal

START_TIMEOUT_S = 120.0


def program(name: str) -> str:
    """Return the path of a program that `make test-tools` installs, or skip the test."""
    found = shutil.which(name) or shutil.which(name, path=str(Path(sys.executable).parent))
    if found is None:
        pytest.skip(f"{name} is not installed (make test-tools)")
    return found


@contextmanager
def running(*arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a single-process server until the block ends. pytest captures its output."""
    with subprocess.Popen(arguments, stdin=subprocess.DEVNULL, preexec_fn=death_signal()) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_until_listening(process: subprocess.Popen[bytes], port: int) -> None:
    """Wait until a server accepts connections on a loopback port. Fails the test if it exits first."""
    deadline_s = time.monotonic() + START_TIMEOUT_S
    while process.poll() is None and time.monotonic() < deadline_s:
        with suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=1):
            return
        time.sleep(0.01)
    pytest.fail(f"{process.args!r} did not start listening")
