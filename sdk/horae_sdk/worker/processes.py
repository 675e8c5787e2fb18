"""Child processes as slots. Each leads a process group, so killing it also kills what its function has started.

Children are new interpreters, because a fork would share the application's connections and lose its threads.
"""

import asyncio
import math
import os
import socket
import sys
from asyncio.subprocess import DEVNULL, PIPE, Process
from contextlib import suppress

import msgspec

from horae_sdk._json import encode_json
from horae_sdk.tasks.calls import STOPPED, Assignment, Output, Report
from horae_sdk.tasks.jobs import log
from horae_sdk.worker import watchdog
from horae_sdk.worker.child import INTERRUPT
from horae_sdk.worker.wear import Wear, WearLimits

MESSAGE_BYTES_MAX = 2**20
PIPE_BYTES = 2**16
EXIT_S = 2.0
"""The time that an idle child gets for the application's exit handlers."""


async def start_watchdog() -> Process:
    """Start the process that enforces `kill_at`, and kills the children when its input is closed."""
    command = (sys.executable, "-I", "-S", watchdog.__file__)
    return await asyncio.create_subprocess_exec(*command, stdin=PIPE, start_new_session=True)


class ProcessSlot:
    """A `Slot` whose child is reused until it is interrupted, is worn or exits."""

    def __init__(self, locator: str, guard: Process, limits: WearLimits) -> None:
        self._locator = locator
        self._guard = guard
        self._limits = limits
        self._wear = Wear(limits)
        self._process: Process | None = None
        self._output = Output()
        self._deadline_s: float | None = None
        self._is_interrupted = False

    async def prepare(self) -> bool:
        if self._process is not None and (reason := self._wear.reason_to_replace()):
            log.info("Replacing child process %d, because %s", self._process.pid, reason)
            await self.close()
        if self._process is not None:
            return True
        try:
            await self._start()
        except OSError as error:
            log.error("Cannot start a child process: %s", error)
            return False
        if await self._receive():
            return True
        log.error("A child process %s while loading %s", await self._end(EXIT_S), self._locator)
        return False

    async def call(self, assignment: Assignment) -> Report:
        self._read_output()
        output = self._output = Output()
        self._writer.write(encode_json(assignment) + b"\n")
        report: Report
        if line := await self._receive():
            report, size_mib = msgspec.json.decode(line)
            self._wear.note_run(size_mib)
        else:
            report = {"outcome": STOPPED, "detail": f"The task's process {await self._end(0)}."}
            log.warning("%s, run %s: %s", assignment["job_name"], assignment["run_id"], report["detail"])
        self._read_output()
        self._output = Output()
        if "output" in report:
            output.add(report.pop("output").encode())
            self._writer.write(b"\n")
            await self._receive()
        if self._is_interrupted:  # The function may have left threads, subprocesses or broken state behind.
            await self._end(0)
        return report | ({"output": text} if (text := output.text()) else {})

    def output_so_far(self) -> str:
        return self._output.settled_text()

    def interrupt(self) -> None:
        self._is_interrupted = True
        if self._process is not None:
            with suppress(ProcessLookupError):
                os.kill(self._process.pid, INTERRUPT)

    def kill_at(self, deadline_s: float | None) -> None:
        if self._process is not None and deadline_s != self._deadline_s:
            self._deadline_s = deadline_s
            self._tell_watchdog(f"{self._process.pid} {deadline_s or math.inf}")

    async def close(self) -> None:
        """Let the child exit, or else kill it."""
        if self._process is not None:
            self._writer.close()
            await self._end(EXIT_S)

    async def _start(self) -> None:
        ours, theirs = socket.socketpair()
        self._reader, self._writer = await asyncio.open_connection(sock=ours, limit=MESSAGE_BYTES_MAX)
        self._pipe, sink = os.pipe()
        program = (
            f"import sys; sys.path[:] = {list(map(str, sys.path))!r}; sys.argv[:] = {sys.argv!r}; "
            f"from horae_sdk.worker.child import main; main({self._locator!r}, {theirs.fileno()})"
        )
        try:
            self._process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-Ic" if sys.flags.isolated else "-c", program),
                stdin=DEVNULL,
                stdout=sink,
                stderr=sink,
                pass_fds=[theirs.fileno()],
                start_new_session=True,
            )
        except BaseException:
            os.close(self._pipe)
            self._writer.close()
            raise
        finally:
            os.close(sink)
            theirs.close()
        self._deadline_s, self._is_interrupted = None, False
        self._wear = Wear(self._limits)
        self._tell_watchdog(f"{self._process.pid} {math.inf}")
        os.set_blocking(self._pipe, False)
        asyncio.get_running_loop().add_reader(self._pipe, self._read_output)
        self._exit = asyncio.create_task(self._clean_up(self._process))

    async def _clean_up(self, process: Process) -> int:
        status = await process.wait()
        watchdog.kill_group(process.pid)
        self._tell_watchdog(str(process.pid))
        self._read_output()
        asyncio.get_running_loop().remove_reader(self._pipe)
        os.close(self._pipe)
        self._writer.close()
        self._process = None
        return status

    async def _end(self, wait_s: float) -> str:
        """Kill the child unless it exits within `wait_s`, and describe its end."""
        await asyncio.wait([self._exit], timeout=wait_s)
        if self._process is not None:
            watchdog.kill_group(self._process.pid)
        status = await asyncio.shield(self._exit)
        return f"exited with status {status}" if status >= 0 else f"was killed by signal {-status}"

    async def _receive(self) -> bytes:
        """Return the child's next line, or nothing if it has exited."""
        try:
            return await self._reader.readuntil()
        except asyncio.IncompleteReadError, OSError:
            return b""

    def _read_output(self) -> None:
        if self._process is not None:
            with suppress(OSError):  # The pipe is empty, or the worker's own output is closed.
                if not (data := os.read(self._pipe, PIPE_BYTES)):
                    asyncio.get_running_loop().remove_reader(self._pipe)
                self._output.add(data)
                sys.stdout.buffer.write(data)
                sys.stdout.buffer.flush()

    def _tell_watchdog(self, line: str) -> None:
        assert self._guard.stdin is not None
        self._guard.stdin.write(f"{line}\n".encode())
