"""The node's connection to one supervisor, and the start of a new supervisor."""

import asyncio
import contextlib
import logging
import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import msgspec

from executor.base.helper_process import HelperProcess, module_command
from executor.supervisor import protocol
from executor.supervisor.protocol import Hello, Key, Message, Output, Read
from executor.supervisor.settings import Settings

MODULE = "executor.supervisor.main"
CLOSE_S = 1.0
"""Time to send the last requests at shutdown."""
CHECK_EVERY_S = 1.0
FROZEN_CHECKS = 8
"""Checks without a response after which a supervisor that was given a new attempt is killed."""
_NO_ATTEMPT = ("", 0)

logger = logging.getLogger(__name__)


class Connection:
    """A connection to a supervisor. Requests may be sent at once, even while the supervisor is still starting."""

    def __init__(self, connected: socket.socket) -> None:
        self.hello: asyncio.Future[Hello | None] = asyncio.get_running_loop().create_future()
        """Resolves to None if the connection ends first."""
        self._socket = connected
        self._unsent = bytearray()
        self._writer: asyncio.StreamWriter | None = None
        self._reads: dict[Key, asyncio.Future[Output | None]] = {}
        self._is_own = False
        """True if this process started the supervisor."""
        self._watching: asyncio.Task[None] | None = None
        self._responses = 0
        self.is_open = True
        self.task = asyncio.create_task(self._receive())

    @classmethod
    def to_existing(cls, path: Path) -> Connection:
        """Connect to a running supervisor. Raises OSError, which is ConnectionRefusedError if it has exited."""
        with socket.socket(socket.AF_UNIX) as client, _short_address(path) as address:
            client.setblocking(False)
            client.connect(address)
            return cls(client.dup())

    @classmethod
    def to_new(cls, settings: Settings) -> Connection:
        """Start a supervisor and connect to it. Blocks for about a millisecond. Raises OSError."""
        settings.socket.parent.mkdir(mode=0o700, exist_ok=True)
        with (
            socket.socket(socket.AF_UNIX) as listener,
            socket.socket(socket.AF_UNIX) as client,
            _short_address(settings.socket) as address,
        ):
            listener.bind(address)
            listener.listen()
            # A supervisor exits only after a disconnection, so it must never start without a connection.
            client.setblocking(False)
            client.connect(address)
            with open(settings.error_log, "ab", opener=lambda path, flags: os.open(path, flags, 0o600)) as errors:
                HelperProcess(  # It exits once the supervisor has detached, which must outlive this process.
                    module_command(MODULE, msgspec.json.encode(settings).decode()),
                    stdin=listener.fileno(),
                    stdout=subprocess.DEVNULL,
                    stderr=errors.fileno(),
                    new_session=True,
                )
            connection = cls(client.dup())
        connection._is_own = True
        return connection

    def send(self, request: Message) -> None:
        """Queue a request, or drop it if the connection is closed. Raises ValueError if it cannot be encoded."""
        if self._writer is None:
            self._unsent += protocol.encode(request)
        elif self.is_open and not self._writer.is_closing():
            self._writer.write(protocol.encode(request))

    def expect_response(self) -> None:
        """Kill the supervisor if it turns out to be frozen. Its attempts are then lost, and the node starts another."""
        if self._is_own and (self._watching is None or self._watching.done()):
            self._watching = asyncio.create_task(self._kill_if_frozen())

    async def _kill_if_frozen(self) -> None:
        if (hello := await asyncio.shield(self.hello)) is None:
            return
        await asyncio.sleep(CHECK_EVERY_S)  # One request covers all starts of this interval.
        probe = asyncio.create_task(self.read(_NO_ATTEMPT, 0))
        checks = 0  # Checks are counted instead of seconds, because this process may have been paused too.
        while checks < FROZEN_CHECKS:
            responses = self._responses
            await asyncio.wait([probe], timeout=CHECK_EVERY_S)
            if probe.done():
                return
            checks = checks + 1 if self._responses == responses else 0
        logger.error("supervisor %d has not responded for %g s; killing it", hello.pid, checks * CHECK_EVERY_S)
        with contextlib.suppress(ProcessLookupError):
            os.kill(hello.pid, signal.SIGKILL)

    async def read(self, key: Key, offset: int) -> Output | None:
        """Wait for an attempt's next output. Return None if the connection ends first."""
        if not self.is_open:
            return None
        self._reads[key] = asyncio.get_running_loop().create_future()
        self.send(Read(key, offset))
        try:
            return await self._reads[key]
        finally:
            del self._reads[key]

    def close(self) -> None:
        """Disconnect after the queued requests are sent. `task` finishes within CLOSE_S."""
        if self.is_open:
            self.is_open = False
            if self._writer is not None and not self._writer.is_closing():
                self._writer.write_eof()
            timer = asyncio.get_running_loop().call_later(CLOSE_S if self.hello.done() else 0, self.task.cancel)
            self.task.add_done_callback(lambda _: timer.cancel())

    async def _receive(self) -> None:
        try:
            reader, self._writer = await asyncio.open_unix_connection(sock=self._socket)
            self._writer.write(bytes(self._unsent))
            self._unsent.clear()
            hello = await protocol.receive(reader, protocol.HELLO)
            if hello is not None and hello.version != protocol.VERSION:
                message = "cannot attach to supervisor %d, which uses protocol version %d, not %d; killing its attempts"
                logger.error(message, hello.pid, hello.version, protocol.VERSION)
            elif hello is not None:
                self.hello.set_result(hello)
                await self._receive_output(reader, hello)
        finally:
            self.is_open = False
            if self._watching is not None:
                self._watching.cancel()
            if self._writer is not None:
                self._writer.transport.abort()
            else:
                self._socket.close()
            if not self.hello.done():
                self.hello.set_result(None)
            for waiting in self._reads.values():
                if not waiting.done():
                    waiting.set_result(None)

    async def _receive_output(self, reader: asyncio.StreamReader, hello: Hello) -> None:
        while (output := await protocol.receive(reader, protocol.OUTPUT)) is not None:
            self._responses += 1
            if (waiting := self._reads.get(output.key)) is not None and not waiting.done():
                waiting.set_result(output)
        if self.is_open:
            logger.error("supervisor %d exited unexpectedly; its attempts are lost and will be retried", hello.pid)


@contextlib.contextmanager
def _short_address(path: Path) -> Iterator[str]:
    """Yield an address for the socket at `path` that fits the kernel's limit of 107 bytes."""
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)
