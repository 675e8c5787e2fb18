"""Third-party servers that tests run as child processes."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from bench.harness.local_cluster import death_signal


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
