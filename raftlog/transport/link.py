"""What a node knows about one of its peers: where it is, the connection to it, and when to try again."""

from __future__ import annotations

from dataclasses import dataclass

from raftlog.base.addresses import Address
from raftlog.transport.connection import Connection

PING_PERIOD_S = 1.0
"""Two followers have nothing to say to each other; this keeps their connection known to live."""
BACKOFF_MIN_S = 0.05
BACKOFF_MAX_S = 1.0
DEFERENCE_S = 2 * BACKOFF_MAX_S
"""How long the node whose turn it is not waits for the other's call: that may not know of it, or where it is."""


@dataclass(kw_only=True, slots=True)
class Link:
    """`dials`: it is this node's turn to make the connection."""

    peer: str
    dials: bool
    addresses: tuple[Address, ...] = ()
    """Where it is said to be, tried in turn; none for a learner, which is not dialled."""
    connection: Connection | None = None
    """Established, or being dialled."""
    epoch: int | None = None
    """The number that the Raft node knows the established connection by; None once the loss has been announced."""
    resolving: bool = False
    attempts: int = 0
    """Dials since the last connection that lasted."""
    dial_at_s: float = 0.0
    failure: str = ""
    """Why the last dial failed: the same reason is not logged twice in a row."""

    @property
    def live(self) -> Connection | None:
        """The connection, if messages can be sent on it."""
        connection = self.connection
        return connection if connection and connection.session and not connection.is_closed else None

    @property
    def address(self) -> Address:
        """Of this attempt."""
        return self.addresses[self.attempts % len(self.addresses)]

    def dial_after(self, earliest_s: float) -> None:
        self.dial_at_s = earliest_s if self.dials else earliest_s + DEFERENCE_S

    def may_dial(self, now_s: float) -> bool:
        return bool(self.addresses) and self.connection is None and not self.resolving and now_s >= self.dial_at_s

    def established(self, connection: Connection, epoch: int) -> None:
        self.connection = connection
        self.epoch = epoch
        self.failure = ""

    def failed(self, reason: str, now_s: float, jitter: float, *, lasted_s: float = 0.0) -> None:
        """Try again later: twice as late each time, with jitter (0 to 1) so that two nodes do not keep step. That a
        peer proved itself is no reason to dial faster, if it misbehaved right after (`lasted_s`)."""
        if lasted_s > BACKOFF_MAX_S:
            self.attempts = 0
        self.connection = None
        self.failure = reason
        backoff_s = min(BACKOFF_MAX_S, BACKOFF_MIN_S * 2 ** min(self.attempts, 10))
        self.attempts += 1
        self.dial_after(now_s + backoff_s * (0.5 + jitter / 2))

    def next_turn_s(self, timeout_s: float) -> float:
        """When this link needs attention though nothing comes in."""
        connection = self.connection
        if connection is None:
            return self.dial_at_s if self.addresses and not self.resolving else float("inf")
        dies_at_s = connection.dies_at_s(timeout_s)
        return min(dies_at_s, connection.sent_s + PING_PERIOD_S) if connection.session else dies_at_s
