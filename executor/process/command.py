"""The driver for command targets.

Each attempt runs one program with no shell and none of the node's environment. It lasts until the program and all of
its descendants have exited (reaper.py).
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace

from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from executor.base.owner import Owner
from executor.base.pacing import CURRENT_TEAM
from executor.base.sandbox import OUTPUT_BYTES_MAX, sandbox_hint
from executor.base.thread_pool import ThreadPool
from executor.process.allow_list import Allowed
from executor.process.child_process import Child, Spawned, spawn
from executor.process.driver import Origin, Progress, signal_name
from executor.process.process_marks import MARK, Environment, kill_marked, kill_marked_and_wait
from executor.process.reaper import ForkServer, Launch, cannot_start
from executor.process.users import User, is_allowed
from executor.process.validation import check_command

KILLED_S = 0.5
"""Time to wait for a killed process to exit. A process that is blocked on a broken disk may never do so."""
SPAWNING_MAX = 4
"""Threads that start processes, so that a busy fork server does not block the event loop."""
STILL_RUNNING = b"[some processes have not exited after SIGKILL; they may belong to another user, as after sudo]\n"


class CommandDriver:
    """Runs command targets. Implements ProcessDriver."""

    def __init__(self, owner: Owner, users: Sequence[Allowed] = ()) -> None:
        self._owner = owner
        self._users = users
        self._own_user = User.own()
        self._server = ForkServer()
        self._threads = ThreadPool(SPAWNING_MAX, "spawn")
        self._sweeper = ThreadPool(1, "sweep")
        self._stopped: set[Origin] = set()
        """Stopped attempts whose reaper has failed, and whose processes have not been searched for yet."""

    async def run(self, assignment: Assignment, output: OutputSink, progress: Progress) -> Outcome:
        if (error := self._error_in(assignment)) is not None:
            return Outcome.failure(error)

        def on_exit(code: int) -> None:
            progress.delay_hint = (
                f"; the command had ended ({_outcome(code).detail or 'exit code 0'}), but not its background processes"
                + ("" if allow_daemons else "; to leave daemons running, set target.allow_daemons")
            )

        tail = bytearray()

        def write(data: bytes) -> None:
            tail.extend(data[-OUTPUT_BYTES_MAX:])
            del tail[:-OUTPUT_BYTES_MAX]
            output.write(data)

        allow_daemons = bool(assignment.target.get("allow_daemons"))
        progress.may_be_running = True
        try:
            spawned = await self._spawn(assignment)
        except OSError as failure:  # The fork server did not get the request.
            return Outcome.failure(cannot_start(failure), is_unsent=True)
        child = Child(spawned, write, allow_daemons=allow_daemons)
        child.on_exit = on_exit
        progress.started(lambda _: child.terminate())
        try:
            await child.ended.wait()
        finally:
            if child.code is None and child.error is None and not await self._kill_rest(child, assignment):
                output.write(STILL_RUNNING)
        if child.error is not None:
            return Outcome.failure(child.error + self._sandbox_hint(assignment, ""), is_unsent=child.is_transient)
        if child.code is None:
            return Outcome.failure("killed because its reaper process was killed")
        outcome = _outcome(child.code)
        if child.code > 0 and (hint := self._sandbox_hint(assignment, tail.decode(errors="replace"))):
            return replace(outcome, detail=f"{outcome.detail}{hint}")
        return outcome

    async def kill(self, matches: Callable[[Origin], bool]) -> int:
        return await asyncio.get_running_loop().run_in_executor(self._threads, kill_marked, self._own(matches))

    async def close(self) -> None:
        self._server.close()

    def _sandbox_hint(self, assignment: Assignment, output: str) -> str:
        target = assignment.target
        user = target.get("user") or self._own_user.name
        # Looking up another user's account could block the event loop, so the usual place stands in for it.
        home = (target.get("env") or {}).get("HOME", self._own_user.home if user == self._own_user.name else "/home")
        return sandbox_hint([target.get("cwd") or "", *target["argv"]], home, output)

    def _error_in(self, assignment: Assignment) -> str | None:
        for path, message in check_command(assignment.target):
            return f"invalid target: {path} {message}"
        user, team = assignment.target.get("user") or self._own_user.name, CURRENT_TEAM.get()
        if is_allowed(user, team, self._users, self._own_user):
            return None
        denial = f"this node does not allow team {team} to run commands as {user}"
        if user == self._own_user.name:
            return f"{denial}; set target.user to a user that the node's --allow-users lists for the team"
        return f"{denial}; change target.user or run_on, or start the node with --allow-users {user}@{team}"

    async def _kill_rest(self, child: Child, assignment: Assignment) -> bool:
        """Have the reaper kill the attempt's processes, or else find them by their mark. Return False if it hangs."""
        child.kill()
        has_ended = await child.wait_ended(KILLED_S)  # the next attempt may start as soon as this one is reported
        child.mute()
        if child.code is None:
            self._stopped.add(Origin(self._owner.supervisor, assignment.run_id, str(assignment.fence_token)))
            self._sweeper.submit(self._sweep)
        return has_ended

    def _sweep(self) -> None:
        """Search for all stopped attempts at once, because an expired lease stops hundreds together."""
        if origins := self._stopped.copy():
            kill_marked_and_wait(self._own(self._stopped.__contains__))
            self._stopped.difference_update(origins)

    async def _spawn(self, assignment: Assignment) -> Spawned:
        """Start the process in a thread. If the task is cancelled meanwhile, kill the process once it exists."""
        loop = asyncio.get_running_loop()
        spawning = loop.run_in_executor(self._threads, spawn, self._server, Launch(assignment, self._owner.mark))
        try:
            return await asyncio.shield(spawning)
        except asyncio.CancelledError:
            await asyncio.wait([spawning])
            if spawning.exception() is None:
                await self._kill_rest(Child(spawning.result(), lambda _: None), assignment)
            raise

    def _own(self, matches: Callable[[Origin], bool]) -> Callable[[Environment], bool]:
        prefix = self._owner.prefix

        def is_match(found: Environment) -> bool:
            attempt = found.get("HORAE_RUN_ID", ""), found.get("HORAE_FENCE_TOKEN", "")
            return found[MARK].startswith(prefix) and matches(Origin(found[MARK].removeprefix(prefix), *attempt))

        return is_match


def _outcome(code: int) -> Outcome:
    """Convert a return code to an Outcome. A signal is reported as status 128 + number, as shells do."""
    if code == 0:
        return Outcome(kind=OutcomeKind.SUCCEEDED, status=0)
    if code > 0:
        return Outcome(kind=OutcomeKind.FAILED, status=code, detail=f"exit code {code}")
    name = signal_name(128 - code) or f"signal {-code}"
    hint = " (cpu_s exceeded)" if name == "SIGXCPU" else ""
    return Outcome(kind=OutcomeKind.FAILED, status=128 - code, detail=f"killed by {name}{hint}")
