"""The supervisor: runs attempts for one node process at a time, and keeps them running while there is none.

Only the mode of its directory protects the socket. A command of the node's user could replace the socket, but such a
command can also edit the database.
"""

import asyncio
import contextlib
import math
import os
import socket

from executor.base.interface import Outcome, OutcomeKind, Unavailable
from executor.base.output_limits import OutputLimits
from executor.base.watchdog import Stall
from executor.process.driver import Origin
from executor.supervisor import protocol
from executor.supervisor.attempt import CANCELLED, Attempt
from executor.supervisor.lease import CHECK_S, boot_time_s
from executor.supervisor.protocol import Forget, Hello, Key, Output, Read, Renew, Request, Start, Stop
from executor.supervisor.settings import Settings

RESULTS_KEPT_S = 600.0
"""How long the supervisor waits for a node after its last attempt has ended."""
RESULTS_KEPT_AFTER_SIGTERM_S = 5.0
"""The same after SIGTERM, so that the supervisor does not delay a system shutdown."""
REAP_EVERY_S = 5.0
"""Interval between searches for orphans while no node is connected."""
BACKLOG = 16
UNKNOWN = Outcome(kind=OutcomeKind.LOST, detail="the supervisor has no record of the attempt")
NODE_GONE = Outcome(kind=OutcomeKind.LOST, detail="killed because the node exited")


class Supervisor:
    """Serves the node that connected last, and exits when no node is connected and no attempt needs one."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._driver = settings.driver()
        self._limits = OutputLimits(settings.attempt_log_mib)
        self._attempts: dict[Key, Attempt] = {}
        self._running: set[Attempt] = set()
        """Includes forgotten attempts that have not exited yet."""
        self._node: asyncio.StreamWriter | None = None
        self._disconnected = asyncio.Event()
        self._renewed_s: float | None = None
        self._results_kept_s = RESULTS_KEPT_S

    async def serve(self, listener: socket.socket) -> None:
        # To delete the socket later, asyncio would look up its address, which names a descriptor of the node process.
        server = await asyncio.start_unix_server(self._serve_node, sock=listener, backlog=BACKLOG, cleanup_socket=False)
        reaping = asyncio.create_task(self._reap_without_node())
        try:
            while True:
                await self._disconnected.wait()
                if await self._wait_until_unneeded():
                    return
        finally:
            server.close()
            reaping.cancel()
            await self._driver.close()

    def on_stall(self, stall: Stall) -> None:
        """Add the stall to its attempt's outcome, so that the node reports it."""
        for attempt in self._running:
            if attempt.assignment.run_id == stall.subject:
                attempt.stalled_in = stall.function

    def on_stop_signal(self) -> None:
        """Exit soon after the attempts have. They keep running, because `pkill horae` is meant for the node."""
        self._results_kept_s = RESULTS_KEPT_AFTER_SIGTERM_S

    async def _wait_until_unneeded(self) -> bool:
        """Return True when the supervisor may exit, or False if a node connects first."""
        busy_s = boot_time_s()
        inode = self._socket_inode()
        while self._node is None:
            # Without a lease nothing bounds the attempts. Without the socket, the next node cannot learn of them.
            if self._renewed_s is None or inode is None or self._socket_inode() != inode:
                for key in list(self._attempts):
                    self._attempts.pop(key).stop(NODE_GONE, 0)
            if self._running:
                busy_s = boot_time_s()
                await asyncio.wait([attempt.task for attempt in self._running], timeout=CHECK_S)
            elif not self._attempts or boot_time_s() - busy_s >= self._results_kept_s:
                return True
            else:
                await asyncio.sleep(CHECK_S)
        return False

    def _socket_inode(self) -> int | None:
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            return self._settings.socket.stat().st_ino
        return None

    async def _reap_without_node(self) -> None:
        """Do the node's clean-up while it is away, such as removing a container after the engine was unavailable."""
        while True:
            await asyncio.sleep(REAP_EVERY_S)
            if self._node is None:
                with contextlib.suppress(Unavailable):
                    await self._driver.kill(self._is_orphan)

    def _is_orphan(self, origin: Origin) -> bool:
        running = (attempt.assignment for attempt in self._running.copy())
        is_running = any(origin[1:] == (item.run_id, str(item.fence_token)) for item in running)
        return origin.supervisor == self._settings.owner.supervisor and not is_running

    async def _serve_node(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # Ignore what the previous node has still queued: it must not start an attempt that is missing from Hello.
        if self._node is not None:
            self._node.transport.abort()
        self._node = writer
        self._disconnected.clear()
        self._results_kept_s = RESULTS_KEPT_S

        def send(message: protocol.Message) -> None:
            if not writer.is_closing():
                writer.write(protocol.encode(message))

        try:
            send(Hello(protocol.VERSION, os.getpid(), [attempt.summary() for attempt in self._attempts.values()]))
            while (request := await protocol.receive(reader, protocol.REQUESTS)) is not None and self._node is writer:
                if not isinstance(request, Read):
                    self._handle(request)
                elif request.key in self._attempts:
                    self._attempts[request.key].read(request.offset, send)
                else:
                    send(Output(request.key, request.offset, b"", UNKNOWN))
        finally:
            writer.transport.abort()
            if self._node is writer:
                self._node = None
                self._disconnected.set()

    def _handle(self, request: Request) -> None:
        match request:
            case Renew(boot_s):
                self._renewed_s = min(max(boot_s, self._renewed_s or boot_s), boot_time_s())
            case Start(assignment) if (key := protocol.key_of(assignment)) not in self._attempts:
                attempt = self._attempts[key] = Attempt(request, self._driver, self._lease_start_s, self._limits)
                self._running.add(attempt)
                attempt.task.add_done_callback(lambda _: self._running.discard(attempt))
            case Stop(key, immediately) if key in self._attempts:
                attempt = self._attempts[key]
                attempt.stop(CANCELLED, 0 if immediately else attempt.assignment.kill_grace_s)
            case Forget(key) if key in self._attempts:
                self._attempts.pop(key).stop(CANCELLED, 0)

    def _lease_start_s(self) -> float:
        return math.inf if self._renewed_s is None else self._renewed_s
