"""Start a command under a reaper, and watch its output and exit without blocking the event loop."""

import asyncio
import contextlib
import os
import socket
from collections.abc import Callable
from contextlib import ExitStack
from typing import NamedTuple

from executor.base.pacing import PacedStream
from executor.process.reaper import RELEASE, REPORT, REPORT_BYTES_MAX, TERMINATE, ForkServer, Launch, Report

READ_BYTES = 64 * 1024
"""The default capacity of a pipe."""
READ_PAUSE_S = 0.005
"""The pause after each read. It limits a program to 200 reads (about 13 MB) per second."""
LAST_READS_MAX = 17
"""Maximum reads after the process exits: enough to empty a pipe, which holds at most 1 MiB."""


class Spawned(NamedTuple):
    """The supervisor's ends of a reaper's control socket and of its command's output pipe."""

    control: socket.socket
    output: int


def spawn(server: ForkServer, launch: Launch) -> Spawned:
    """Start a command with stdout and stderr on one pipe. Blocks only if the server is behind. Raises OSError."""
    with ExitStack() as theirs, ExitStack() as undo:
        read_end, write_end = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        undo.callback(os.close, read_end)
        theirs.callback(os.close, write_end)
        os.set_blocking(write_end, True)
        os.fchmod(write_end, 0o622)  # so that another user's command can open /dev/stdout
        control, other_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        undo.enter_context(control).setblocking(False)
        server.launch(launch, theirs.enter_context(other_end).fileno(), write_end)
        undo.pop_all()
    return Spawned(control, read_end)


class Child:
    """A running command and its descendants. Passes their output to `write`.

    With `allow_daemons`, it ends once the command has exited and no process holds its output open, as under cron.
    """

    def __init__(self, spawned: Spawned, write: Callable[[bytes], None], *, allow_daemons: bool = False) -> None:
        self._loop = asyncio.get_running_loop()
        self._control, self._output_end = spawned
        self._allow_daemons = allow_daemons
        self._has_exited = False
        self.on_exit: Callable[[int], None] = lambda _: None
        """Receives the command's code if it exits before its descendants."""
        self._stream = PacedStream(write, self._on_written, lambda _: self.mute())
        self._rest: asyncio.TimerHandle | None = None
        self.ended = asyncio.Event()
        self.error: str | None = None
        """The start-up error, if the command could not be started."""
        self.is_transient = False
        """True if waiting or another node may cure `error`."""
        self.code: int | None = None
        """The exit code or the negated signal number, once all processes have exited. None if the reaper died."""
        self._loop.add_reader(self._control.fileno(), self._on_report)
        self._loop.add_reader(self._output_end, self._on_output)

    async def wait_ended(self, timeout_s: float) -> bool:
        """Wait up to `timeout_s` and return True if all processes have exited."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self.ended.wait()
        return self.ended.is_set()

    def mute(self) -> None:
        """Discard any further output."""
        self._stream.consume = lambda _: None

    def terminate(self) -> None:
        """Send SIGTERM to all processes."""
        self._allow_daemons = False
        self._send(TERMINATE)

    def kill(self) -> None:
        """Send SIGKILL to all processes."""
        with contextlib.suppress(OSError):
            self._control.shutdown(socket.SHUT_WR)

    def _send(self, request: bytes) -> None:
        with contextlib.suppress(OSError):  # the reaper has exited
            self._control.send(request)

    def _maybe_release(self) -> None:
        if self._allow_daemons and self._has_exited and self._output_end < 0:
            self._send(RELEASE)

    def _on_report(self) -> None:
        """Read all pending reports. After a socket error, uvloop calls a reader once and never again."""
        while True:
            try:
                data = self._control.recv(REPORT_BYTES_MAX)
            except BlockingIOError:
                return
            except ConnectionResetError:  # The reaper exited with an unread request. Its reports follow.
                continue
            report = REPORT.decode(data) if data else Report(is_last=True)
            self.error = self.error or report.error
            self.is_transient |= report.is_transient
            if report.is_last:
                self._end(report.code)
                return
            if report.code is not None:
                self._has_exited = True
                self.on_exit(report.code)
                self._maybe_release()

    def _end(self, code: int | None) -> None:
        self.code = code
        self._loop.remove_reader(self._control.fileno())
        self._control.close()
        self._drain()
        self.ended.set()

    def _on_output(self) -> None:
        data = os.read(self._output_end, READ_BYTES)
        if not data:
            self._close_output()
            self._maybe_release()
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
        """Read what is left in the pipe without waiting: a process that escaped may hold the write end."""
        if self._output_end < 0:
            return
        self._close_reader()
        self._stream.process(bytes(self._stream.pending))
        self._stream.pending.clear()
        with contextlib.suppress(BlockingIOError):
            for _ in range(LAST_READS_MAX):
                self._stream.process(os.read(self._output_end, READ_BYTES))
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
