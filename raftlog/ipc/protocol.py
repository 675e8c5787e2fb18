"""The protocol between the node process and its Raft process: msgpack lists that start with the message kind.

    node process                                   Raft process
    hello, version                        ─▶
                                          ◀─       hello, version, incarnation, status
    propose, seq, acknowledged, commands  ─▶
                                          ◀─       reply, seq, replies   |   refused, seq, error name, reason
    cancel, seq                           ─▶       (stop retrying; no reply follows)
    barrier, id                           ─▶       (read index request)
                                          ◀─       barrier, id, index    |   no_barrier, id, reason
    poll, id, leases, [silent_s], note    ─▶       (renew leases, or confirm their expiry)
                                          ◀─       poll, id, accepted, is final
    transfer, node ID or ""               ─▶       (leadership transfer; the status shows the outcome)
    member, node ID, address or ""        ─▶       (add or remove a member; the status shows the outcome)
                                          ◀─       member, error name or "", reason
    subscribe, topic                      ─▶
                                          ◀─       events, applied index, topic, bodies
                                          ◀─       status, status
    unsubscribe, topic                    ─▶

There is no reconnection: when either side closes the socket, both processes exit.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from raftlog.base.wire import WireError, unpack

VERSION: Final = 1
SOCKET_NAME: Final = "log.sock"
"""The socket's name in the data directory. Only its owner can access it."""
ADDRESS_BYTES_MAX: Final = 107
"""The kernel's limit on a Unix socket address."""

HELLO: Final = "hello"
PROPOSE: Final = "propose"
REPLY: Final = "reply"
REJECTED: Final = "refused"
CANCEL: Final = "cancel"
READ_INDEX: Final = "barrier"
READ_INDEX_REJECTED: Final = "no_barrier"
POLL: Final = "poll"
TRANSFER: Final = "transfer"
MEMBER: Final = "member"
SUBSCRIBE: Final = "subscribe"
UNSUBSCRIBE: Final = "unsubscribe"
EVENTS: Final = "events"
STATUS: Final = "status"

Handlers = dict[str, tuple[Callable[..., None], tuple[type, ...]]]
"""For each kind of message that one side accepts, its handler and the types of its fields."""


def socket_path(data_dir: Path) -> Path:
    return data_dir / SOCKET_NAME


@contextmanager
def short_address(path: Path) -> Iterator[str]:
    """Yield an address for binding or connecting to `path`, valid within the context.

    A long path is reached through a file descriptor of its directory. Raises OSError if the directory is missing.
    """
    if len(os.fsencode(path)) <= ADDRESS_BYTES_MAX:
        yield str(path)
        return
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)


def parse(content: bytes, handlers: Handlers) -> tuple[str, list[Any]]:
    """Return a message's kind and fields. Raises WireError unless it matches one of `handlers`."""
    message = unpack(content)
    if type(message) is not list or not message or type(message[0]) is not str:
        raise WireError("a local message must be a list that starts with its kind")
    kind, *fields = message
    if kind not in handlers or len(fields) != len(shape := handlers[kind][1]):
        raise WireError(f"unknown local message {kind[:32]!r}")
    if any(type(value) is not expected for value, expected in zip(fields, shape, strict=True)):
        raise WireError(f"invalid fields in local {kind} message")
    return kind, fields
