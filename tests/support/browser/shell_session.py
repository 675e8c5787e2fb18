"""One bash in a terminal of its own, as a reader of the documentation has it: blocks go in one by one, and what they
print comes out."""

from __future__ import annotations

import os
import pty
import secrets
import select
import signal
import subprocess
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from types import TracebackType

READ_BYTES = 65_536


class ShellSession:
    """A context manager. `folder`: where it begins, and where its blocks are kept. A command that fails ends it."""

    def __init__(self, folder: Path, environment: Mapping[str, str]) -> None:
        self._folder = folder
        self._terminal, slave = pty.openpty()
        self._process = subprocess.Popen(
            ["bash", "-eu"],
            stdin=subprocess.PIPE,
            stdout=slave,
            stderr=slave,
            cwd=folder,
            env=environment,
            start_new_session=True,
        )
        os.close(slave)
        self._blocks = 0

    def __enter__(self) -> ShellSession:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # What it started is of its group, and the nodes of a page that failed must not stay.
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.communicate()
        os.close(self._terminal)

    def run(self, block: str, *, timeout_s: float) -> str:
        """What the block prints. AssertionError, with that, when it fails or takes too long."""
        self._blocks += 1
        script = self._folder / f"block-{self._blocks}.sh"
        script.write_text(block)
        mark = f"--- the end of it: {secrets.token_hex(8)}"
        assert self._process.stdin is not None
        self._process.stdin.write(f"source '{script}' < /dev/null; printf '\\n%s\\n' '{mark}'\n".encode())
        self._process.stdin.flush()
        return self._read_to(mark, block, time.monotonic() + timeout_s)

    def _read_to(self, mark: str, block: str, deadline: float) -> str:
        text = ""
        while mark not in text:
            readable, _, _ = select.select([self._terminal], [], [], max(deadline - time.monotonic(), 0))
            assert readable, f"takes too long:\n{block}\nprinted so far:\n{text}"
            try:
                text += os.read(self._terminal, READ_BYTES).decode(errors="replace").replace("\r\n", "\n")
            except OSError:  # how a terminal tells that nobody writes to it any more
                raise AssertionError(f"ended with {self._process.wait()}:\n{block}\nprinted:\n{text}") from None
        return text.partition(f"\n{mark}")[0]
