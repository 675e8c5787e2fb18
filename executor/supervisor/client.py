"""The executor for commands and containers, which has a supervisor process run them."""

import asyncio
import contextlib
import logging
import math
import secrets
import signal
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink, SurvivingAttempt, Unavailable
from executor.base.owner import ID_BYTES
from executor.base.pacing import CURRENT_TEAM, write_paced
from executor.process.driver import Origin
from executor.supervisor.connection import Connection
from executor.supervisor.lease import CHECK_S, boot_time_s, kill_margin_s
from executor.supervisor.protocol import Forget, Key, Renew, Start, Stop, key_of
from executor.supervisor.settings import Settings

RESPONSE_S = 10.0
"""A supervisor that has not responded for this long counts as hung."""
NOT_FOUND = Outcome(kind=OutcomeKind.LOST, detail="the attempt did not survive the restart of its node")
SUPERVISOR_EXITED = Outcome(kind=OutcomeKind.LOST, detail="killed because its supervisor process exited")
SUPERVISOR_HUNG = Outcome(kind=OutcomeKind.LOST, detail="killed because its supervisor process did not respond")

logger = logging.getLogger(__name__)


class SupervisedExecutor:
    """Runs command or container targets. Implements DurableExecutor.

    New attempts go to a supervisor of this start of the node, and so of this build. The supervisors of earlier starts
    keep their attempts, and exit when the last one is forgotten.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._driver = settings.driver()
        """Used only to kill orphans."""
        self._own: Connection | None = None
        self._connections: set[Connection] = set()
        self._attempts: dict[Key, Connection] = {}
        """All attempts that are not forgotten."""
        self._survivors: dict[Key, SurvivingAttempt] = {}
        self._spared: set[tuple[str, str]] = set()
        """The attempts that may still be running, as they appear in an Origin."""
        self._discovery: asyncio.Task[None] | None = None
        self._renewed_s: float | None = None
        self._has_reaped = False
        self._is_handed_over = False

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        self.forget(*key_of(assignment))  # a cluster that was restored from a backup reuses tokens
        try:
            if not self._has_reaped:  # an orphan may belong to an earlier attempt of this run
                await self.reap()
            connection = self._supervisor()
            connection.send(Start(assignment, CURRENT_TEAM.get()))
            connection.expect_response()
        except Unavailable as error:
            return Outcome.failure(str(error), is_unsent=True)
        except ValueError as error:
            return Outcome.failure(f"invalid target: {error}")
        self._remember(key_of(assignment), connection)
        return await self._follow(connection, assignment, output)

    async def attach(self, assignment: Assignment, output: OutputSink) -> Outcome:
        await self._discover()
        connection = self._attempts.get(key_of(assignment))
        return NOT_FOUND if connection is None else await self._follow(connection, assignment, output)

    def renew(self, boot_s: float) -> None:
        self._renewed_s = boot_s if self._renewed_s is None else max(boot_s, self._renewed_s)
        for connection in self._connections:
            connection.send(Renew(self._renewed_s))

    async def surviving(self) -> Sequence[SurvivingAttempt]:
        await self._discover()
        return list(self._survivors.values())

    async def hand_over(self) -> None:
        self._is_handed_over = True

    def forget(self, run_id: str, token: int) -> None:
        connection = self._attempts.pop((run_id, token), None)
        self._spared.discard((run_id, str(token)))
        if connection is not None:
            connection.send(Forget((run_id, token)))
            if self._survivors.pop((run_id, token), None) is not None:
                self._close_if_unused(connection)

    async def reap(self) -> int:
        """Kill orphans, and start the supervisor so that the first attempt does not wait for it."""
        await self._discover()
        previous = self._own
        self._supervisor()
        killed = await self._driver.kill(lambda origin: origin[1:] not in self._spared)
        self._has_reaped = True
        if previous is not None and previous.hello.done() and previous.hello.result() is None:
            raise Unavailable(f"the supervisor process does not start; see {self._settings.error_log}")
        return killed

    async def close(self) -> None:
        """Disconnect. Without `hand_over`, the attempts that this node process started are forgotten."""
        if self._discovery is not None:
            self._discovery.cancel()
        if not self._is_handed_over:
            for key in self._attempts.keys() - self._survivors.keys():
                self.forget(*key)
        for connection in self._connections:
            connection.close()
        if self._connections:
            await asyncio.wait([connection.task for connection in self._connections])
        await self._driver.close()

    # --- supervisors

    def _supervisor(self) -> Connection:
        """Return the connection to this node's own supervisor, starting one if necessary. Raises Unavailable."""
        if self._own is None or not self._own.is_open:
            owner = replace(self._settings.owner, supervisor=secrets.token_hex(ID_BYTES))
            try:
                self._own = self._register(self._start_supervisor(replace(self._settings, owner=owner)))
            except OSError as error:
                raise Unavailable(f"the supervisor process cannot be started: {error.strerror}") from None
        return self._own

    def _start_supervisor(self, settings: Settings) -> Connection:
        return Connection.to_new(settings)

    def _register(self, connection: Connection) -> Connection:
        self._connections.add(connection)
        connection.task.add_done_callback(lambda _: self._connections.discard(connection))
        if self._renewed_s is not None:
            connection.send(Renew(self._renewed_s))
        return connection

    async def _discover(self) -> None:
        if self._discovery is None:
            self._discovery = asyncio.create_task(self._connect_to_earlier_supervisors())
        if not self._discovery.done():
            await asyncio.shield(self._discovery)

    async def _connect_to_earlier_supervisors(self) -> None:
        connections = self._connect_to_sockets()
        if connections:
            await asyncio.wait([connection.hello for connection in connections], timeout=RESPONSE_S)
        for connection in connections:
            if not connection.hello.done():
                logger.error("an earlier %s supervisor does not respond; killing its attempts", self._settings.kind)
            elif (hello := connection.hello.result()) is not None:
                for attempt in hello.attempts:
                    self._survivors[attempt.run_id, attempt.fence_token] = attempt
                    self._remember((attempt.run_id, attempt.fence_token), connection)
            self._close_if_unused(connection)

    def _connect_to_sockets(self) -> list[Connection]:
        connections = []
        for path in Path(self._settings.owner.directory).glob(f"{self._settings.kind}.*.sock"):
            try:
                connections.append(self._register(Connection.to_existing(path)))
            except ConnectionRefusedError, FileNotFoundError:  # left by a reboot, or copied with the directory
                with contextlib.suppress(OSError):
                    path.unlink()
            except OSError as error:
                logger.error("cannot connect to the supervisor at %s: %s", path, error.strerror)
        return connections

    def _close_if_unused(self, connection: Connection) -> None:
        if connection not in self._attempts.values():
            connection.close()

    # --- attempts

    def _remember(self, key: Key, connection: Connection) -> None:
        self._attempts[key] = connection
        self._spared.add((key[0], str(key[1])))

    async def _follow(self, connection: Connection, assignment: Assignment, output: OutputSink) -> Outcome:
        """Copy the attempt's output and return its outcome. On cancellation, stop the attempt first."""
        copying = asyncio.create_task(self._copy(connection, key_of(assignment), output))
        try:
            return await self._wait(copying, assignment, math.inf)
        except asyncio.CancelledError:
            for immediately, grace_s in ((False, assignment.kill_grace_s), (True, 0)):
                if not self._is_handed_over and not copying.done():
                    connection.send(Stop(key_of(assignment), immediately))
                    with contextlib.suppress(asyncio.CancelledError):
                        await self._wait(copying, assignment, boot_time_s() + grace_s + RESPONSE_S)
            raise
        finally:
            copying.cancel()

    async def _wait(self, copying: asyncio.Task[Outcome], assignment: Assignment, until_s: float) -> Outcome:
        """Wait for the outcome. If a hung supervisor misses the lease or `until_s`, kill the attempt from here."""
        lease_s = assignment.lease_s - kill_margin_s(assignment.lease_s) / 2
        while not copying.done():
            left_s = min(until_s, math.inf if self._renewed_s is None else self._renewed_s + lease_s) - boot_time_s()
            if left_s > 0 or self._is_handed_over:  # the next start of the node may have renewed the lease
                await asyncio.wait([copying], timeout=None if self._is_handed_over else min(left_s, CHECK_S))
                continue
            killed = await self._kill(key_of(assignment))
            # If it was this process that was paused, the real outcome is about to be read.
            await asyncio.wait([copying], timeout=RESPONSE_S)
            if not copying.done() or (killed and copying.result().status == 128 + signal.SIGKILL):
                copying.cancel()
                return SUPERVISOR_HUNG
        return SUPERVISOR_HUNG if copying.cancelled() else copying.result()

    async def _copy(self, connection: Connection, key: Key, output: OutputSink) -> Outcome:
        offset = 0
        while (response := await connection.read(key, offset)) is not None:
            if response.offset > offset:
                output.skip(response.offset - offset)
            if response.data:
                await write_paced(response.data, output.write)
            offset = response.offset + len(response.data)
            if response.outcome is not None:
                self._spared.discard((key[0], str(key[1])))
                return response.outcome
        if self._is_handed_over:
            await asyncio.Event().wait()  # until cancelled: the attempt still runs, so there is no outcome to report
        await self._kill(key)  # the next attempt may start as soon as this one is reported
        return SUPERVISOR_EXITED

    async def _kill(self, key: Key) -> int:
        """Kill an attempt without its supervisor. If that fails, the next `reap` kills it."""
        attempt = key[0], str(key[1])
        self._spared.discard(attempt)

        def matches(origin: Origin) -> bool:
            return origin[1:] == attempt

        with contextlib.suppress(Unavailable):
            return await self._driver.kill(matches)
        return 0
