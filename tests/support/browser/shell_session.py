"""A persistent bash session on a pseudo-terminal, for running documentation blocks."""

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
    """A bash session that starts in `folder` and exits when a command fails. Use it as a context manager."""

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
        # Kill the whole process group, so that a failed test leaves no nodes running.
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.communicate()
        os.close(self._terminal)

    def run(self, block: str, *, timeout_s: float) -> str:
        """Run a block and return its output. Raise AssertionError if it fails or times out."""
        self._blocks += 1
        script = self._folder / f"block-{self._blocks}.sh"
        script.write_text(block)
        mark = f"--- end of block: {secrets.token_hex(8)}"
        assert self._process.stdin is not None
        self._process.stdin.write(f"source '{script}' < /dev/null; printf '\\n%s\\n' '{mark}'\n".encode())
        self._process.stdin.flush()
        return self._read_to(mark, block, time.monotonic() + timeout_s)

    def _read_to(self, mark: str, block: str, deadline: float) -> str:
        text = ""
        while mark not in text:
            readable, _, _ = select.select([self._terminal], [], [], max(deadline - time.monotonic(), 0))
            assert readable, f"timed out:\n{block}\nprinted so far:\n{text}"
            try:
                text += os.read(self._terminal, READ_BYTES).decode(errors="replace").replace("\r\n", "\n")
            except OSError:  # A pseudo-terminal raises EIO when its last writer exits.
                raise AssertionError(f"ended with {self._process.wait()}:\n{block}\nprinted:\n{text}") from None
        return text.partition(f"\n{mark}")[0]
