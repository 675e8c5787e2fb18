"""Start and stop helper processes: the Raft process, local workers, supervisors, gRPC converters and Apprise.

A helper is a module that runs in a new interpreter. This module imports nothing else from Horae, so that a helper can
call `die_with_parent` before its slower imports.
"""

import asyncio
import concurrent.futures
import contextlib
import ctypes
import logging
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence

CHANNEL = -100
"""A value for `stdin` or `stdout` that connects the stream to `HelperProcess.channel`."""
IGNORE_SIGINT = ("/bin/sh", "-c", 'trap "" INT; exec "$@"', "sh")
"""Command prefix that ignores SIGINT.

Ctrl-C goes to the whole process group, but only the node process should stop its children. An ignored signal stays
ignored across exec, which also covers interpreter start-up and keeps the PID.
"""
_SYSTEMD_VARIABLES = ("NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC")
_PR_SET_PDEATHSIG = 1

logger = logging.getLogger(__name__)


def module_command(module: str, *arguments: str) -> list[str]:
    """Return the command that runs a module. Use it for every Python process.

    `-P` keeps the working directory off the module search path; horae/__main__.py has removed it from PYTHONPATH.
    `-I`, with which the standalone binary starts, also ignores the PYTHON* variables and the user's packages.
    """
    return [sys.executable, "-I" if sys.flags.isolated else "-P", "-m", module, *arguments]


def die_with_parent(parent: int) -> None:
    """Have the kernel kill this process when `parent` exits, or kill it now if `parent` has already exited.

    The kernel watches the thread that started this process, so that thread must live as long as its process. On
    systems other than Linux, only the immediate check applies.
    """
    with contextlib.suppress(OSError, AttributeError):
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        os.kill(os.getpid(), signal.SIGKILL)


class HelperProcess:
    """A child process. A thread reaps it as soon as it exits, whether or not anybody waits for it."""

    channel: socket.socket
    """This end of a non-blocking socket pair, if a stream is CHANNEL. `kill` and `stop` close it."""

    def __init__(
        self,
        command: Sequence[str],
        *,
        stdin: int | None = subprocess.DEVNULL,
        stdout: int | None = None,
        stderr: int | None = None,
        channel_type: socket.SocketKind = socket.SOCK_STREAM,
        environment: Mapping[str, str] = os.environ,
        new_session: bool = False,
    ) -> None:
        """Start the process, which blocks for about a millisecond. Raises OSError.

        The streams are as for `subprocess.Popen`, or CHANNEL. The variables for systemd notifications are never passed
        on. With `new_session`, signals to this process's group do not reach the helper.
        """
        with contextlib.ExitStack() as on_failure, contextlib.ExitStack() as after_start:
            if CHANNEL in (stdin, stdout):
                ours, theirs = socket.socketpair(socket.AF_UNIX, channel_type)
                self.channel = on_failure.enter_context(ours)
                self.channel.setblocking(False)
                after_start.enter_context(theirs)
                stdin, stdout = (theirs.fileno() if stream == CHANNEL else stream for stream in (stdin, stdout))
            # Popen uses vfork, while the event loop's own subprocesses would copy the node's page tables.
            self._child = subprocess.Popen(
                command,
                stdin=stdin,
                stdout=stdout,
                stderr=stderr,
                env={name: value for name, value in environment.items() if name not in _SYSTEMD_VARIABLES},
                start_new_session=new_session,
            )
            self._close_channel = on_failure.pop_all().close
        self.pid = self._child.pid
        self._exit_code: concurrent.futures.Future[int] = concurrent.futures.Future()
        self._exit_code.set_running_or_notify_cancel()  # A cancelled `wait` must not cancel it.
        threading.Thread(
            target=lambda: self._exit_code.set_result(self._child.wait()), name=f"waitpid-{self.pid}", daemon=True
        ).start()

    def has_exited(self) -> bool:
        return self._exit_code.done()

    async def wait(self) -> int:
        """Wait for the process to exit. Return its exit code, or the negated number of the signal that killed it."""
        return await asyncio.wrap_future(self._exit_code)

    def terminate(self) -> None:
        """Send SIGTERM, unless the process has exited."""
        self._child.terminate()

    def kill(self) -> None:
        """Send SIGKILL, unless the process has exited, and close the channel."""
        self._child.kill()
        self._close_channel()

    async def stop(self, grace_s: float = 0.0) -> int:
        """Give the process `grace_s` to exit, then kill it. Return the result of `wait`."""
        try:
            await asyncio.wait_for(self.wait(), grace_s)
        except TimeoutError:
            if grace_s:
                logger.warning("helper process %d did not exit within %g s; killing it", self.pid, grace_s)
        finally:
            self.kill()
        return await self.wait()
