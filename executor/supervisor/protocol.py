"""The messages between a node and a supervisor: MessagePack with a four-byte length, on one Unix socket.

An upgraded node attaches to the supervisor of the previous build. Fields with a default may be added freely. Any other
change needs a new VERSION, and the node must keep speaking the old one to supervisors that announce it.
"""

import asyncio

import msgspec

from executor.base.interface import Assignment, Outcome, SurvivingAttempt

VERSION = 1
LENGTH_BYTES = 4
MESSAGE_BYTES_MAX = 16 * 1024 * 1024

Key = tuple[str, int]
"""The run id and fencing token of an attempt."""


class Message(msgspec.Struct, frozen=True, tag=True):
    pass


class Hello(Message, frozen=True):
    """The supervisor's first message on a connection. Its format never changes."""

    version: int
    pid: int
    attempts: list[SurvivingAttempt]


class Output(Message, frozen=True):
    """The response to Read. `offset` is larger than requested if output was dropped. The last one has an `outcome`."""

    key: Key
    offset: int
    data: bytes
    outcome: Outcome | None = None


class Start(Message, frozen=True):
    assignment: Assignment
    team: str


class Read(Message, frozen=True):
    """Requests one Output, as soon as there is output at `offset` or the attempt has ended."""

    key: Key
    offset: int


class Renew(Message, frozen=True):
    boot_s: float


class Stop(Message, frozen=True):
    """Cancels an attempt, with its grace period or `immediately`."""

    key: Key
    immediately: bool


class Forget(Message, frozen=True):
    key: Key


Request = Start | Read | Renew | Stop | Forget
REQUESTS: msgspec.msgpack.Decoder[Request] = msgspec.msgpack.Decoder(Request)
HELLO = msgspec.msgpack.Decoder(Hello)
OUTPUT = msgspec.msgpack.Decoder(Output)


def key_of(assignment: Assignment) -> Key:
    return assignment.run_id, assignment.fence_token


def encode(message: Message) -> bytes:
    """Return the message with its length. Raises ValueError for text that is not valid Unicode."""
    body = msgspec.msgpack.encode(message)
    return len(body).to_bytes(LENGTH_BYTES) + body


async def receive[T](reader: asyncio.StreamReader, decoder: msgspec.msgpack.Decoder[T]) -> T | None:
    """Return the next message, or None if the connection was closed or the message is invalid."""
    try:
        size = int.from_bytes(await reader.readexactly(LENGTH_BYTES))
        return decoder.decode(await reader.readexactly(size)) if size <= MESSAGE_BYTES_MAX else None
    except OSError, EOFError, msgspec.DecodeError:
        return None
