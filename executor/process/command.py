"""The executor for command targets.

Each attempt runs one program as the node's user, in its own process group, with no shell, no stdin and none of the
node's environment. The group is killed when the attempt ends. Processes that left the group are found by their mark
(process_marks.py).
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

from executor.base.environment import attempt_variables
from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from executor.base.owner import Owner
from executor.base.text import one_line
from executor.process.child_process import NO_OUTPUT, Child, Spawned, spawn
from executor.process.command_guard import Guard
from executor.process.command_plan import CannotRun, plan_command
from executor.process.process_marks import MARK, Environment, kill_marked, kill_marked_and_wait

TIMEOUT_GRACE_S = 1.0
"""Time between SIGTERM and SIGKILL after a timeout."""
KILL_GRACE_S = 0.2
"""Time between SIGTERM and SIGKILL after a cancellation. A node whose lease expired must stop attempts in 0.3 s."""
KILLED_S = 0.5
"""Time to wait for a killed process to exit. A process that is blocked on a broken disk may never do so."""
SPAWNING_MAX = 4
"""Threads that start processes, so that exec does not block the event loop."""

T = TypeVar("T")
Key = tuple[str | None, str | None]


class CommandExecutor:
    """Runs command targets. Implements ReapingExecutor."""

    def __init__(self, owner: Owner) -> None:
        self._owner = owner
        self._guard = Guard(owner.mark)
        self._threads = ThreadPoolExecutor(SPAWNING_MAX, thread_name_prefix="spawn")
        self._sweeper = ThreadPoolExecutor(1, thread_name_prefix="sweep")
        self._children: set[Child] = set()
        self._spawning: set[asyncio.Future[Spawned]] = set()
        self._active: set[Key] = set()

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        key = _key(attempt_variables(assignment))
        self._active.add(key)
        try:
            return await self._attempt(assignment, output)
        except CannotRun as error:
            return _failed(str(error))
        except ValueError as error:
            return _failed(f"invalid target: {error}")
        except OSError as error:
            return _failed(f"the program cannot be started: {error.strerror or 'unknown system error'}")
        finally:
            self._active.discard(key)

    async def reap(self) -> int:
        """Kill processes left by earlier starts of this node or by finished attempts, and return their number."""
        return await self._in_thread(kill_marked, self._is_leftover)

    async def close(self) -> None:
        """Kill all remaining processes. The caller cancels running attempts first."""
        self._active.clear()
        if self._spawning:
            await asyncio.wait(self._spawning)
        await self.reap()
        for child in list(self._children):
            await child.wait_ended(KILLED_S)
        await self._in_thread(self._guard.stop)
        self._threads.shutdown(wait=False)
        self._sweeper.shutdown(wait=False, cancel_futures=True)

    async def _attempt(self, assignment: Assignment, output: OutputSink) -> Outcome:
        child = self._watch(await self._spawn(assignment), output)
        try:
            if await child.wait_ended(assignment.timeout_s):
                return _outcome(child.code)
            await self._end(child, assignment, TIMEOUT_GRACE_S)
            return Outcome(kind=OutcomeKind.TIMED_OUT, detail=f"killed after {assignment.timeout_s:g} s")
        except asyncio.CancelledError:
            await self._end(child, assignment, KILL_GRACE_S)
            raise
        finally:
            child.mute()

    async def _end(self, child: Child, assignment: Assignment, grace_s: float) -> None:
        """Send SIGTERM, then SIGKILL (immediately if cancelled), and kill marked processes that left the group."""
        key = _key(attempt_variables(assignment))
        try:
            child.signal_group(signal.SIGTERM)
            await child.wait_ended(grace_s)
        finally:
            child.signal_group(signal.SIGKILL)
            with contextlib.suppress(RuntimeError):  # the executor is closed, and close() killed them
                self._sweeper.submit(kill_marked_and_wait, lambda found: self._is_of(found, key))
        await child.wait_ended(KILLED_S)  # the next attempt may start as soon as this one is reported

    async def _spawn(self, assignment: Assignment) -> Spawned:
        """Start the process in a thread. If the task is cancelled meanwhile, kill the process once it exists."""
        spawning = self._in_thread(self._spawn_guarded, assignment)
        self._spawning.add(spawning)
        spawning.add_done_callback(self._spawning.discard)
        try:
            return await asyncio.shield(spawning)
        except asyncio.CancelledError:
            spawning.add_done_callback(self._kill_unwanted)
            raise

    def _spawn_guarded(self, assignment: Assignment) -> Spawned:
        plan = plan_command(assignment, self._owner.mark)
        self._guard.ensure_running()
        return spawn(plan)

    def _kill_unwanted(self, spawning: asyncio.Future[Spawned]) -> None:
        if not spawning.cancelled() and spawning.exception() is None:
            child = self._watch(spawning.result())
            child.signal_group(signal.SIGKILL)

    def _watch(self, spawned: Spawned, output: OutputSink = NO_OUTPUT) -> Child:
        child = Child(spawned, output, self._children.discard)
        self._children.add(child)
        return child

    def _is_of(self, environment: Environment, key: Key) -> bool:
        return environment[MARK] == self._owner.mark and _key(environment) == key

    def _is_leftover(self, environment: Environment) -> bool:
        if not environment[MARK].startswith(self._owner.prefix):
            return False  # another node's
        return environment[MARK] != self._owner.mark or _key(environment) not in self._active

    def _in_thread(self, work: Callable[..., T], *arguments: Any) -> asyncio.Future[T]:
        return asyncio.get_running_loop().run_in_executor(self._threads, work, *arguments)


def _key(environment: Mapping[str, str]) -> Key:
    """Return the (run id, fencing token) of the attempt that owns a process."""
    return environment.get("HORAE_RUN_ID"), environment.get("HORAE_FENCE_TOKEN")


def _failed(detail: str) -> Outcome:
    return Outcome(kind=OutcomeKind.FAILED, detail=one_line(detail))


def _outcome(code: int) -> Outcome:
    """Convert a return code to an Outcome. A signal is reported as status 128 + number, as shells do."""
    if code == 0:
        return Outcome(kind=OutcomeKind.SUCCEEDED, status=0)
    if code > 0:
        return Outcome(kind=OutcomeKind.FAILED, status=code, detail=f"exit code {code}")
    name = signal.Signals(-code).name
    hint = " (cpu_s exceeded)" if name == "SIGXCPU" else ""
    return Outcome(kind=OutcomeKind.FAILED, status=128 - code, detail=f"killed by {name}{hint}")
