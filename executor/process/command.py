"""The runner for command targets.

Each attempt runs one program as the node's user, in its own process group, with no shell, no stdin and none of the
node's environment. The group is killed when the attempt ends. Processes that left the group are found by their mark
(process_marks.py).
"""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from executor.base.owner import Owner
from executor.base.text import one_line
from executor.process.child_process import NO_OUTPUT, Child, Spawned, spawn
from executor.process.command_plan import CannotRun, plan_command
from executor.process.container_errors import signal_name
from executor.process.process_marks import MARK, Environment, kill_marked, kill_marked_and_wait
from executor.process.runner import Origin, Progress

KILLED_S = 0.5
"""Time to wait for a killed process to exit. A process that is blocked on a broken disk may never do so."""
SPAWNING_MAX = 4
"""Threads that start processes, so that exec does not block the event loop."""


class CommandRunner:
    """Runs command targets. Implements Runner."""

    def __init__(self, owner: Owner) -> None:
        self._owner = owner
        self._threads = ThreadPoolExecutor(SPAWNING_MAX, thread_name_prefix="spawn")
        self._sweeper = ThreadPoolExecutor(1, thread_name_prefix="sweep")
        self._stopped: set[Origin] = set()
        """Stopped attempts whose processes outside the group have not been searched for yet."""

    async def run(self, assignment: Assignment, output: OutputSink, progress: Progress) -> Outcome:
        progress.may_be_running = True
        try:
            child = Child(await self._spawn(assignment), output)
        except CannotRun as error:
            return _failed(str(error))
        except ValueError as error:
            return _failed(f"invalid target: {error}")
        except OSError as error:
            return _failed(f"the program cannot be started: {error.strerror or 'unknown system error'}")
        was_stopped = False

        def terminate(_: float) -> None:
            nonlocal was_stopped
            was_stopped = True
            child.signal_group(signal.SIGTERM)

        progress.started(terminate)
        try:
            await child.ended.wait()
            return _outcome(child.code)
        finally:
            if was_stopped or not child.ended.is_set():
                await self._kill_rest(child, assignment)

    async def kill(self, matches: Callable[[Origin], bool]) -> int:
        return await asyncio.get_running_loop().run_in_executor(self._threads, kill_marked, self._own(matches))

    async def close(self) -> None:
        self._threads.shutdown(wait=False)
        self._sweeper.shutdown(wait=False)

    async def _kill_rest(self, child: Child, assignment: Assignment) -> None:
        """Send SIGKILL to the process group, and to the attempt's marked processes that left it."""
        child.signal_group(signal.SIGKILL)
        self._stopped.add(Origin(self._owner.supervisor, assignment.run_id, str(assignment.fence_token)))
        self._sweeper.submit(self._sweep)
        await child.wait_ended(KILLED_S)  # the next attempt may start as soon as this one is reported
        child.mute()

    def _sweep(self) -> None:
        """Search for all stopped attempts at once, because an expired lease stops hundreds together."""
        if origins := self._stopped.copy():
            kill_marked_and_wait(self._own(self._stopped.__contains__))
            self._stopped.difference_update(origins)

    async def _spawn(self, assignment: Assignment) -> Spawned:
        """Start the process in a thread. If the task is cancelled meanwhile, kill the process once it exists."""
        loop = asyncio.get_running_loop()
        spawning = loop.run_in_executor(self._threads, lambda: spawn(plan_command(assignment, self._owner.mark)))
        try:
            return await asyncio.shield(spawning)
        except asyncio.CancelledError:
            await asyncio.wait([spawning])
            if spawning.exception() is None:
                await self._kill_rest(Child(spawning.result(), NO_OUTPUT), assignment)
            raise

    def _own(self, matches: Callable[[Origin], bool]) -> Callable[[Environment], bool]:
        prefix = self._owner.prefix

        def is_match(found: Environment) -> bool:
            attempt = found.get("HORAE_RUN_ID", ""), found.get("HORAE_FENCE_TOKEN", "")
            return found[MARK].startswith(prefix) and matches(Origin(found[MARK].removeprefix(prefix), *attempt))

        return is_match


def _failed(detail: str) -> Outcome:
    return Outcome(kind=OutcomeKind.FAILED, detail=one_line(detail))


def _outcome(code: int) -> Outcome:
    """Convert a return code to an Outcome. A signal is reported as status 128 + number, as shells do."""
    if code == 0:
        return Outcome(kind=OutcomeKind.SUCCEEDED, status=0)
    if code > 0:
        return Outcome(kind=OutcomeKind.FAILED, status=code, detail=f"exit code {code}")
    name = signal_name(128 - code) or f"signal {-code}"
    hint = " (cpu_s exceeded)" if name == "SIGXCPU" else ""
    return Outcome(kind=OutcomeKind.FAILED, status=128 - code, detail=f"killed by {name}{hint}")
