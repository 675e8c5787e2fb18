"""Outgoing messages, split into those sent before the tick's commit and those sent after it."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from pysyncobj.transport import Transport

from raftlog.base.errors import LogFatalError
from raftlog.base.wire import Message

IMMEDIATE: Final = frozenset(
    {
        *("append_entries", "pre_vote", "pre_vote_answer", "timeout_now", "propose", "barrier", "barrier_result"),
        "hello",
        *("snapshot_offer", "snapshot_chunk", "members", "cluster"),
    }
)
"""Message types that may be sent before the tick's commit, because they do not depend on this node's unsaved writes:
entries count only once acknowledged, read indexes and snapshots cover committed data, and pre-votes are not binding.
"""
HELD: Final = frozenset({"next_node_idx", "request_vote", "response_vote", "result", "snapshot_answer"})
"""Message types that are held until the tick's commit, because they promise that something is on this node's disk."""


class Outgoing(NamedTuple):
    """A message for a peer. It is dropped if the peer is not connected."""

    peer: str
    message: Message


class Outbox(Transport):  # type: ignore[misc]  # the library is untyped
    """A PySyncObj transport that only collects messages.

    Sending therefore cannot fail, close a connection or call back into PySyncObj ("re-entrant send").
    """

    def __init__(self) -> None:
        super().__init__(None, None, ())
        self.immediate: list[Outgoing] = []
        self.held: list[Outgoing] = []
        self.for_transfer = False
        """True while the vote requests being sent belong to a leadership transfer."""

    def send(self, node: Any, message: Message) -> bool:
        if message["type"] == "request_vote":
            message = message | {"transfer": self.for_transfer}
        self.put(node.id, message)
        return True

    def put(self, peer: str, message: Message) -> None:
        kind = message["type"]
        if kind in HELD:
            self.held.append(Outgoing(peer, message))
        elif kind in IMMEDIATE:
            self.immediate.append(Outgoing(peer, message))
        else:
            raise LogFatalError(f"message type {kind!r} must be listed in IMMEDIATE or HELD")

    def take(self) -> tuple[list[Outgoing], list[Outgoing]]:
        """Return and clear the (immediate, held) messages."""
        taken = self.immediate, self.held
        self.immediate, self.held = [], []
        return taken

    def setOnUtilityMessageCallback(self, message: str, callback: Any) -> None:  # noqa: N802
        """Ignore PySyncObj's utility commands: status, add, remove, set_version and transfer."""
