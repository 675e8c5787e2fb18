"""Convert between JSON and protobuf messages in child processes.

The descriptors come from a job or a server, so they are untrusted. A few kilobytes of them can make a small message
expand to gigabytes, inside library calls that cannot be interrupted. A process can be limited and killed.
"""

import asyncio
import socket
import subprocess
from contextlib import AsyncExitStack
from weakref import WeakValueDictionary

import msgspec

from executor.base.helper_process import CHANNEL, HelperProcess, module_command
from executor.base.pacing import CURRENT_TEAM

MODULE = "executor.grpc.converter"
PROCESSES_MAX = 2
"""Converter processes per node. A team uses one at a time, so it cannot keep other teams waiting."""
MEMORY_BYTES_MAX = 512 * 1024 * 1024
CPU_S_MAX = 5.0
"""CPU time for one conversion."""
TIMEOUT_S = 60.0
"""Time after which a converter is replaced, even if it uses no CPU time."""
LENGTH_BYTES = 4
"""Size of the length that precedes each msgpack frame."""


class Conversion(msgspec.Struct, frozen=True, kw_only=True):
    """A request to encode the JSON request of `rpc`, or to decode its protobuf response."""

    rpc: str
    data: bytes
    is_response: bool
    descriptor_set: bytes | None
    reflected: list[tuple[bytes, bytes]]
    """The serialized reflection requests so far, each with the server's response."""


class Converted(msgspec.Struct, frozen=True, kw_only=True):
    """The converted data, or the reflection requests that must be answered first, or an error message."""

    data: bytes = b""
    cut_bytes: int = 0
    """Bytes omitted from a long response, before the last TAIL_BYTES_MAX of `data`."""
    queries: list[bytes] = []
    error: str | None = None


def frame(message: Conversion | Converted) -> bytes:
    """Encode a message with its length."""
    data = msgspec.msgpack.encode(message)
    return len(data).to_bytes(LENGTH_BYTES) + data


class Converters:
    """A pool of converter processes, which are started on demand."""

    def __init__(self) -> None:
        self._slots = asyncio.Semaphore(PROCESSES_MAX)
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._idle: list[HelperProcess] = []
        self._running: set[asyncio.Task[Converted]] = set()

    async def convert(self, conversion: Conversion) -> Converted:
        """Run one conversion.

        Once started, it continues if the caller is cancelled. Otherwise a job whose timeout is shorter than the start
        of a process would kill every new one.
        """
        async with AsyncExitStack() as held:
            await held.enter_async_context(self._turns.setdefault(CURRENT_TEAM.get(), asyncio.Lock()))
            await held.enter_async_context(self._slots)
            task = asyncio.create_task(self._run(conversion, held.pop_all()))
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        return await asyncio.shield(task)

    async def _run(self, conversion: Conversion, held: AsyncExitStack) -> Converted:
        async with held, AsyncExitStack() as on_failure:
            while self._idle and self._idle[-1].has_exited():
                await self._idle.pop().stop()
            try:
                process = self._idle.pop() if self._idle else _start_converter()
            except OSError as error:
                return Converted(error=f"cannot start the process that converts JSON to protobuf: {error.strerror}")
            on_failure.push_async_callback(process.stop)
            try:
                converted = await asyncio.wait_for(_exchange(process.channel, conversion), TIMEOUT_S)
            except TimeoutError:
                return Converted(error=f"the conversion between JSON and protobuf took more than {TIMEOUT_S:g} s")
            except OSError, msgspec.DecodeError:
                limits = f"{MEMORY_BYTES_MAX >> 20} MiB of memory or {CPU_S_MAX:g} s of CPU time"
                return Converted(error=f"the conversion between JSON and protobuf crashed or exceeded {limits}")
            on_failure.pop_all()
            self._idle.append(process)
            return converted

    async def close(self) -> None:
        """Stop the processes. The caller cancels its calls of `convert` first."""
        for task in self._running:
            task.cancel()
        await asyncio.gather(*self._running, return_exceptions=True)
        while self._idle:
            await self._idle.pop().stop()


def _start_converter() -> HelperProcess:
    """Start a converter. It exits when its channel is closed, and so does not outlive the node."""
    command = module_command(MODULE)
    return HelperProcess(command, stdin=CHANNEL, stdout=CHANNEL, stderr=subprocess.DEVNULL, new_session=True)


async def _exchange(channel: socket.socket, conversion: Conversion) -> Converted:
    await asyncio.get_running_loop().sock_sendall(channel, frame(conversion))
    length = int.from_bytes(await _receive(channel, LENGTH_BYTES))
    return msgspec.msgpack.decode(await _receive(channel, length), type=Converted)


async def _receive(channel: socket.socket, size: int) -> bytearray:
    data = bytearray()
    while len(data) < size:
        if not (chunk := await asyncio.get_running_loop().sock_recv(channel, size - len(data))):
            raise ConnectionResetError
        data += chunk
    return data
