"""The messages between a node and its Apprise process: one MessagePack value per packet of a Unix socket."""

import msgspec

from node.alerts.message import Message

PACKET_BYTES_MAX = 192 * 1024
TIMEOUT_S = 20
"""Time limit for a delivery, including the start of the process."""


class Send(msgspec.Struct, frozen=True, kw_only=True):
    """The node's request. `recipient` replaces the recipients of an e-mail URL."""

    url: str
    recipient: str | None
    message: Message


class Connect(msgspec.Struct, frozen=True, tag="connect"):
    """A request for a TCP connection. The response is a packet with its file descriptor."""

    host: str
    port: int


class Done(msgspec.Struct, frozen=True, tag="done"):
    """The result of the delivery. `error` is None on success."""

    error: str | None
