"""Start a child process, and watch its output and exit without blocking the event loop."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field

from executor.base.interface import OutputSink
from executor.base.pacing import PacedStream
from executor.process.process_marks import pidfd_open

READ_BYTES = 64 * 1024
"""The default capacity of a pipe."""
READ_PAUSE_S = 0.005
"""The pause after each read. It limits a program to 200 reads (about 13 MB) per second."""
LAST_READS_MAX = 17
"""Maximum reads after the process exits: enough to empty a pipe, which holds at most 1 MiB."""


class _NoOutput:
    """An OutputSink that discards everything."""

    def write(self, data: bytes) -> None:
        pass

    def skip(self, size: int) -> None:
        pass


NO_OUTPUT = _NoOutput()


@dataclass(frozen=True, kw_only=True, slots=True)
class ProcessPlan:
    """The arguments, environment and working directory of a process. `argv[0]` is the program's path."""

    argv: Sequence[str]
    environment: Mapping[str, str] = field(repr=False)
    folder: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Spawned:
    """A running process, its pidfd (`handle`), the read end of its output pipe, and its `_kill_on_close` pipe."""

    process: subprocess.Popen[bytes]
    handle: int
    output: int
    lifeline: tuple[int, int]


def spawn(plan: ProcessPlan) -> Spawned:
    """Start a process in a new session, with no stdin and with stdout and stderr on one pipe.

    Blocks for about 0.2 ms. Raises OSError or ValueError.
    """
    with ExitStack() as undo:
        read_end, write_end = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        undo.callback(os.close, read_end)
        try:
            os.set_blocking(write_end, True)
            process = _start(plan, write_end)
        finally:
            os.close(write_end)
        undo.callback(_end, process)
        handle = pidfd_open(process.pid)
        undo.callback(os.close, handle)
        lifeline = _kill_on_close(process.pid)
        undo.pop_all()
    return Spawned(process=process, handle=handle, output=read_end, lifeline=lifeline)


def _kill_on_close(group: int) -> tuple[int, int]:
    """Return both ends of a pipe that makes the kernel kill a process group when this process exits, however it does.

    Closing either end raises an I/O event on the other, and the signal for those events is set to SIGKILL.
    """
    ends = os.pipe()
    for end in ends:
        fcntl.fcntl(end, fcntl.F_SETOWN, -group)
        fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)
    return ends


def _start(plan: ProcessPlan, output: int) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        plan.argv,
        env=plan.environment,
        cwd=plan.folder,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=subprocess.STDOUT,
        start_new_session=True,
    )


def _end(process: subprocess.Popen[bytes]) -> None:
    os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Child:
    """A running process. Copies its output to a sink and kills its process group when it exits."""

    def __init__(self, spawned: Spawned, output: OutputSink) -> None:
        self._loop = asyncio.get_running_loop()
        self._process = spawned.process
        self._output_end = spawned.output
        self._stream = PacedStream(output.write, self._on_written)
        self._lifeline = spawned.lifeline
        self._rest: asyncio.TimerHandle | None = None
        self._handle = spawned.handle
        self.ended = asyncio.Event()
        self._loop.add_reader(self._handle, self._on_end)
        self._loop.add_reader(self._output_end, self._on_output)

    @property
    def code(self) -> int:
        """The exit code, or the negated signal number. Valid only after the process has exited."""
        code = self._process.returncode
        assert code is not None, "the process is still running"
        return code

    async def wait_ended(self, timeout_s: float) -> bool:
        """Wait up to `timeout_s` and return True if the process has exited."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self.ended.wait()
        return self.ended.is_set()

    def mute(self) -> None:
        """Discard any further output."""
        self._stream.consume = NO_OUTPUT.write

    def signal_group(self, number: signal.Signals) -> None:
        """Signal the process group. Its id cannot have been reused, because the leader has not been reaped yet."""
        if not self.ended.is_set():
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._process.pid, number)

    def _on_end(self) -> None:
        """Handle the process's exit: kill the rest of its group, then read the remaining output."""
        self._loop.remove_reader(self._handle)
        os.close(self._handle)
        self.signal_group(signal.SIGKILL)
        for end in self._lifeline:
            os.close(end)
        self._process.wait()
        self._drain()
        self.ended.set()

    def _on_output(self) -> None:
        data = os.read(self._output_end, READ_BYTES)
        if not data:
            self._close_output()
            return
        self._loop.remove_reader(self._output_end)
        self._stream.write(data)

    def _on_written(self) -> None:
        if self._output_end >= 0:
            self._rest = self._loop.call_later(READ_PAUSE_S, self._read_on)

    def _read_on(self) -> None:
        self._rest = None
        self._loop.add_reader(self._output_end, self._on_output)

    def _drain(self) -> None:
        """Read what is left in the pipe without waiting: a process that left the group may hold the write end."""
        if self._output_end < 0:
            return
        self._close_reader()
        self._stream.consume(bytes(self._stream.pending))
        self._stream.pending.clear()
        with contextlib.suppress(BlockingIOError):
            for _ in range(LAST_READS_MAX):
                self._stream.consume(os.read(self._output_end, READ_BYTES))
        self._close_output()

    def _close_reader(self) -> None:
        if self._rest is not None:
            self._rest.cancel()
            self._rest = None
        self._loop.remove_reader(self._output_end)

    def _close_output(self) -> None:
        self._close_reader()
        os.close(self._output_end)
        self._output_end = -1
