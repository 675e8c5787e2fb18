"""A child process, which calls one function at a time in its main thread.

It exchanges lines of JSON with the supervisor: an empty line when it is ready, and then, for each assignment, a report
and its size in memory.
"""

import asyncio
import os
import signal
import socket
import sys
from contextlib import closing, suppress
from contextvars import copy_context
from functools import partial
from typing import Any, TextIO, cast

import msgspec

from horae_sdk._json import decode_json
from horae_sdk.tasks.calls import Call
from horae_sdk.worker.loading import load
from horae_sdk.worker.wear import memory_mib

INTERRUPT = signal.SIGINT


class Stopped(BaseException):
    """Raised in a plain function to stop it. `finally` blocks run, and `except Exception` does not catch it."""


def _flushed(stream: TextIO, descriptor: int) -> TextIO:
    """Flush and return a standard stream, or a new one if the function has closed it."""
    with suppress(ValueError):
        stream.flush()
        return stream
    return open(descriptor, "w", buffering=1, errors="backslashreplace", closefd=False)


async def _readable(channel: socket.socket) -> None:
    """Wait for the supervisor. The loop runs meanwhile, or a pool would not notice that its connections have closed."""
    loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(channel, is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(channel)


def main(locator: str, descriptor: int) -> None:
    """Serve the supervisor until it closes the socket."""
    os.set_inheritable(descriptor, False)
    for stream in (sys.stdout, sys.stderr):  # Whole lines do not get mixed with those of other children.
        cast(Any, stream).reconfigure(line_buffering=True, write_through=False, errors="backslashreplace")
    tasks, pid = load(locator), os.getpid()
    call: Call | None = None

    def interrupt(*_: object) -> None:
        if call is not None and not call.stop():
            raise Stopped

    signal.signal(INTERRUPT, interrupt)
    # systemd sends SIGTERM to every process of a service. A function's own subprocesses must still obey it.
    signal.signal(signal.SIGTERM, lambda *_: None)
    os.register_at_fork(after_in_child=partial(signal.signal, signal.SIGTERM, signal.SIG_DFL))
    # The event loop is kept, because an application's connection pools belong to it.
    with socket.socket(fileno=descriptor) as channel, closing(asyncio.Runner()) as runner, suppress(Stopped, OSError):
        channel.sendall(b"\n")
        lines = channel.makefile("rb")
        while True:
            runner.run(_readable(channel))
            if not (line := lines.readline()):
                break
            assignment = decode_json(line)
            call = Call(tasks.declared[assignment["task"]], assignment, tasks.around_run)
            report = copy_context().run(call.run, runner)
            ended, call = call, None
            sys.stdout, sys.stderr = _flushed(sys.stdout, 1), _flushed(sys.stderr, 2)
            if os.getpid() != pid:  # The function has forked. The copy must neither report nor take the next run.
                os._exit(ended.exit_status())  # noqa: TID251 - cleanup would break the event loop that both share
            channel.sendall(msgspec.json.encode([report, memory_mib()]) + b"\n")
            if "output" in report:  # The report has the traceback, so log it after the supervisor has cut the output.
                lines.readline()
                ended.log_failure()
                channel.sendall(b"\n")
